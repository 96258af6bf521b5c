package session

import (
	"cmp"
	"context"
	"io"
)

// SnapshotOptions are for [Session.Snapshot].
type SnapshotOptions struct {
	// MaxBytes limits the size of the container's changes, before compression. A changed file counts with its whole
	// length, holes too, and each name with 2 KiB more. Default 1 GiB.
	MaxBytes int64 `json:"maxBytes,omitempty"`
	// SharePrivateImage allows a snapshot of a container whose image was pulled with its pod's PullSecrets. Any pod of
	// the cluster can run the snapshot, and so read that image. Default: such a snapshot is refused.
	SharePrivateImage bool `json:"sharePrivateImage,omitempty"`

	// Registry is for a [Backend], not for callers. The pod's node sets it to the stream on which the caller's registry
	// takes the image, or to nil if the caller has no registry.
	Registry io.ReadWriter `json:"-"`
}

// Snapshot makes an image of the container's files in the cluster's registry, under a name such as "saved/alice:1". The
// result names that image by its content, for the Image of any number of pods on any node. The image has the settings
// of the container's image. Neither memory nor volumes are saved, and nothing of the pod, such as its variables.
//
// The container is frozen while its changes are copied, if its node can pause pods. A paused pod stays paused. The tag
// is set last, so it never names a part of a snapshot. The Session must be that of a server with the registry's addon,
// or of a client of such a server; the pod may be on any node. The call waits while that node is making another
// snapshot of the container, or four snapshots in all.
//
// Errors: [ErrLimit]; fs.ErrPermission for a private image; fs.ErrInvalid for a file that no image can have, such as
// one with "=" in an attribute's name; errors.ErrUnsupported without a registry; raftstore.ErrDenied for a client that
// may not write the tag.
func (s *Session) Snapshot(ctx context.Context, name string, opts SnapshotOptions) (image string, err error) {
	args := argumentsOf("Snapshot")
	if name == "" || len(name) > maxName {
		args.Addf("name", "has %d bytes; must have 1 to %d", len(name), maxName)
	}
	args.checkMaxBytes(opts.MaxBytes)
	if err := args.Err(); err != nil {
		return "", err
	}

	snapshot := s.backend().Snapshot
	if snapshot == nil {
		return "", unsupported("Snapshot")
	}

	opts.MaxBytes = cmp.Or(opts.MaxBytes, defaultMaxBytes)
	return snapshot(ctx, name, opts)
}
