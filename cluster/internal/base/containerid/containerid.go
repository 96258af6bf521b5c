// Package containerid names one run of a container, so that a pod's status, the links to its logs and its metrics
// agree without telling each other.
package containerid

import (
	"crypto/sha256"
	"encoding/hex"
	"strconv"
)

// Scheme comes before an ID in Kubernetes' API.
const Scheme = "clusterparts://"

// Of returns 64 hexadecimal digits, which is what the patterns of log shippers expect. restarts is the container's
// count while the run lasts.
func Of(podUID, container string, restarts int) string {
	sum := sha256.Sum256([]byte(podUID + "/" + container + "/" + strconv.Itoa(restarts)))
	return hex.EncodeToString(sum[:])
}
