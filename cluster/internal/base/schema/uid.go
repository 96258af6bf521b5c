package schema

import (
	"crypto/sha256"
	"encoding/binary"
	"uuid"

	"github.com/clusterparts/clusterparts/raftstore"
)

// UID returns the identifier that the object of a row has in Kubernetes' API. part tells apart the objects of one row.
// The cluster's ID has no part in the result: a restore changes that ID, and all owners would seem to be gone. Stored
// objects carry the result, so it must never change.
func UID(rowKey string, created raftstore.Revision, part string) string {
	sum := sha256.Sum256(binary.BigEndian.AppendUint64([]byte(rowKey+"\x00"+part), created))
	sum[6], sum[8] = sum[6]&0x0f|0x80, sum[8]&0x3f|0x80 // RFC 9562, version 8
	return uuid.UUID(sum[:16]).String()
}
