package watchtest

import (
	"context"
	"iter"
	"maps"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/clusterparts/clusterparts"
)

// Store counts the writes of all sources that share it.
type Store struct{ rev atomic.Uint64 }

// Source is a producer for tests that can be made to do anything that the watch contract permits. Its methods are safe
// for concurrent use.
type Source[T any] struct {
	store *Store // nil: its events have no revisions
	value func(i, n int) T

	mu      sync.Mutex
	have    map[string]written[T]
	synced  bool
	watches map[*eventQueue[T]]bool
	fail    error // ends the next watch
}

type written[T any] struct {
	value T
	rev   uint64
}

// eventQueue holds the events that one watch has yet to send.
type eventQueue[T any] struct {
	events     []clusterparts.Event[T]
	err        error
	wake       chan struct{}
	syncedSent bool   // Synced was sent
	reached    uint64 // by Synced or Progress
}

// NewSource makes an unsynced source. value makes the n-th value of thing i; its watch's key is Key(i). Where store is
// nil its events have no revisions.
func NewSource[T any](store *Store, value func(i, n int) T) *Source[T] {
	return &Source[T]{store: store, value: value, have: map[string]written[T]{}, watches: map[*eventQueue[T]]bool{}}
}

func (s *Source[T]) nextRevision() uint64 {
	if s.store == nil {
		return 0
	}
	return s.store.rev.Add(1)
}

func (s *Source[T]) broadcastEvent(ev clusterparts.Event[T]) {
	for w := range s.watches {
		w.enqueueEvent(ev)
	}
}

func (w *eventQueue[T]) enqueueEvent(ev clusterparts.Event[T]) {
	w.events = append(w.events, ev)
	w.wakeWatch()
}

func (w *eventQueue[T]) wakeWatch() {
	select {
	case w.wake <- struct{}{}:
	default:
	}
}

// Set sets key i to its n-th value.
func (s *Source[T]) Set(i, n int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	v := written[T]{s.value(i, n), s.nextRevision()}
	s.have[Key(i)] = v
	s.broadcastEvent(clusterparts.Event[T]{Op: clusterparts.Put, Key: Key(i), Value: v.value, Revision: v.rev})
}

// Delete deletes key i.
func (s *Source[T]) Delete(i int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	rev := s.nextRevision()
	delete(s.have, Key(i))
	s.broadcastEvent(clusterparts.Event[T]{Op: clusterparts.Delete, Key: Key(i), Revision: rev})
}

// Lose deletes key i without a Delete event: watches notice it only through a new snapshot.
func (s *Source[T]) Lose(i int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.nextRevision()
	delete(s.have, Key(i))
	s.resetWatches()
}

// Reset makes the watches begin a new snapshot.
func (s *Source[T]) Reset() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.resetWatches()
}

func (s *Source[T]) resetWatches() {
	for w := range s.watches {
		w.enqueueEvent(clusterparts.Event[T]{Op: clusterparts.Reset})
		s.sendSnapshot(w)
		w.syncedSent = false
		if s.synced {
			s.sendSyncedOrProgress(w)
		}
	}
}

func (s *Source[T]) sendSnapshot(w *eventQueue[T]) {
	for k, v := range s.have { // in whatever order
		w.enqueueEvent(clusterparts.Event[T]{Op: clusterparts.Put, Key: k, Value: v.value, Revision: v.rev})
	}
}

// sendSyncedOrProgress sends Synced, or Progress.
func (s *Source[T]) sendSyncedOrProgress(w *eventQueue[T]) {
	rev := uint64(0)
	if s.store != nil {
		rev = s.store.rev.Load()
	}

	switch {
	case !w.syncedSent:
		w.syncedSent = true
		w.enqueueEvent(clusterparts.Event[T]{Op: clusterparts.Synced, Revision: rev})
	case rev > w.reached:
		w.enqueueEvent(clusterparts.Event[T]{Op: clusterparts.Progress, Revision: rev})
	}

	w.reached = rev
}

// Sync marks the state as complete.
func (s *Source[T]) Sync() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.synced = true
	for w := range s.watches {
		s.sendSyncedOrProgress(w)
	}
}

// Unsync makes watches that begin from now on wait for the next Sync.
func (s *Source[T]) Unsync() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.synced = false
}

// Fail ends the watches that run in err; where there is none, the next one.
func (s *Source[T]) Fail(err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.watches) == 0 {
		s.fail = err
	}
	for w := range s.watches {
		w.err = err
		w.wakeWatch()
	}
}

// Keys returns the present keys, sorted.
func (s *Source[T]) Keys() []string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Sorted(maps.Keys(s.have))
}

// Watch is the watch of the source.
func (s *Source[T]) Watch(ctx context.Context) iter.Seq2[clusterparts.Event[T], error] {
	return func(yield func(clusterparts.Event[T], error) bool) {
		w := s.registerWatch()
		defer s.unregisterWatch(w)

		for {
			events, err := s.dequeueEvents(w)
			for _, ev := range events {
				if ctx.Err() != nil {
					break
				}
				if !yield(ev, nil) {
					return
				}
			}

			if err == nil {
				err = ctx.Err()
			}

			if err != nil {
				yield(clusterparts.Event[T]{}, err)
				return
			}

			select {
			case <-w.wake:
			case <-ctx.Done():
			}
		}
	}
}

func (s *Source[T]) registerWatch() *eventQueue[T] {
	s.mu.Lock()
	defer s.mu.Unlock()

	w := &eventQueue[T]{wake: make(chan struct{}, 1), err: s.fail}
	s.fail = nil
	s.sendSnapshot(w)
	if s.synced {
		s.sendSyncedOrProgress(w)
	}

	s.watches[w] = true
	return w
}

func (s *Source[T]) unregisterWatch(w *eventQueue[T]) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.watches, w)
}

func (s *Source[T]) dequeueEvents(w *eventQueue[T]) ([]clusterparts.Event[T], error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	events := w.events
	w.events = nil
	return events, w.err
}
