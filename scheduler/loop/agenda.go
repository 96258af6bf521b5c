package loop

import (
	"container/heap"
	"time"
)

// agenda says when to look for evictions on which node, so that a cycle costs nothing for the pods that only wait.
type agenda struct {
	visits  visitHeap
	nextFor map[string]time.Time // by node; other visits in the heap are outdated
	seq     uint64
}

type visit struct {
	node string
	at   time.Time
	seq  uint64 // keeps visits of the same time in order
}

// schedule plans a visit, unless an earlier one is planned. Each visit must schedule the next one that it needs.
func (a *agenda) schedule(node string, at time.Time) {
	if planned, isPlanned := a.nextFor[node]; isPlanned && !at.Before(planned) {
		return
	}

	a.seq++
	a.nextFor[node] = at
	heap.Push(&a.visits, visit{node, at, a.seq})
}

// next returns the earliest visit, and false if there is none.
func (a *agenda) next() (visit, bool) {
	for len(a.visits) > 0 {
		if v := a.visits[0]; a.nextFor[v.node].Equal(v.at) {
			return v, true
		}
		heap.Pop(&a.visits)
	}
	return visit{}, false
}

// takeDue removes a visit that is due, and returns its node.
func (a *agenda) takeDue(now time.Time) (node string, ok bool) {
	v, ok := a.next()
	if !ok || v.at.After(now) {
		return "", false
	}

	heap.Pop(&a.visits)
	delete(a.nextFor, v.node)
	return v.node, true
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
