package session

import (
	"cmp"
	"context"
)

// SnapshotOptions are for [Session.Snapshot].
type SnapshotOptions struct {
	// MaxBytes limits the size of the container's changes, before compression. Default 1 GiB.
	MaxBytes int64 `json:"maxBytes,omitempty"`
}

// Snapshot makes an image of the container's files in the cluster's registry, under a name such as "saved/alice:1". The
// result names that image by its content, for the Image of any number of pods on any node. Neither memory nor volumes
// are saved.
//
// Errors: [ErrLimit].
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
