// Package watch has the building blocks of the watch contract: [Set] for producers and [Revision] for consumers.
// [Notifier] is for events that are not state, and go to a callback.
//
// A Set keeps all keys in one list, ordered by their last change. Each watcher has a cursor in the same list and has
// yet to see the keys after it. A change moves its key to the end. The cost of a change is therefore independent of the
// number of watchers, a slow watcher delays no one and sees the latest value of each key once, and a watch stores only
// its cursor. The only extra memory is a tombstone for each deleted key that some watcher has not seen yet.
package watch

import (
	"context"
	"iter"
	"sync"
	"sync/atomic"

	"github.com/clusterparts/clusterparts"
)

// Set is a keyed set of values with watchers. Values are immutable once put. All methods are safe for
// concurrent use, also from inside a watch's loop. The zero value is an empty, unsynced set.
type Set[T any] struct {
	mu         sync.Mutex
	keys       map[string]*node[T] // includes tombstones
	tombstones int                 // number of tombstones in keys
	ring       node[T]             // sentinel: next is the oldest change, prev the newest
	seq        uint64              // sequence number of the last change
	watchers   int
	wake       chan struct{} // closed at the next change; nil while no watcher waits
	synced     bool
	rev        uint64 // of the last Sync
	err        error  // not nil: closed

	closed atomic.Bool // mirrors err != nil; read without the lock
}

// node is an element of the list: a key, or a watcher's cursor.
type node[T any] struct {
	prev, next *node[T]
	key        string
	value      T
	rev        uint64
	seq        uint64 // sequence number of its last change; 0 for a cursor
	createdSeq uint64 // sequence number of the change that created it
	deleted    bool   // it is a tombstone
	unseen     int    // for a tombstone: the number of watchers that have not passed it
}

func (n *node[T]) unlink() {
	n.prev.next, n.next.prev = n.next, n.prev
}

func (n *node[T]) insertBefore(at *node[T]) {
	n.prev, n.next = at.prev, at
	n.prev.next, n.next.prev = n, n
}

// Put sets the value of key. Watchers are notified even if the value is unchanged. rev is the store revision that the
// value came from, or 0.
func (s *Set[T]) Put(key string, v T, rev uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()

	n := s.keys[key]
	if n == nil {
		if s.keys == nil {
			s.keys = map[string]*node[T]{}
		}
		n = &node[T]{key: key, createdSeq: s.seq + 1}
		s.keys[key] = n
	} else {
		n.unlink()
	}

	if n.deleted { // createdSeq stays: a watcher may still know the key from before its deletion
		s.tombstones--
		n.deleted = false
	}

	n.value = v
	s.appendChange(n, rev)
}

// Delete removes key. It does nothing if key does not exist.
func (s *Set[T]) Delete(key string, rev uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()

	n := s.keys[key]
	if n == nil || n.deleted {
		return
	}

	n.unlink()
	if s.watchers == 0 {
		delete(s.keys, key)
		return
	}

	var zero T
	n.value, n.deleted, n.unseen = zero, true, s.watchers
	s.tombstones++
	s.appendChange(n, rev)
}

// appendChange puts n at the end of the list and wakes the watchers.
func (s *Set[T]) appendChange(n *node[T], rev uint64) {
	s.initRing()
	s.seq++
	n.seq, n.rev = s.seq, rev
	n.insertBefore(&s.ring)
	s.wakeWatchers()
}

func (s *Set[T]) initRing() {
	if s.ring.next == nil {
		s.ring.prev, s.ring.next = &s.ring, &s.ring
	}
}

func (s *Set[T]) wakeWatchers() {
	if s.wake != nil {
		close(s.wake)
		s.wake = nil
	}
}

// Sync marks the set as a complete snapshot up to rev. Watchers get Synced after the first call, and Progress after
// each later call that advances rev.
func (s *Set[T]) Sync(rev uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.synced && rev <= s.rev {
		return
	}
	s.synced, s.rev = true, max(s.rev, rev)
	s.wakeWatchers()
}

// Synced returns the highest revision passed to Sync, and whether Sync was called.
func (s *Set[T]) Synced() (rev uint64, ok bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.rev, s.synced
}

// Get returns key's value.
func (s *Set[T]) Get(key string) (v T, ok bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if n := s.keys[key]; n != nil && !n.deleted {
		return n.value, true
	}
	return v, false
}

// Len is the number of keys.
func (s *Set[T]) Len() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.keys) - s.tombstones
}

// Close immediately ends all present and future watches with err, or with clusterparts.ErrClosed if err is nil. Pending
// events are not delivered. Only the first call has an effect. Values can still be read and set.
func (s *Set[T]) Close(err error) {
	s.mu.Lock()
	defer s.mu.Unlock()

	if s.err != nil {
		return
	}
	if err == nil {
		err = clusterparts.ErrClosed
	}

	s.err = err
	s.closed.Store(true)
	s.wakeWatchers()
}

// Watch is the watch of the set (see [clusterparts.Watch]). It never sends Reset.
func (s *Set[T]) Watch(ctx context.Context) iter.Seq2[clusterparts.Event[T], error] {
	return func(yield func(clusterparts.Event[T], error) bool) {
		w := s.addWatcher()
		defer w.removeCursor()

		for {
			wake, err := w.fillBatch()
			if err == nil {
				err = ctx.Err()
			}

			if err != nil {
				yield(clusterparts.Event[T]{}, err)
				return
			}

			for i := range w.batch {
				if err := ctx.Err(); err != nil {
					yield(clusterparts.Event[T]{}, err)
					return
				}

				if s.closed.Load() {
					break // fillBatch returns the error
				}
				if !yield(w.batch[i], nil) {
					return
				}
			}

			if wake != nil {
				select {
				case <-wake:
				case <-ctx.Done():
				}
			}
		}
	}
}

// batchSize limits how many changes a watcher reads while holding the lock.
const batchSize = 256

// watcher is the state of one watch.
type watcher[T any] struct {
	set        *Set[T]
	cursor     node[T]
	startSeq   uint64 // seq of the last change before the watch started
	seen       uint64 // seq of the last change in earlier batches
	goal       uint64 // changes up to this seq are read in batches, later ones all at once
	caughtUp   bool   // the last batch reached the end of the list
	syncedSent bool   // Synced was sent
	rev        uint64 // of the last Synced or Progress that was sent
	batch      []clusterparts.Event[T]
}

// addWatcher puts a new cursor before all keys, so that existing keys are delivered like changes.
func (s *Set[T]) addWatcher() *watcher[T] {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.initRing()
	w := &watcher[T]{set: s, startSeq: s.seq, goal: s.seq}
	w.cursor.insertBefore(s.ring.next)
	s.watchers++
	return w
}

func (w *watcher[T]) removeCursor() {
	w.set.mu.Lock()
	defer w.set.mu.Unlock()
	for n := w.cursor.next; w.set.tombstones > 0 && n != &w.set.ring; {
		next := n.next
		w.releaseTombstone(n)
		n = next
	}
	w.cursor.unlink()
	w.set.watchers--
}

// releaseTombstone frees a tombstone once all watchers that existed at the time of the deletion have passed it.
func (w *watcher[T]) releaseTombstone(n *node[T]) {
	if !n.deleted || n.seq <= w.startSeq {
		return
	}
	n.unseen--
	if n.unseen == 0 {
		n.unlink()
		delete(w.set.keys, n.key)
		w.set.tombstones--
	}
}

// fillBatch reads the next changes into the batch. If there is nothing to send, it returns a channel that is closed at
// the next change.
//
// Changes up to goal are read in batches, so that the lock is never held for long. Keys that change meanwhile move past
// goal, and a busy writer could keep that up forever. This small remainder is therefore read all at once. At that
// moment the watcher has seen the whole set, which is the only point at which Synced and Progress may be sent.
func (w *watcher[T]) fillBatch() (wake <-chan struct{}, err error) {
	s := w.set
	s.mu.Lock()
	defer s.mu.Unlock()

	clear(w.batch) // releases the delivered values
	w.batch = w.batch[:0]
	if cap(w.batch) > 2*batchSize {
		w.batch = nil
	}
	if w.caughtUp {
		w.goal = s.seq
	}

	if s.err != nil {
		return nil, s.err
	}

	n := w.cursor.next
	w.cursor.unlink()

	full, last := false, w.seen
	for n != &s.ring {
		full = n.seq != 0 && n.seq <= w.goal && len(w.batch) >= batchSize
		if full {
			break
		}
		next := n.next
		w.appendEvent(n)
		last = max(last, n.seq)
		n = next
	}

	w.seen = last
	w.cursor.insertBefore(n)
	w.caughtUp = !full
	if full {
		return nil, nil
	}

	if s.synced && (!w.syncedSent || s.rev > w.rev) {
		op := clusterparts.Progress
		if !w.syncedSent {
			op = clusterparts.Synced
		}
		w.syncedSent, w.rev = true, s.rev
		w.batch = append(w.batch, clusterparts.Event[T]{Op: op, Revision: s.rev})
	}

	if len(w.batch) > 0 {
		return nil, nil
	}
	if s.wake == nil {
		s.wake = make(chan struct{})
	}

	return s.wake, nil
}

func (w *watcher[T]) appendEvent(n *node[T]) {
	if n.seq == 0 { // another watcher
		return
	}

	switch {
	case !n.deleted:
		w.batch = append(w.batch, clusterparts.Event[T]{
			Op:       clusterparts.Put,
			Key:      n.key,
			Value:    n.value,
			Revision: n.rev,
		})
	case n.createdSeq <= w.seen: // otherwise it was created and deleted before this watcher saw it
		w.batch = append(w.batch, clusterparts.Event[T]{Op: clusterparts.Delete, Key: n.key, Revision: n.rev})
	}

	w.releaseTombstone(n)
}
