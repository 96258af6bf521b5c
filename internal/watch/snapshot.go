package watch

import (
	"cmp"
	"context"
	"iter"
	"slices"

	"github.com/clusterparts/clusterparts"
)

// SortSnapshot returns w with the Puts before its first Synced sorted by rank, and then by key.
func SortSnapshot[T any](w clusterparts.Watch[T], rank func(key string, value T) uint64) clusterparts.Watch[T] {
	return func(ctx context.Context) iter.Seq2[clusterparts.Event[T], error] {
		return func(yield func(clusterparts.Event[T], error) bool) {
			held := map[string]clusterparts.Event[T]{} // nil after Synced
			for ev, err := range w(ctx) {
				switch {
				case err != nil || held == nil:
				case ev.Op == clusterparts.Synced:
					if !yieldSorted(held, rank, yield) {
						return
					}
					held = nil
				case ev.Op == clusterparts.Put:
					held[ev.Key] = ev
					continue
				case ev.Op == clusterparts.Delete:
					delete(held, ev.Key)
					continue
				case ev.Op == clusterparts.Reset:
					clear(held)
				}

				if !yield(ev, err) {
					return
				}
			}
		}
	}
}

type rankedKey struct {
	rank uint64
	key  string
}

func yieldSorted[T any](
	puts map[string]clusterparts.Event[T], rank func(string, T) uint64, yield func(clusterparts.Event[T], error) bool,
) bool {
	order := make([]rankedKey, 0, len(puts))
	for key, ev := range puts {
		order = append(order, rankedKey{rank(key, ev.Value), key})
	}
	slices.SortFunc(order, func(a, b rankedKey) int {
		return cmp.Or(cmp.Compare(a.rank, b.rank), cmp.Compare(a.key, b.key))
	})

	for _, next := range order {
		if !yield(puts[next.key], nil) {
			return false
		}
	}
	return true
}
