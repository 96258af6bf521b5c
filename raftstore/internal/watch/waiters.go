package watch

import (
	"container/heap"
	"context"
	"math"
	"sync"
	"sync/atomic"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/raftstore/internal/mvcc"
)

// IndexWaiters lets goroutines wait for a monotonic counter, such as a revision or log index. The counter's owner calls
// Reached after each increase. It is safe for concurrent use.
type IndexWaiters struct {
	lowest atomic.Uint64 // lowest awaited value; below it Reached takes no lock

	mu    sync.Mutex
	order waiterHeap
}

// waiter is one blocked call of Wait.
type waiter struct {
	reached chan struct{} // closed when the number is reached
	n       uint64
	at      int // index in the heap; -1 once removed
}

type waiterHeap []*waiter

func (q waiterHeap) Len() int           { return len(q) }
func (q waiterHeap) Less(i, j int) bool { return q[i].n < q[j].n }
func (q waiterHeap) Swap(i, j int)      { q[i], q[j] = q[j], q[i]; q[i].at, q[j].at = i, j }
func (q *waiterHeap) Push(x any)        { t := x.(*waiter); t.at = len(*q); *q = append(*q, t) }
func (q *waiterHeap) Pop() any {
	last := len(*q) - 1
	t := (*q)[last]
	(*q)[last] = nil
	*q = (*q)[:last]
	t.at = -1
	return t
}

// Wait blocks until the counter, which now reads, is at least n. It returns ctx's error if ctx ends first, and
// clusterparts.ErrClosed if done is closed first.
func (q *IndexWaiters) Wait(ctx context.Context, done <-chan struct{}, n uint64, now func() uint64) error {
	if now() >= n {
		return nil
	}

	t := &waiter{reached: make(chan struct{}), n: n}
	q.mu.Lock()
	heap.Push(&q.order, t)
	q.updateLowest()
	q.mu.Unlock()
	defer q.remove(t)

	if now() >= n { // reached before the waiter was queued
		return nil
	}

	select {
	case <-t.reached:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	case <-done:
		return clusterparts.ErrClosed
	}
}

func (q *IndexWaiters) remove(t *waiter) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if t.at >= 0 {
		heap.Remove(&q.order, t.at)
		q.updateLowest()
	}
}

// Reached releases all waiters for n or less.
func (q *IndexWaiters) Reached(n uint64) {
	if n < q.lowest.Load() {
		return
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	for len(q.order) > 0 && q.order[0].n <= n {
		close(heap.Pop(&q.order).(*waiter).reached)
	}
	q.updateLowest()
}

func (q *IndexWaiters) updateLowest() {
	if len(q.order) == 0 {
		q.lowest.Store(math.MaxUint64)
	} else {
		q.lowest.Store(q.order[0].n)
	}
}

// KeyWaiter waits for changes to one key. It is safe for concurrent use.
type KeyWaiter struct {
	hub   *Hub
	group *wakeGroup
}

// NewKeyWaiter registers a waiter for key. The caller must Close it.
func (h *Hub) NewKeyWaiter(key string) *KeyWaiter {
	h.mu.Lock()
	defer h.mu.Unlock()
	return &KeyWaiter{h, h.joinTopic(mvcc.KeySpan(key), true)}
}

// Changed returns a channel that is closed once the key may differ from its state in a view taken after this call.
func (k *KeyWaiter) Changed() <-chan struct{} { return k.hub.updateSince(k.group, 0).wake }

// Close unregisters the waiter.
func (k *KeyWaiter) Close() {
	k.hub.mu.Lock()
	defer k.hub.mu.Unlock()
	k.hub.leaveTopic(k.group)
}
