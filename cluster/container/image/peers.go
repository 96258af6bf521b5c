package image

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"os"
	"time"

	"github.com/clusterparts/clusterparts/cluster/container/internal/blobshare"
	"github.com/clusterparts/clusterparts/cluster/container/internal/storedir"
	"github.com/opencontainers/go-digest"
)

const followInterval = 20 * time.Millisecond // between two looks at a download that a peer follows

// Internals is for this project's registry and runner. What it returns may change in any release.
func (s *Store) Internals() blobshare.Store { return sharedStore{s} }

// sharedStore is a blobshare.Store.
type sharedStore struct{ *Store }

func (s sharedStore) SetPeers(p *blobshare.Peers) { s.peers.Store(p) }

func (s sharedStore) HasBlob(b blobshare.Blob) bool {
	id := digest.Digest(b.Digest)
	return id.Validate() == nil && (s.locks.Busy(partialPath(b.Host, id)) != nil || s.dir.fileSize(blobPath(id)) >= 0)
}

func (s sharedStore) CopyBlob(ctx context.Context, w io.Writer, b blobshare.Blob, offset int64) error {
	id := digest.Digest(b.Digest)
	return s.call(ctx, "copying "+printable(b.Digest), func(ctx context.Context) error {
		if id.Validate() != nil || offset < 0 {
			return ErrNotFound
		}

		copyRest := func(path string) error {
			file, err := os.Open(s.dir.abs(path))
			if err != nil {
				return err
			}
			defer file.Close()
			n, err := io.Copy(w, contextReader{ctx, io.NewSectionReader(file, offset, 1<<62)})
			offset += n
			return err
		}

		for partial := partialPath(b.Host, id); ; {
			downloading := s.locks.Busy(partial) // first, since the blob is in place before the lock is free
			if err := copyRest(blobPath(id)); !errors.Is(err, fs.ErrNotExist) {
				return err
			}

			if downloading == nil {
				return ErrNotFound
			}

			if err := copyRest(partial); err != nil && !errors.Is(err, fs.ErrNotExist) {
				return err
			}

			select {
			case <-downloading:
			case <-time.After(followInterval):
			case <-ctx.Done():
				return ctx.Err()
			}
		}
	})
}

// askPeers appends what the peers have. Only a fault of this machine is an error.
func (d *download) askPeers(ctx context.Context) error {
	if len(d.peers) == 0 || d.size >= d.blob.Size || !d.from.offersBlob(ctx, d.blob.Digest) {
		return nil
	}

	for _, peer := range d.peers {
		err := repeat(ctx, 1, func(ctx context.Context, watch *stallWatch) (bool, error) {
			body, err := d.from.peers.Open(ctx, peer, blobshare.Blob{Host: d.from.host, Digest: d.blob.Digest.String()},
				d.size)
			if err != nil {
				return false, err
			}
			defer body.Close()
			_, err = io.CopyBuffer(d, io.TeeReader(io.LimitReader(body, d.blob.Size-d.size), watch),
				make([]byte, 256<<10))
			return false, err
		})

		if d.size == d.blob.Size {
			return nil
		}
		if ctx.Err() != nil || storedir.IsDiskFull(err) {
			return err
		}

		d.from.store.cfg.Logger.Warn("a peer has not sent a whole layer",
			"peer", peer, "layer", d.blob.Digest, "error", err)
	}

	return nil
}

// offersBlob reports whether the registry would send a blob to this login. A manifest that names it is no proof: its
// author may only know the digest.
func (r *repository) offersBlob(ctx context.Context, id digest.Digest) bool {
	ctx, cancel := context.WithTimeout(ctx, stallTime)
	defer cancel()
	response, err := r.send(ctx, http.MethodHead, "blobs/"+id.String(), http.Header{})
	if err == nil {
		response.Body.Close()
	}
	return err == nil
}

func (s sharedStore) Export(
	ctx context.Context, name string, put func(ctx context.Context, digest string, blob io.Reader) error,
) (manifest []byte, err error) {
	parsed, err := parseName(name)
	if err != nil {
		return nil, err
	}

	err = s.call(ctx, "exporting "+parsed.String(), func(ctx context.Context) error {
		r, release := s.catalog.find(parsed, nil)
		defer release()

		if r == nil {
			return fmt.Errorf("%w in the store", ErrNotFound)
		}

		blobs := map[digest.Digest]bool{r.contents.config: true}
		for _, l := range r.contents.layers {
			blobs[l.blob.Digest] = true
		}

		for id := range blobs {
			file, err := os.Open(s.dir.abs(blobPath(id)))
			if err != nil {
				return err
			}
			if err := errors.Join(put(ctx, id.String(), contextReader{ctx, file}), file.Close()); err != nil {
				return err
			}
		}

		manifest, err = os.ReadFile(s.dir.abs(blobPath(r.contents.manifest)))
		return err
	})

	return manifest, err
}
