// Package blobshare is what a store of images and a registry know of each other. It is in neither's API, so that it can
// change.
package blobshare

import (
	"context"
	"io"
	"net/http"
	"os"

	"github.com/opencontainers/go-digest"
	oci "github.com/opencontainers/image-spec/specs-go/v1"
)

// A Blob is a packed layer, as one host serves it.
type Blob struct {
	Host   string // of the registry or mirror
	Digest string
}

// Peers connects a store with those of other machines. Find and Open may both be nil. Calls are concurrent.
type Peers struct {
	// Registry is a host in images' names that is asked through Transport alone: without TLS, mirrors or peers.
	Registry  string
	Transport http.RoundTripper
	// FindImported returns the repository in which Registry has an image of another registry, or "" if Registry has no
	// such image. name is a repository with its registry. An error means that nobody could be asked.
	FindImported func(ctx context.Context, name, tagOrDigest string) (repository string, err error)

	// Find is called before a layer is downloaded. It returns the peers to ask, in order. done is called when the
	// download has ended.
	Find func(ctx context.Context, b Blob) (peers []string, done func(isStored bool))
	// Open returns what [Store.CopyBlob] writes on a peer, until ctx ends.
	Open func(ctx context.Context, peer string, b Blob, offset int64) (io.ReadCloser, error)
}

// Store is a store of images. Its methods do not ask who may have a blob or an image.
type Store interface {
	// SetPeers makes later pulls ask peers for a layer before its registry; nil ends that. Tags, manifests and
	// configurations still come from the registry, and a peer is asked only once the registry has offered that layer to
	// the caller. If the peers fail, or send other bytes, the layer comes from the registry. p must not change
	// afterwards.
	SetPeers(p *Peers)
	// HasBlob reports whether the store has a layer's blob, or is downloading it from that host.
	HasBlob(b Blob) bool
	// CopyBlob writes a layer's blob from an offset on. It follows a download that is under way, so the reader must
	// check the digest.
	CopyBlob(ctx context.Context, w io.Writer, b Blob, offset int64) error
	// Export passes the layers and the configuration of an image to put, each once. Then it returns the manifest for
	// the store's platform.
	Export(
		ctx context.Context, name string, put func(ctx context.Context, digest string, blob io.Reader) error,
	) (manifest []byte, err error)
	// ReadArchive takes an archive apart in a temporary directory, and calls use, after which the files are removed.
	// Nothing is unpacked, and no platform is left out. Before each write it calls makeRoom, whose error ends it.
	ReadArchive(ctx context.Context, archive io.Reader, makeRoom MakeRoom, use func(context.Context, Archive)) error
	// KeepLayers returns the present Layers of the image with that ID in a lease, whatever has become of its name. It
	// makes the lease survive a crash of the machine.
	KeepLayers(ctx context.Context, lease, id string) ([]string, error)
	// CountSnapshotLayers returns how many layers of such an image come from snapshots and saves.
	CountSnapshotLayers(lease, id string) int
	// MeasureSave describes the highest layer of such an image, if that is a save above other layers.
	MeasureSave(ctx context.Context, lease, id string) (_ Save, exists bool, _ error)
	// UnpackSave copies that layer into an empty writable layer. It syncs nothing, and an error leaves a part.
	UnpackSave(ctx context.Context, lease, id string, to Writable) error
	// SendSnapshot makes an image of a container, and sends it to a registry: see [Offer]. The store keeps nothing.
	SendSnapshot(ctx context.Context, c Container, registry io.ReadWriter) error
}

// Archive is the content of an archive of images.
type Archive struct {
	Images []ArchiveImage // at least one
	// Open returns the file that has a digest, or fs.ErrNotExist.
	Open func(digest.Digest) (*os.File, error)
}

// ArchiveImage is an image or an index, under one of its names. Neither field has been checked.
type ArchiveImage struct {
	Name     string // "" if the archive has no full name for the image
	Manifest oci.Descriptor
}
