package table

import (
	"context"
	"testing"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/raftstore"
)

func TestElectionsAreNoRows(t *testing.T) {
	withCounters(t, func(t *testing.T, ctx context.Context, s *raftstore.Store, rows *Table[counter]) {
		held := orPanic(s.Campaign(ctx, "/counters/leader", []byte("{}")))
		cache := orPanic(OpenCache(ctx, rows))
		defer cache.Close()

		orPanic(s.Campaign(ctx, "/counters", []byte("{}")))
		orPanic(s.Lock(ctx, "/counters/lock"))
		orPanic(rows.Put(ctx, "0000000000000000", counter{}))
		rev := orPanic(rows.Put(ctx, "0000000000000001", counter{}, raftstore.OnLease(held.Lease())))
		if err := cache.WaitRevision(ctx, rev); err != nil || cache.Len() != 2 {
			t.Errorf("the cache has %v, %v", cache.All(), err)
		}

		withLocks := New[counter](s, rows.Prefix())
		withLocks.IncludeLocks = true
		for table, want := range map[*Table[counter]]int{rows: 2, withLocks: 4} {
			listed, watched := 0, 0
			for range table.All(ctx) {
				listed++
			}
			for event := range table.Watch(ctx) {
				if event.Op == clusterparts.Synced {
					break
				}
				watched++
			}

			if listed != want || watched != want {
				t.Errorf("All has %d rows and Watch %d, want %d", listed, watched, want)
			}
		}

		if stats := rows.Stats(); stats != (Stats{}) {
			t.Errorf("the lock counts as undecodable: %+v", stats)
		}
	})
}
