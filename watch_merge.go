package clusterparts

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"slices"
	"sync"
)

// ClashError ends a [Merge] when two of its watches have the same key.
type ClashError struct {
	Key    string
	First  int // index of the watch that had the key first
	Second int // index of the watch that also sent it
}

func (e *ClashError) Error() string {
	return fmt.Sprintf("clusterparts: merge: key %q of watch %d comes from watch %d too", e.Key, e.First, e.Second)
}

// Merge combines watches with disjoint keys into one. A key that comes from two of them ends the result with a
// [*ClashError]. Synced is sent once all watches have sent it. A Reset is not passed on; instead, keys missing from the
// new snapshot are sent as Delete. Revisions must all come from the same store, or be 0. Synced and Progress carry the
// lowest revision that all watches have reached.
func Merge[T any](watches ...Watch[T]) Watch[T] {
	watches = slices.Clone(watches)
	return func(parent context.Context) iter.Seq2[Event[T], error] {
		return func(yield func(Event[T], error) bool) {
			ctx, cancel := context.WithCancel(parent)
			var wg sync.WaitGroup
			defer wg.Wait()
			defer cancel()

			c := make(chan sourcedEvent[T], 64)
			for i, w := range watches {
				wg.Go(func() { pumpEvents(ctx, i, w, c) })
			}

			m := merger[T]{
				yield: yield, owner: map[string]keySource{}, snapshotIDs: make([]uint64, len(watches)),
				synced: make([]bool, len(watches)), waiting: len(watches), reached: make([]uint64, len(watches)),
			}
			goOn := m.reportRevision()
			for goOn {
				select {
				case ev := <-c:
					switch {
					case ev.err == nil:
						goOn = m.mergeEvent(ev.from, ev.Event)
					case parent.Err() != nil:
						goOn = m.yieldError(parent.Err())
					default:
						goOn = m.yieldError(fmt.Errorf("clusterparts: merge: watch %d: %w", ev.from, ev.err))
					}
				case <-parent.Done():
					goOn = m.yieldError(parent.Err())
				}
			}
		}
	}
}

// sourcedEvent is an event or an error from the watch with index from.
type sourcedEvent[T any] struct {
	Event[T]
	from int
	err  error
}

// pumpEvents sends the events of a watch to c. The last one carries an error.
func pumpEvents[T any](ctx context.Context, from int, w Watch[T], c chan<- sourcedEvent[T]) {
	send := func(ev Event[T], err error) bool {
		select {
		case c <- sourcedEvent[T]{ev, from, err}:
			return err == nil
		case <-ctx.Done():
			return false
		}
	}

	if w == nil {
		send(Event[T]{}, errors.New("it is nil"))
		return
	}

	for ev, err := range w(ctx) {
		if !send(ev, err) {
			return
		}
	}

	send(Event[T]{}, ErrWatchEnded)
}

// keySource records which watch a key comes from, and the last snapshot of that watch that contained it.
type keySource struct {
	from       int
	snapshotID uint64
}

// merger is the state of one watch of a Merge. Its methods return false when the watch must stop.
type merger[T any] struct {
	yield        func(Event[T], error) bool
	owner        map[string]keySource
	snapshotIDs  []uint64 // number of Resets of each watch
	synced       []bool
	waiting      int // number of watches that are not synced
	syncedSent   bool
	reached      []uint64
	lastRevision uint64
}

func (m *merger[T]) yieldError(err error) bool {
	m.yield(Event[T]{}, err)
	return false
}

func (m *merger[T]) mergeEvent(from int, ev Event[T]) bool {
	switch ev.Op {
	case Put:
		if o, had := m.owner[ev.Key]; had && o.from != from {
			return m.yieldError(&ClashError{ev.Key, o.from, from})
		}
		m.owner[ev.Key] = keySource{from, m.snapshotIDs[from]}
		return m.yield(ev, nil)
	case Delete:
		if o, had := m.owner[ev.Key]; !had || o.from != from {
			return true
		}
		delete(m.owner, ev.Key)
		return m.yield(ev, nil)
	case Reset:
		m.snapshotIDs[from]++
	case Synced:
		if m.snapshotIDs[from] > 0 && !m.deleteMissingKeys(from, ev.Revision) {
			return false
		}
		if !m.synced[from] {
			m.synced[from] = true
			m.waiting--
		}
		fallthrough
	case Progress:
		m.reached[from] = max(m.reached[from], ev.Revision)
		return m.reportRevision()
	}

	return true
}

// deleteMissingKeys sends Delete for the keys of a watch that its latest snapshot did not contain.
func (m *merger[T]) deleteMissingKeys(from int, rev uint64) bool {
	for key, o := range m.owner {
		if o.from == from && o.snapshotID != m.snapshotIDs[from] {
			delete(m.owner, key)
			if !m.yield(Event[T]{Op: Delete, Key: key, Revision: rev}, nil) {
				return false
			}
		}
	}
	return true
}

// reportRevision sends Synced once all watches are synced, and then Progress whenever the lowest revision advances.
func (m *merger[T]) reportRevision() bool {
	rev := lowestRevision(m.reached)
	switch {
	case m.waiting > 0 || m.syncedSent && rev <= m.lastRevision:
		return true
	case !m.syncedSent:
		m.syncedSent, m.lastRevision = true, rev
		return m.yield(Event[T]{Op: Synced, Revision: rev}, nil)
	default:
		m.lastRevision = rev
		return m.yield(Event[T]{Op: Progress, Revision: rev}, nil)
	}
}
