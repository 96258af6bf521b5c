package garbage

import (
	"context"
	"errors"
	"strings"

	"golang.org/x/sync/errgroup"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/storage"
	"github.com/clusterparts/clusterparts/raftstore"
)

// SweepSides deletes the side rows whose rows are gone, until ctx ends or something fails. Who deletes a row from Go
// knows nothing of them.
func SweepSides(ctx context.Context, store *raftstore.Store) error {
	g, ctx := errgroup.WithContext(ctx)
	g.SetLimit(32)
	isOrphan := func(get func(string) (raftstore.KV, error), rowKey string) bool {
		if _, err := get(storage.SidePrefix + rowKey); err != nil {
			return false
		}
		_, err := get(rowKey)
		return errors.Is(err, raftstore.ErrNotFound)
	}

	sweep := func(rowKey string) {
		if !isOrphan(func(key string) (raftstore.KV, error) { return store.Get(ctx, key, raftstore.Local()) }, rowKey) {
			return
		}

		g.Go(func() error {
			_, err := store.Update(ctx, func(tx *raftstore.Tx) error {
				if isOrphan(tx.Get, rowKey) {
					tx.Delete(storage.SidePrefix + rowKey)
				}
				return nil
			})
			return err
		})
	}

	g.Go(func() error {
		since := store.Revision()
		for kv, err := range store.Range(ctx, raftstore.Range{Prefix: storage.SidePrefix, KeysOnly: true},
			raftstore.Local()) {
			if err != nil {
				return err
			}
			sweep(strings.TrimPrefix(kv.Key, storage.SidePrefix))
		}

		for batch, err := range store.History(ctx, raftstore.Range{KeysOnly: true}, since+1, raftstore.NoPuts()) {
			if err != nil {
				return err
			}
			for _, change := range batch.Changes {
				sweep(change.KV.Key)
			}
		}

		return clusterparts.ErrWatchEnded
	})

	return g.Wait()
}
