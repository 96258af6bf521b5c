package registry

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"slices"

	"github.com/opencontainers/go-digest"

	"github.com/clusterparts/clusterparts/internal/statfs"
)

// A node evicts pods when less than 10% and less than 1 GiB are free, so unused images go well before that. They go no
// earlier than those of an image store, which can be pulled again.
const (
	freePercent  = 15
	maxFreeBytes = 10 << 30
)

// measureShortage returns how many bytes the disk should have free in addition. It is 0 if no image may be collected.
func (r *Registry) measureShortage() int64 {
	if r.cfg.KeepUnused == 0 {
		return 0
	}

	disk, err := statfs.OfPath(string(r.dir))
	if err != nil { // nothing is deleted on a guess
		return 0
	}

	wanted := min(disk.Size/100*freePercent, maxFreeBytes)
	return max(wanted-disk.Available, 0)
}

// countArrivals rises whenever this node has stored more.
func (r *Registry) countArrivals() uint64 { return r.pushes.Load() + r.copied.Load() }

// makeRoom removes the unused images that this node has, the oldest first, until its disk is no longer short.
func (r *Registry) makeRoom(ctx context.Context) error {
	shortage := r.measureShortage()
	if shortage == 0 {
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
		// If the image has changed, another server may be making room too. The next sweep sees what is still short.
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
