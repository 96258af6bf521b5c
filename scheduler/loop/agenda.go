package loop

import (
	"container/heap"
	"time"
)

// agenda says when to visit which node, budget or call, so that a cycle costs nothing for those that only wait.
type agenda struct {
	visits  visitHeap
	nextFor map[string]time.Time // other visits in the heap are outdated
	seq     uint64
}

type visit struct {
	key string
	at  time.Time
	seq uint64 // keeps visits of the same time in order
}

// schedule plans a visit, unless an earlier one is planned. Each visit must schedule the next one that it needs.
func (a *agenda) schedule(key string, at time.Time) {
	if planned, isPlanned := a.nextFor[key]; isPlanned && !at.Before(planned) {
		return
	}

	a.seq++
	a.nextFor[key] = at
	heap.Push(&a.visits, visit{key, at, a.seq})
}

// next returns the earliest visit, or the zero visit.
func (a *agenda) next() visit {
	for len(a.visits) > 0 {
		if v := a.visits[0]; a.nextFor[v.key].Equal(v.at) {
			return v
		}
		heap.Pop(&a.visits)
	}
	return visit{}
}

// takeDue removes a visit that is due, and returns its key.
func (a *agenda) takeDue(now time.Time) (key string, ok bool) {
	v := a.next()
	if v.at.IsZero() || v.at.After(now) {
		return "", false
	}

	heap.Pop(&a.visits)
	delete(a.nextFor, v.key)
	return v.key, true
}

// visitHeap implements [heap.Interface].
type visitHeap []visit

func (h visitHeap) Len() int      { return len(h) }
func (h visitHeap) Swap(i, j int) { h[i], h[j] = h[j], h[i] }

func (h visitHeap) Less(i, j int) bool {
	return h[i].at.Before(h[j].at) || h[i].at.Equal(h[j].at) && h[i].seq < h[j].seq
}

func (h *visitHeap) Push(x any) {
	*h = append(*h, x.(visit)) //nolint:errcheck // nothing else is pushed
}

func (h *visitHeap) Pop() any {
	last := (*h)[len(*h)-1]
	*h = (*h)[:len(*h)-1]
	return last
}
