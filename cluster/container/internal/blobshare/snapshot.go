package blobshare

import (
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"

	"github.com/opencontainers/go-digest"
	oci "github.com/opencontainers/image-spec/specs-go/v1"
)

// ErrPrivate means that a container's image was pulled with its pod's credentials.
var ErrPrivate = errors.New("the container's image is private")

// Container is what [Store.SendSnapshot] makes an image of.
type Container struct {
	Lease  string        // has the container's image
	Image  digest.Digest // that image's Digest
	Layers []string      // and its Layers
	// HasUnpackedSave means that Upper began as a copy of the image's highest layer, which Layers then lacks.
	HasUnpackedSave bool
	// MustBePublic refuses an image that the store gives only to some credentials, with ErrPrivate.
	MustBePublic bool

	Upper       string   // the writable layer, as overlayfs keeps it
	MountPoints []string // the paths in the container at which something is mounted
	// FirstID and IDs are the machine's IDs that the container's user namespace has. Both are 0 without one.
	FirstID, IDs uint32
	MaxBytes     int64
	// IsSave means that the pod will go on from the snapshot. The changes then include those of the pod's last save,
	// and replace its layer. So MaxBytes bounds all that the pod has ever written and kept.
	IsSave bool
	// IsBounded means that Upper cannot outgrow its limit. A save then does not fail for MaxBytes.
	IsBounded bool

	// Freeze calls read while the container changes no file.
	Freeze func(ctx context.Context, read func(context.Context) error) error
	// Reach is called after each step, for tests.
	Reach func(step string)
}

// Save describes the layer of a saved pod.
type Save struct {
	Bytes, Inodes int64 // the most that its files take on ext4
	// IsCounted means that all its files have counted against the pod's limit, because they were one writable layer.
	IsCounted bool
}

// Writable is a writable layer that is not mounted.
type Writable struct {
	Upper, Work  string // as overlayfs calls them
	FirstID, IDs uint32 // as in Container
}

// Offer is the first message of a snapshot, from the pod's node. The registry answers with [Wanted]. The bytes of those
// blobs follow, in that order.
type Offer struct {
	Config oci.Descriptor   `json:"config"`
	Layers []oci.Descriptor `json:"layers"` // the last has the container's changes
}

// Wanted is the registry's answer to an [Offer].
type Wanted struct {
	Blobs []digest.Digest `json:"blobs"`
}

const maxMessageBytes = 1 << 20

// WriteMessage sends an Offer or a Wanted.
func WriteMessage(w io.Writer, message any) error {
	data, _ := json.Marshal(message) // plain fields
	_, err := w.Write(append(binary.BigEndian.AppendUint32(nil, uint32(len(data))), data...))
	return err
}

// ReadMessage reads no byte beyond the message.
func ReadMessage(r io.Reader, message any) error {
	var size uint32
	if err := binary.Read(r, binary.BigEndian, &size); err != nil {
		return err
	}
	if size > maxMessageBytes {
		return fmt.Errorf("a message has %d bytes, and %d are allowed", size, maxMessageBytes)
	}

	data, err := io.ReadAll(io.LimitReader(r, int64(size)))
	if err != nil {
		return err
	}

	return json.Unmarshal(data, message)
}
