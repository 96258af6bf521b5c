package table

import (
	"context"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts/internal/chans"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/raftstore/internal/lease"
)

// workQueue is Reconcile's work queue: the keys that are due now or later. Its methods take the current time as an
// argument.
type workQueue struct {
	cfg  ReconcileConfig
	wake chan struct{} // signalled when takeDueKey may have a new result

	mu    sync.Mutex
	keys  map[string]*keyState
	due   lease.DeadlineQueue[string] // waiting keys; excludes those being processed
	spent time.Time                   // when the calls so far would have ended at exactly Rate
}

type keyState struct {
	failures int
	working  bool
	dirty    bool // changed while being processed
}

func newWorkQueue(cfg ReconcileConfig) *workQueue {
	return &workQueue{cfg: cfg, wake: make(chan struct{}, 1), keys: map[string]*keyState{}}
}

// markChanged makes a key due.
func (q *workQueue) markChanged(key string, now time.Time) {
	q.mu.Lock()
	defer q.mu.Unlock()

	it := q.keys[key]
	switch {
	case it == nil:
		q.keys[key] = &keyState{}
		q.due.Set(key, now)
	case it.working:
		it.dirty = true
		return
	default:
		at, _ := q.due.At(key)
		q.due.Set(key, q.dueAfterChange(it, at, now))
	}

	chans.Signal(q.wake)
}

// dueAfterChange returns the new due time of a changed key that was due at at. That is now or, after a failure,
// MinBackoff from now, because the failing function may have made the change itself.
func (q *workQueue) dueAfterChange(it *keyState, at, now time.Time) time.Time {
	if it.failures > 0 {
		now = now.Add(q.cfg.MinBackoff)
	}
	if now.Before(at) {
		return now
	}
	return at
}

// takeDueKey removes and returns the first key if it is due. Otherwise wait is the time until then, or 0 if the queue
// is empty.
func (q *workQueue) takeDueKey(now time.Time) (key string, ok bool, wait time.Duration) {
	q.mu.Lock()
	defer q.mu.Unlock()

	key, at, ok := q.due.First()
	if !ok {
		return "", false, 0
	}
	if q.cfg.Rate > 0 { // allow a burst of one second's calls
		if free := q.spent.Add(-time.Second); free.After(at) {
			at = free
		}
	}

	if wait := at.Sub(now); wait > 0 {
		return "", false, wait
	}

	if q.cfg.Rate > 0 {
		if q.spent.Before(now) {
			q.spent = now
		}
		q.spent = q.spent.Add(time.Second / time.Duration(q.cfg.Rate))
	}

	q.due.Remove(key)
	q.keys[key].working = true
	return key, true, 0
}

// finishKey requeues a key if it needs another call. exists tells whether its row exists.
func (q *workQueue) finishKey(key string, after time.Duration, err error, exists bool, now time.Time) {
	q.mu.Lock()
	defer q.mu.Unlock()

	it := q.keys[key]
	at := now
	switch {
	case err != nil:
		at = now.Add(q.backoffAfter(it.failures))
		it.failures++
	case after > 0:
		it.failures, at = 0, now.Add(after)
	case it.dirty:
		it.failures = 0
	case q.cfg.Resync > 0 && exists:
		it.failures, at = 0, now.Add(q.cfg.Resync-rand.N(q.cfg.Resync/10+1))
	default:
		delete(q.keys, key)
		return
	}

	if it.dirty {
		at = q.dueAfterChange(it, at, now)
	}

	it.working, it.dirty = false, false
	q.due.Set(key, at)
	chans.Signal(q.wake)
}

// backoffAfter returns the delay after a failure, given the number of earlier consecutive failures.
func (q *workQueue) backoffAfter(failures int) time.Duration {
	return retry.Jitter(retry.Delay(q.cfg.MinBackoff, q.cfg.MaxBackoff, failures))
}

// dispatchKeys hands the due keys to the workers.
func (q *workQueue) dispatchKeys(ctx context.Context, work chan<- string) {
	timer := time.NewTimer(time.Hour)
	defer timer.Stop()

	for {
		key, ok, wait := q.takeDueKey(time.Now())
		if ok {
			select {
			case work <- key:
				continue
			case <-ctx.Done():
				return
			}
		}

		if wait == 0 {
			wait = time.Hour
		}

		timer.Reset(wait)
		select {
		case <-q.wake:
		case <-timer.C:
		case <-ctx.Done():
			return
		}
	}
}
