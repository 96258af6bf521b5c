package registry

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"net/http"
	"os"
	"slices"
	"time"

	"github.com/opencontainers/go-digest"

	"github.com/clusterparts/clusterparts/cluster/container/internal/blobshare"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/internal/statfs"
)

// A node evicts pods when less than 10% and less than 1 GiB are free, so unused images go well before that. They go no
// earlier than those of an image store, which can be pulled again.
const (
	freePercent  = 15
	maxFreeBytes = 10 << 30
)

// Room that has been freed may show late: another server may have removed the image, and has yet to ask this one to
// delete its files. So a write is refused only after roomPatience, unless another has been within refusalMemory.
const (
	roomPatience  = 2 * time.Second
	refusalMemory = 10 * time.Second
)

// MakeRoom fails unless this server can write so many bytes below dir, and stay clear of the condition DiskPressure.
// That takes the threshold of cluster.PressureConfig, and half as much again, but at most 512 MiB more. MakeRoom first
// removes unused images, if Config.KeepUnused allows that. The registry does the same for all that it stores, so call
// MakeRoom only for files of your own that precede a push.
//
// Errors: image.ErrDiskFull, ErrNoNode, cluster.ErrNoStore on a worker, clusterparts.ErrClosed, ctx's and the store's.
func (r *Registry) MakeRoom(ctx context.Context, dir string, bytes int64) error {
	return r.call(ctx, func(ctx context.Context) error { return r.ensureRoom(ctx, dir, bytes) })
}

// ensureRoom is MakeRoom within a call.
func (r *Registry) ensureRoom(ctx context.Context, dir string, bytes int64) error {
	hasRoom := func() bool { return r.node.Internals().MeasureSpareDisk(dir) >= bytes }
	if hasRoom() {
		return nil
	}

	patience := roomPatience
	if last := r.lastRefusal.Load(); last != nil && time.Since(*last) < refusalMemory {
		patience = 0
	}

	for began := time.Now(); ; {
		if err := r.collectForRoom(ctx, bytes); err != nil {
			return fmt.Errorf("removing unused images: %w", err)
		}
		if hasRoom() {
			return nil
		}
		if time.Since(began) >= patience {
			r.lastRefusal.Store(new(time.Now()))
			return noRoom(r.node.Name())
		}
		if !retry.Sleep(ctx, roomPatience/4) {
			return context.Cause(ctx)
		}
	}
}

func noRoom(server string) error {
	return refuse(http.StatusInsufficientStorage, "UNAVAILABLE",
		"the disk of server %s is too full to store this; remove images, or free other space there", server)
}

// guardFile keeps the writes to a file of the registry from filling the disk.
func (r *Registry) guardFile(ctx context.Context, file *os.File) io.Writer {
	return blobshare.MakeRoom(r.ensureRoom).Guard(ctx, string(r.dir), file)
}

// measureShortage returns how many bytes the disk should have free in addition, before so many are written. It is 0 if
// no image may be collected.
func (r *Registry) measureShortage(bytes int64) int64 {
	if r.cfg.KeepUnused == 0 {
		return 0
	}

	disk, err := statfs.OfPath(string(r.dir))
	if err != nil { // nothing is deleted on a guess
		return 0
	}

	wanted := min(disk.Size/100*freePercent, maxFreeBytes)
	return max(wanted-disk.Available, bytes-r.node.Internals().MeasureSpareDisk(string(r.dir)), 0)
}

// countArrivals rises whenever this node has stored more.
func (r *Registry) countArrivals() uint64 { return r.pushes.Load() + r.copied.Load() }

// collectForRoom removes the unused images that this node has, the oldest first, until its disk is no longer short and
// can take so many bytes. Callers take turns, or each would remove an image for the same shortage.
func (r *Registry) collectForRoom(ctx context.Context, bytes int64) error {
	return r.collecting.With(ctx, "", func() error { return r.freeBytes(ctx, r.measureShortage(bytes)) })
}

func (r *Registry) freeBytes(ctx context.Context, shortage int64) error {
	if shortage == 0 || !r.isRecovered.Load() { // until then this node deletes no file
		return nil
	}

	all, err := r.readContents(ctx, "")
	if err != nil {
		return err
	}
	if _, isComplete := findNamedBlobs(all); !isComplete { // a removal would free no file
		return nil
	}

	// The files are counted, since some file systems show freed room only later.
	held, err := r.dir.measureBlobs()
	if err != nil {
		return err
	}
	target := held - shortage

	images, err := r.listHeldUnused(ctx)
	if err != nil {
		return err
	}

	for _, img := range images {
		// If the image has changed, another server may be making room too. The next call sees what is still short.
		isRemoved, err := r.deleteUnused(ctx, img.in, []*storedManifest{img.storedManifest}, false)
		if err != nil || !isRemoved[img.id] {
			return err
		}

		held, err = r.dir.measureBlobs()
		if err != nil || held <= target {
			return err
		}
	}

	return nil
}

type unusedImage struct {
	*storedManifest
	in *contents
}

// listHeldUnused returns the unused images of which this node has a file, the oldest first.
func (r *Registry) listHeldUnused(ctx context.Context) (images []unusedImage, _ error) {
	isHeld := func(id digest.Digest) bool {
		_, err := os.Stat(r.dir.blobPath(id))
		return err == nil
	}

	unused, err := r.findUnused(ctx, "", func(m *storedManifest) bool {
		return !m.isOld() && slices.ContainsFunc(m.Blobs, isHeld)
	})
	if err != nil {
		return nil, err
	}

	for c, manifests := range unused {
		for _, m := range manifests {
			images = append(images, unusedImage{m, c})
		}
	}

	slices.SortFunc(images, func(a, b unusedImage) int { return cmp.Compare(a.revision, b.revision) })
	return images, nil
}

// measureBlobs returns the bytes of this node's blobs.
func (d directory) measureBlobs() (bytes int64, _ error) {
	ids, err := d.listBlobs()
	if err != nil {
		return 0, fmt.Errorf("listing this node's blobs: %w", err)
	}

	for _, id := range ids {
		if info, err := os.Stat(d.blobPath(id)); err == nil { // or it has just been deleted
			bytes += info.Size()
		}
	}

	return bytes, nil
}
