package image

import (
	"context"
	"fmt"
)

func (s sharedStore) KeepLayers(ctx context.Context, lease, id string) (layers []string, err error) {
	err = s.call(ctx, "keeping the image "+id, func(ctx context.Context) error {
		var leased *contents
		leased, layers = s.catalog.findLeased(lease, id)
		if leased == nil {
			return fmt.Errorf("%w in the store", ErrNotFound)
		}

		// As in usePresent, they may have to be unpacked again.
		if err := s.install(ctx, nil, resolved{contents: leased}, nil); err != nil {
			return err
		}

		return s.dir.sync(leasesDir)
	})

	return layers, err
}

func (s sharedStore) CountSnapshotLayers(lease, id string) (count int) {
	if leased, _ := s.catalog.findLeased(lease, id); leased != nil {
		for _, l := range leased.layers {
			if l.blob.Annotations[snapshotAnnotation] != "" {
				count++
			}
		}
	}
	return count
}

// findLeased returns nil unless the lease has an image with that ID.
func (c *catalog) findLeased(lease, id string) (_ *contents, layers []string) {
	c.mu.Lock()
	defer c.mu.Unlock()

	for _, leased := range c.leases[lease] {
		if !leased.isUnreadable() && leased.config.String() == id {
			return leased, c.image(&record{contents: leased}).Layers
		}
	}

	return nil, nil
}
