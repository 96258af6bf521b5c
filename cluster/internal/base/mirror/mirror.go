// Package mirror keeps the values of a watch in memory, for a part that looks them up and does not know where they come
// from.
package mirror

import (
	"context"
	"maps"
	"sync"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/watch"
)

// Source is a watch that can be made to catch up.
type Source[T any] struct {
	Watch clusterparts.Watch[T]
	// Sync makes the watch report progress up to the latest revision that the source knows, or to atLeast if that is
	// later, and returns that revision. It does not wait for the consumer.
	Sync func(ctx context.Context, atLeast uint64) (uint64, error)
}

// Row is a value with the revision of its last change.
type Row[T any] struct {
	Value    T
	Revision uint64
}

// Mirror has the values of a Source. It is safe for concurrent use.
type Mirror[T any] struct {
	source  Source[T]
	reached watch.Revision

	mu     sync.RWMutex
	rows   map[string]Row[T]
	latest uint64
}

// New returns a mirror that is empty until Follow is called.
func New[T any](source Source[T]) *Mirror[T] {
	return &Mirror[T]{source: source, rows: map[string]Row[T]{}}
}

// Follow keeps the mirror up to date until ctx or the watch ends, and calls changed after each change. Calling it again
// repairs the mirror. Calls must not overlap.
func (m *Mirror[T]) Follow(ctx context.Context, changed func(key string)) error {
	unconfirmed := m.All() // what the snapshot has not brought yet; nil between snapshots
	for ev, err := range m.source.Watch(ctx) {
		if err != nil {
			return err
		}

		switch ev.Op {
		case clusterparts.Put, clusterparts.Delete:
			delete(unconfirmed, ev.Key)
			m.apply(ev)
			changed(ev.Key)
		case clusterparts.Reset:
			unconfirmed = m.All()
		case clusterparts.Synced:
			m.apply(ev)
			for key := range unconfirmed {
				m.apply(clusterparts.Event[T]{Op: clusterparts.Delete, Key: key})
				changed(key)
			}
			unconfirmed = nil
			m.reached.Set(ev.Revision)
		case clusterparts.Progress:
			if unconfirmed == nil {
				m.reached.Set(ev.Revision)
			}
		}
	}

	return clusterparts.ErrWatchEnded
}

func (m *Mirror[T]) apply(ev clusterparts.Event[T]) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.latest = max(m.latest, ev.Revision)
	if ev.Op == clusterparts.Put {
		m.rows[ev.Key] = Row[T]{ev.Value, ev.Revision}
	} else if ev.Op == clusterparts.Delete {
		delete(m.rows, ev.Key)
	}
}

// Get returns the row of a key.
func (m *Mirror[T]) Get(key string) (Row[T], bool) {
	m.mu.RLock()
	defer m.mu.RUnlock()
	row, ok := m.rows[key]
	return row, ok
}

// All returns a new map with all rows.
func (m *Mirror[T]) All() map[string]Row[T] {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return maps.Clone(m.rows)
}

// Latest returns a revision that no change in the mirror is later than.
func (m *Mirror[T]) Latest() uint64 {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.latest
}

// WaitRevision waits until the mirror has all changes up to a revision that the source reports by itself.
func (m *Mirror[T]) WaitRevision(ctx context.Context, rev uint64) error {
	return m.reached.Wait(ctx, rev)
}

// CatchUp waits until the mirror has all that the source knows now, and all changes up to atLeast.
func (m *Mirror[T]) CatchUp(ctx context.Context, atLeast uint64) error {
	rev, err := m.source.Sync(ctx, atLeast)
	if err != nil {
		return err
	}
	return m.reached.Wait(ctx, rev)
}
