package image

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"
)

const (
	collectInterval = time.Minute
	minImageAge     = 2 * time.Minute // since its last use; also of leftovers, once the disk fills
	maxLeftoverAge  = time.Hour       // of what a failed pull or a moved tag has left
	collectorLock   = "collector"
)

// diskUsage is in bytes. What only root may use counts as taken.
type diskUsage struct{ total, available int64 }

func (u diskUsage) reaches(percent int) bool {
	return float64(u.total-u.available) >= float64(u.total)*float64(percent)/100
}

func (s *Store) collectRegularly() {
	tick := time.NewTicker(collectInterval)
	defer tick.Stop()

	for {
		if err := s.collect(s.life, 0); err != nil && s.life.Err() == nil {
			s.cfg.Logger.Warn("collecting images failed", "error", err)
		}
		select {
		case <-tick.C:
		case <-s.life.Done():
			return
		}
	}
}

// makeRoom collects if fewer than so many bytes are free.
func (s *Store) makeRoom(ctx context.Context, needed int64) error {
	usage, err := readDiskUsage(string(s.dir))
	if err != nil || usage.available >= needed {
		return err
	}
	return s.collect(ctx, needed)
}

// freeMore tries to free so many bytes, or a twentieth of the disk if that is more. It reports whether it has freed
// any.
func (s *Store) freeMore(ctx context.Context, bytes int64) bool {
	before, err := readDiskUsage(string(s.dir))
	if err != nil {
		return false
	}
	// Less may be enough.
	_ = s.collect(ctx, before.available+max(min(max(bytes, before.total/20), s.catalog.collectableBytes()), 1))
	after, _ := readDiskUsage(string(s.dir))
	return after.available > before.available
}

// collect deletes old leftovers. If room is short, it deletes newer ones and then images. It fails with ErrDiskFull,
// and spares the images, if it cannot have needed bytes free.
func (s *Store) collect(ctx context.Context, needed int64) error {
	return s.locks.With(ctx, collectorLock, func() error {
		usage, err := readDiskUsage(string(s.dir))
		if err != nil {
			return err
		}

		isFilling := s.cfg.CollectFrom < 100 && usage.reaches(s.cfg.CollectFrom)
		if !isFilling && usage.available >= needed {
			return s.deleteLeftovers(ctx, maxLeftoverAge)
		}

		age := minImageAge
		if usage.available < needed {
			age = 0
		}

		for err = s.deleteLeftovers(ctx, age); err == nil; err = s.deleteOldestImage(ctx) {
			usage, err = readDiskUsage(string(s.dir))
			if err != nil || usage.available >= needed && (!isFilling || !usage.reaches(s.cfg.CollectTo)) {
				return err
			}
			if most := usage.available + s.catalog.collectableBytes(); most < needed {
				return fmt.Errorf("%w: the image needs %d bytes, and at most %d can be had", ErrDiskFull, needed, most)
			}
		}

		if errors.Is(err, ErrNotFound) { // no image is left to remove
			return nil
		}

		return err
	})
}

func (s *Store) deleteOldestImage(ctx context.Context) error {
	name, paths, err := s.catalog.removeOldest()
	if err != nil {
		return err
	}
	s.collected.Add(1)
	s.cfg.Logger.Info("removing an unused image to make room", "image", name)
	return s.deleteUnused(ctx, paths)
}

// deleteLeftovers deletes what nothing has needed for so long. The caller has the collector's lock.
func (s *Store) deleteLeftovers(ctx context.Context, age time.Duration) error {
	var unused, old []string
	for _, sub := range []string{partialDir, blobsDir, layersDir} {
		paths, err := s.dir.list(sub)
		if err != nil {
			return err
		}
		unused = append(unused, slices.DeleteFunc(paths, s.catalog.isHeld)...)
	}

	firstSeen := time.Now()
	if s.unusedSince == nil { // after a restart. The oldest may belong to the same long pull as the newest.
		firstSeen = s.dir.lastChange(unused)
	}

	unusedSince := map[string]time.Time{}
	for _, path := range unused {
		unusedSince[path] = cmp.Or(s.unusedSince[path], firstSeen)
		if time.Since(unusedSince[path]) >= age {
			old = append(old, path)
		}
	}

	s.unusedSince = unusedSince
	return s.deleteUnused(ctx, old)
}

// deleteUnused deletes those of the paths that nothing holds.
func (s *Store) deleteUnused(ctx context.Context, paths []string) error {
	var errs []error
	for _, path := range paths {
		if ctx.Err() != nil || s.locks.TryLock(path) != nil {
			continue // it is in use, or being deleted
		}

		switch {
		case !s.catalog.giveUp(path):
		case strings.HasPrefix(path, layersDir+"/"):
			errs = append(errs, s.dir.removeLayer(path))
		default:
			errs = append(errs, os.RemoveAll(s.dir.abs(path)))
		}

		s.locks.Unlock(path)
	}

	return errors.Join(append(errs, ctx.Err())...)
}
