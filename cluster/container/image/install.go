package image

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/clusterparts/clusterparts/cluster/container/internal/storedir"
	"github.com/opencontainers/go-digest"
	oci "github.com/opencontainers/image-spec/specs-go/v1"
)

const (
	parallelDownloads = 3 // of one pull
	progressInterval  = 500 * time.Millisecond
)

var errBlobMissing = fmt.Errorf("%w: a layer is missing from the store", ErrNotFound)

// holding calls f while it holds paths. If f fails because of the image or the disk, it deletes those that nothing else
// needs.
func (s *Store) holding(ctx context.Context, paths []string, f func() error) error {
	err := func() error {
		defer s.catalog.hold(paths...)()
		return f()
	}()

	if errors.Is(err, ErrInvalid) || errors.Is(err, ErrTooLarge) || storedir.IsDiskFull(err) {
		if err := s.deleteUnused(ctx, paths); err != nil && ctx.Err() == nil {
			s.cfg.Logger.Warn("deleting a refused image failed", "error", err)
		}
	}

	return err
}

// install returns once an image, whose paths the caller holds, is unpacked and on disk. Without a source, the blobs
// must be in the store. report may be nil.
func (s *Store) install(ctx context.Context, from source, image resolved, report func(Progress)) error {
	if from == nil && s.catalog.isWhole(image.contents) {
		return nil
	}

	in := &installation{Store: s, from: from, image: image}
	var running sync.WaitGroup
	defer running.Wait()

	ctx, cancel := context.WithCancel(ctx)
	defer cancel() // report may panic

	done := make(chan error, 1)
	running.Go(func() { done <- in.run(ctx) })
	tick := time.NewTicker(progressInterval)
	defer tick.Stop()

	for {
		select {
		case err := <-done:
			return err
		case <-tick.C:
			if report != nil {
				report(in.progress())
			}
		}
	}
}

// installation is one call of install.
type installation struct {
	*Store
	from  source
	image resolved
}

func (in *installation) progress() Progress {
	p := Progress{TotalBytes: in.image.packedBytes(), TotalLayers: len(in.image.layers)}
	for _, l := range in.image.layers {
		if in.dir.fileSize(blobPath(l.blob.Digest)) >= 0 {
			p.Bytes += l.blob.Size
		} else if in.from != nil {
			p.Bytes += min(in.from.arrivedBytes(l.blob.Digest), l.blob.Size)
		}
		if _, isWhole := in.catalog.layer(l.dir); isWhole {
			p.Layers++
		}
	}

	return p
}

// neededBytes is the least room that is still needed: a layer is no smaller unpacked than packed, unless it was not
// compressed.
func (in *installation) neededBytes() int64 {
	p := in.progress()
	needed := p.TotalBytes - p.Bytes
	for _, l := range in.image.layers {
		if _, isWhole := in.catalog.layer(l.dir); !isWhole && l.blob.Digest != l.diffID {
			needed += l.blob.Size
		}
	}
	return needed
}

func (in *installation) run(ctx context.Context) error {
	if err := in.makeRoom(ctx, in.neededBytes()); err != nil {
		return err
	}

	err := in.fetchAndUnpack(ctx)
	if storedir.IsDiskFull(err) && in.freeMore(ctx, 4*in.image.packedBytes()) {
		// Only unpacking tells how much room it takes.
		err = in.fetchAndUnpack(ctx)
	}
	if err != nil {
		return err
	}

	for id, data := range in.image.documents {
		err := in.locks.With(ctx, blobPath(id), func() error {
			if stored, _ := os.ReadFile(in.dir.abs(blobPath(id))); bytes.Equal(stored, data) {
				return nil
			}
			return in.dir.writeFile(blobPath(id), data)
		})
		if err != nil {
			return err
		}
	}

	return in.syncAndMark(ctx)
}

// fetchAndUnpack unpacks the layers from the lowest, each as soon as its blob is there.
func (in *installation) fetchAndUnpack(ctx context.Context) error {
	var fetchers sync.WaitGroup
	defer fetchers.Wait()

	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)

	layers := in.image.layers
	arrived := make([]chan struct{}, len(layers))
	for i := range arrived {
		arrived[i] = make(chan struct{})
	}

	var next atomic.Int64
	for range parallelDownloads {
		fetchers.Go(func() {
			for i := next.Add(1) - 1; i < int64(len(layers)); i = next.Add(1) - 1 {
				if err := in.fetch(ctx, layers[i].blob); err != nil {
					cancel(fmt.Errorf("layer %d: %w", i+1, err))
					return
				}
				close(arrived[i])
			}
		})
	}

	var verified, unpacked int64 // only blobs that have arrived, each once, earn room to unpack in
	isCounted := map[digest.Digest]bool{}
	for i, l := range layers {
		select {
		case <-arrived[i]:
		case <-ctx.Done():
			return context.Cause(ctx)
		}

		if !isCounted[l.blob.Digest] {
			isCounted[l.blob.Digest], verified = true, verified+l.blob.Size
		}

		left := in.cfg.unpackAllowance(verified, in.image.packedBytes())
		left.bytes -= unpacked
		size, err := in.unpackOnce(ctx, layers[:i+1], left)
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}
		if err != nil {
			return fmt.Errorf("layer %d: %w", i+1, err)
		}

		unpacked += size
	}

	return nil
}

func (in *installation) fetch(ctx context.Context, blob oci.Descriptor) error {
	path, size := blobPath(blob.Digest), int64(-1)
	if err := in.locks.With(ctx, path, func() error { size = in.dir.fileSize(path); return nil }); err != nil {
		return err
	}

	switch {
	case size == blob.Size:
		return nil
	case size >= 0:
		return invalidf("%s does not have %d bytes", blob.Digest, blob.Size)
	case in.from == nil:
		return errBlobMissing
	}

	return in.from.storeBlob(ctx, blob)
}

// unpackOnce makes the last of the layers whole, unless it is, and returns its size.
func (in *installation) unpackOnce(ctx context.Context, layers []layer, left allowance) (size int64, err error) {
	l := layers[len(layers)-1]
	err = in.locks.With(ctx, l.dir, func() error {
		if state, isWhole := in.catalog.layer(l.dir); isWhole {
			size = state.bytes
			return nil
		}

		size, err = unpackLayer(ctx, in.dir, layers, in.cfg.owners, left)
		if err != nil {
			return errors.Join(err, in.dir.removeLayer(l.dir))
		}

		in.catalog.setLayer(l.dir, layerState{bytes: size})
		return nil
	})

	return size, err
}

// syncAndMark syncs the file system once for all layers, which costs far less than syncing each of their files.
func (in *installation) syncAndMark(ctx context.Context) error {
	if in.catalog.isWhole(in.image.contents) {
		return in.dir.sync(blobsDir)
	}

	if err := syncFileSystem(string(in.dir)); err != nil {
		return fmt.Errorf("syncing the layers: %w", err)
	}

	for _, l := range in.image.layers {
		err := in.locks.With(ctx, l.dir, func() error {
			state, _ := in.catalog.layer(l.dir)
			if state.isMarked {
				return nil
			}
			err := in.dir.markLayer(l.dir, state.bytes)
			in.catalog.setLayer(l.dir, layerState{state.bytes, err == nil})
			return err
		})

		if err != nil {
			return err
		}
	}

	return nil
}
