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

	"github.com/opencontainers/go-digest"
)

const followInterval = 20 * time.Millisecond // between two looks at a download that a peer follows

// A Blob is a packed layer, as one host serves it.
type Blob struct {
	Host   string // of the registry or mirror
	Digest string
}

// Peers connects a store with those of other machines. Package registry makes one. All fields are required, and calls are concurrent.
type Peers struct {
	// Registry is a host in images' names that is asked through Transport alone: without TLS, mirrors or peers.
	Registry  string
	Transport http.RoundTripper

	// Find is called before a layer is downloaded. It returns the peers to ask, in order. done is called when the download has ended.
	Find func(ctx context.Context, b Blob) (peers []string, done func(isStored bool))
	// Open returns what [Store.CopyBlob] writes on a peer, until ctx ends.
	Open func(ctx context.Context, peer string, b Blob, offset int64) (io.ReadCloser, error)
}

// SetPeers makes later pulls ask peers for a layer before its registry; nil ends that. Tags, manifests and configurations still come from
// the registry, and a peer is asked only once the registry has offered that layer to the caller. If the peers fail, or send other
// bytes, the layer comes from the registry. p must not change afterwards.
func (s *Store) SetPeers(p *Peers) { s.peers.Store(p) }

// HasBlob reports whether the store has a layer's blob, or is downloading it from that host.
func (s *Store) HasBlob(b Blob) bool {
	id := digest.Digest(b.Digest)
	return id.Validate() == nil && (s.locks.busy(partialPath(b.Host, id)) != nil || s.dir.fileSize(blobPath(id)) >= 0)
}

// CopyBlob writes a layer's blob from an offset on. It follows a download that is under way, so the reader must check the digest. It does
// not ask who may have the blob. Errors: ErrNotFound, also if the download gives up; w's and ctx's.
func (s *Store) CopyBlob(ctx context.Context, w io.Writer, b Blob, offset int64) error {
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
			downloading := s.locks.busy(partial) // first, since the blob is in place before the lock is free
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
			body, err := d.from.peers.Open(ctx, peer, Blob{d.from.host, d.blob.Digest.String()}, d.size)
			if err != nil {
				return false, err
			}
			defer body.Close()
			_, err = io.CopyBuffer(d, io.TeeReader(io.LimitReader(body, d.blob.Size-d.size), watch), make([]byte, 256<<10))
			return false, err
		})
		if d.size == d.blob.Size {
			return nil
		}
		if ctx.Err() != nil || isDiskFull(err) {
			return err
		}
		d.from.store.cfg.Logger.Warn("a peer has not sent a whole layer", "peer", peer, "layer", d.blob.Digest, "error", err)
	}
	return nil
}

// offersBlob reports whether the registry would send a blob to this login. A manifest that names it is no proof: its author may only
// know the digest.
func (r *repository) offersBlob(ctx context.Context, id digest.Digest) bool {
	ctx, cancel := context.WithTimeout(ctx, stallTime)
	defer cancel()
	response, err := r.send(ctx, http.MethodHead, "blobs/"+id.String(), http.Header{})
	if err == nil {
		response.Body.Close()
	}
	return err == nil
}

// Export passes the blobs of an image to put, each once: the layers and the configuration. Then it returns the manifest, which is that for the
// store's platform. It does not ask whether the image is private. Errors: ErrNotFound, *clusterparts.FieldError, put's and ctx's.
func (s *Store) Export(ctx context.Context, name string, put func(ctx context.Context, digest string, blob io.Reader) error) (manifest []byte, err error) {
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
