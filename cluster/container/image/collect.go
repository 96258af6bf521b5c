package image

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"time"
)

const (
	collectInterval = time.Minute
	minImageAge     = 2 * time.Minute // since its last use; also of leftovers, when room is short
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
		if err := s.collect(s.life, 0); err != nil && s.life.Err() == nil && !errors.Is(err, ErrDiskFull) {
			s.cfg.Logger.Warn("collecting images failed", "error", err)
		}
		select {
		case <-tick.C:
		case <-s.life.Done():
			return
		}
	}
}

// makeRoom collects if the disk is short of room, or would be with so many more bytes.
func (s *Store) makeRoom(ctx context.Context, needed int64) error {
	usage, err := readDiskUsage(string(s.dir))
	if err != nil || needed == 0 || usage.available >= needed && !usage.reaches(s.cfg.CollectFrom) {
		return err
	}
	return s.collect(ctx, needed)
}

// freeMore tries to free so many bytes, or a twentieth of the disk if that is more. It reports whether it has removed an image.
func (s *Store) freeMore(ctx context.Context, bytes int64) bool {
	before := s.collected.Load()
	if usage, err := readDiskUsage(string(s.dir)); err == nil {
		_ = s.collect(ctx, min(usage.available+max(bytes, usage.total/20), usage.total)) // less may be enough
	}
	return s.collected.Load() > before
}

// collect deletes old leftovers. If room is short, it deletes newer ones and then images. It fails with ErrDiskFull if fewer than
// needed bytes are free in the end.
func (s *Store) collect(ctx context.Context, needed int64) error {
	return s.locks.with(ctx, collectorLock, func() error {
		usage, err := readDiskUsage(string(s.dir))
		if err != nil {
			return err
		}
		if needed > usage.total {
			return fmt.Errorf("%w: the image needs %d bytes, and the disk has %d", ErrDiskFull, needed, usage.total)
		}
		isFilling := s.cfg.CollectFrom < 100 && usage.reaches(s.cfg.CollectFrom)
		if !isFilling && usage.available >= needed {
			return s.deleteLeftovers(ctx, maxLeftoverAge)
		}
		for err = s.deleteLeftovers(ctx, minImageAge); err == nil; err = s.deleteOldestImage(ctx) {
			if usage, err = readDiskUsage(string(s.dir)); err != nil || usage.available >= needed && !(isFilling && usage.reaches(s.cfg.CollectTo)) {
				return err
			}
		}
		switch {
		case !errors.Is(err, ErrNotFound):
			return err
		case usage.available < needed:
			return fmt.Errorf("%w: the image needs %d bytes, and %d are free", ErrDiskFull, needed, usage.available)
		}
		return nil
	})
}

func (s *Store) deleteOldestImage(ctx context.Context) error {
	name, paths, err := s.catalog.removeOldest(time.Now().Add(-minImageAge))
	if err != nil {
		return err
	}
	s.collected.Add(1)
	s.cfg.Logger.Info("removing an unused image to make room", "image", name)
	return s.deleteUnused(ctx, paths)
}

// deleteLeftovers deletes what nothing has needed for so long. The caller has the collector's lock.
func (s *Store) deleteLeftovers(ctx context.Context, age time.Duration) error {
	unusedSince := map[string]time.Time{}
	var old []string
	for _, sub := range []string{partialDir, blobsDir, layersDir} {
		paths, err := s.dir.list(sub)
		if err != nil {
			return err
		}
		for _, path := range paths {
			if s.catalog.isHeld(path) {
				continue
			}
			since, isKnown := s.unusedSince[path]
			if !isKnown {
				since = time.Now()
			}
			if unusedSince[path] = since; time.Since(since) >= age {
				old = append(old, path)
			}
		}
	}
	s.unusedSince = unusedSince
	return s.deleteUnused(ctx, old)
}

// deleteUnused deletes those of the paths that nothing holds.
func (s *Store) deleteUnused(ctx context.Context, paths []string) error {
	var errs []error
	for _, path := range paths {
		if ctx.Err() != nil || s.locks.tryLock(path) != nil {
			continue // it is in use, or being deleted
		}
		switch {
		case !s.catalog.giveUp(path):
		case strings.HasPrefix(path, layersDir+"/"):
			errs = append(errs, s.dir.removeLayer(path))
		default:
			errs = append(errs, os.RemoveAll(s.dir.abs(path)))
		}
		s.locks.unlock(path)
	}
	return errors.Join(append(errs, ctx.Err())...)
}
