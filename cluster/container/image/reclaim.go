package image

import (
	"context"
	"errors"
)

// Dir returns the store's directory.
func (s *Store) Dir() string { return string(s.dir) }

// Reclaim frees room for others, whatever Config.CollectFrom says. It deletes what failed pulls and moved tags have
// left, and the image that has been unused for longest. It reports whether there was such an image. As in each
// collection, an image stays if it is leased or imported, or was used within the last two minutes.
func (s *Store) Reclaim(ctx context.Context) (freed bool, err error) {
	err = s.call(ctx, "reclaiming room", func(ctx context.Context) error {
		return s.locks.With(ctx, collectorLock, func() error {
			if err := s.deleteLeftovers(ctx, minImageAge); err != nil {
				return err
			}

			err := s.deleteOldestImage(ctx)
			if errors.Is(err, ErrNotFound) { // no image is left to remove
				return nil
			}

			freed = true
			return err
		})
	})

	return freed, err
}
