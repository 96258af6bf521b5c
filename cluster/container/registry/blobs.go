package registry

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"os"
	"slices"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/clusterparts/clusterparts/cluster/container/internal/storedir"
	"github.com/clusterparts/clusterparts/internal/atomicfile"
	"github.com/clusterparts/clusterparts/raftstore"
)

func unknownBlob(id digest.Digest) error {
	return refuse(http.StatusNotFound, "BLOB_UNKNOWN", "the repository has no blob %s", id)
}

func including(list []string, name string) []string {
	if name == "" || slices.Contains(list, name) {
		return list
	}
	return append(list, name)
}

func without(list []string, name string) []string {
	return slices.DeleteFunc(slices.Clone(list), func(other string) bool { return other == name })
}

// storeBlob makes this node a holder of a blob, and adds it to a repository unless that is "".
func (r *Registry) storeBlob(
	ctx context.Context, repository string, id digest.Digest, body io.Reader, maxBytes int64,
) error {
	path, size, err := r.receive(ctx, id, body, maxBytes)
	if err != nil {
		return err
	}
	return r.commitBlob(ctx, repository, id, path, size)
}

// commitBlob is storeBlob for a verified file, which it moves or removes.
func (r *Registry) commitBlob(ctx context.Context, repository string, id digest.Digest, path string, size int64) error {
	defer os.Remove(path) //nolint:errcheck // it has been moved, or else Open removes it
	if err := storedir.Sync(path); err != nil {
		return fmt.Errorf("storing blob %s: %w", id, err)
	}
	return r.blobLocks.With(ctx, id.String(), func() error { return r.addCopy(ctx, repository, id, path, size) })
}

// addCopy is called with the blob's lock.
func (r *Registry) addCopy(ctx context.Context, repository string, id digest.Digest, path string, size int64) error {
	if err := atomicfile.RenameSynced(path, r.dir.blobPath(id)); err != nil {
		return fmt.Errorf("storing blob %s: %w", id, err)
	}

	_, err := r.node.Store.Update(ctx, func(tx *raftstore.Tx) error {
		row, err := r.blobs.GetTx(tx, id.String())
		if err != nil && !errors.Is(err, raftstore.ErrNotFound) {
			return err
		}
		b := row.Value
		b.Size, b.Holders, b.Repositories =
			size, including(b.Holders, r.node.Name()), including(b.Repositories, repository)
		return r.blobs.PutTx(tx, id.String(), b)
	})

	return err
}

// mountBlob adds a blob to a repository, if a repository that isSource accepts has the blob.
func (r *Registry) mountBlob(
	ctx context.Context, repository string, id digest.Digest, isSource func(repository string) bool,
) error {
	known, err := r.blobs.Get(ctx, id.String())
	if err != nil {
		return err
	}

	source := slices.IndexFunc(known.Value.Repositories, isSource)
	if source < 0 {
		return unknownBlob(id)
	}

	blob, err := r.openBlob(ctx, id, known.Value) // the client will not send it, so some node must have it
	if err != nil {
		return err
	}

	blob.Close()
	_, err = r.node.Store.Update(ctx, func(tx *raftstore.Tx) error {
		row, err := r.blobs.GetTx(tx, id.String())
		if err != nil {
			return err
		}

		b := row.Value
		if !slices.Contains(b.Repositories, known.Value.Repositories[source]) {
			return unknownBlob(id)
		}

		b.Repositories = including(b.Repositories, repository)
		return r.blobs.PutTx(tx, id.String(), b)
	})

	return err
}

// getBlob denies a blob whose holders are all lost or lack it, so that a push brings it again.
func (r *Registry) getBlob(w http.ResponseWriter, q request) error {
	id, err := parseDigest(q.reference)
	if err != nil {
		return err
	}

	row, err := r.blobs.Get(q.Context(), id.String())
	if errors.Is(err, raftstore.ErrNotFound) || err == nil && !slices.Contains(row.Value.Repositories, q.repository) {
		return unknownBlob(id)
	} else if err != nil {
		return err
	}

	blob, err := r.openBlob(q.Context(), id, row.Value)
	if err != nil {
		return err
	}
	defer blob.Close()

	if q.Method == http.MethodHead {
		if err := r.reserveFound(q, id, r.blobs.Prefix()+id.String()); errors.Is(err, raftstore.ErrNotFound) {
			return unknownBlob(id)
		} else if err != nil {
			return err
		}
	}

	w.Header().Set("Content-Type", "application/octet-stream")
	w.Header().Set("Docker-Content-Digest", id.String())
	http.ServeContent(w, q.Request, "", time.Time{}, blob)
	return nil
}

func (r *Registry) deleteBlob(w http.ResponseWriter, q request) error {
	id, err := parseDigest(q.reference)
	if err != nil {
		return err
	}

	if err := r.refuseIfUsed(q, func(c *contents) []imageUser { return c.usersNeeding(id) }); err != nil {
		return err
	}

	_, err = r.blobs.Update(q.Context(), id.String(), func(b *blobRow) error {
		if !slices.Contains(b.Repositories, q.repository) {
			return raftstore.ErrNotFound
		}
		b.Repositories = without(b.Repositories, q.repository)
		return nil
	})

	if errors.Is(err, raftstore.ErrNotFound) {
		return unknownBlob(id)
	} else if err == nil {
		w.WriteHeader(http.StatusAccepted)
	}

	return err
}

// openBlob reads this node's copy, or else those of the others. It first asks for one, since a row may name nodes whose
// disks are new.
func (r *Registry) openBlob(ctx context.Context, id digest.Digest, b blobRow) (io.ReadSeekCloser, error) {
	if slices.Contains(b.Holders, r.node.Name()) && r.dir.hasBlob(id, b.Size) {
		if file, err := os.Open(r.dir.blobPath(id)); err == nil {
			return file, nil
		}
	}

	nodes, err := r.readNodes(ctx)
	if err != nil {
		return nil, err
	}

	others := nodes.keeping(without(b.Holders, r.node.Name()))
	up, lacking := nodes.up(others), 0
	rand.Shuffle(len(up), func(i, j int) { up[i], up[j] = up[j], up[i] })

	open := func(holder string, offset int64) (io.ReadCloser, error) { return r.openCopy(ctx, holder, id, offset) }
	err = fmt.Errorf("%w: no holder that is up gives %s", ErrUnavailable, id)
	for i, holder := range up {
		switch body, failure := open(holder, b.Size); { // from its end, so that no bytes come
		case failure == nil:
			body.Close()
			return &remoteBlob{open: open, holders: slices.Concat(up[i:], up[:i]), size: b.Size}, nil
		case errors.Is(failure, errNoCopy):
			lacking++
		default:
			err = fmt.Errorf("%w; %w", err, failure)
		}
	}

	if lacking == len(others) {
		return nil, unknownBlob(id)
	}

	return nil, err
}

// remoteBlob reads from one holder, and goes on with the next if that fails.
type remoteBlob struct {
	open         func(holder string, offset int64) (io.ReadCloser, error)
	holders      []string
	size, offset int64
	body         io.ReadCloser // at offset, or nil
}

func (b *remoteBlob) Read(p []byte) (n int, err error) {
	for b.offset < b.size {
		if len(b.holders) == 0 {
			return 0, errors.Join(ErrUnavailable, err)
		}
		if b.body == nil {
			b.body, err = b.open(b.holders[0], b.offset)
		}

		if b.body != nil {
			n, err = b.body.Read(p)
			if n > 0 || err == nil {
				b.offset += int64(n)
				return n, nil
			}
		}

		b.Close()
		b.holders = b.holders[1:]
	}

	return 0, io.EOF
}

func (b *remoteBlob) Seek(offset int64, whence int) (int64, error) {
	b.offset = offset + [...]int64{io.SeekStart: 0, io.SeekCurrent: b.offset, io.SeekEnd: b.size}[whence]
	return b.offset, b.Close()
}

func (b *remoteBlob) Close() error {
	if b.body != nil {
		b.body.Close()
		b.body = nil
	}
	return nil
}
