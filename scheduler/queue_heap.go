package scheduler

import "container/heap"

// podHeap implements [heap.Interface]. It maintains queuedPod.index, so that any pod can be removed.
type podHeap struct {
	items []*queuedPod
	less  func(a, b *queuedPod) bool
	slot  int // its element of queuedPod.index
}

var _ heap.Interface = (*podHeap)(nil)

func (h *podHeap) Len() int { return len(h.items) }

func (h *podHeap) Less(i, j int) bool { return h.less(h.items[i], h.items[j]) }

func (h *podHeap) Swap(i, j int) {
	h.items[i], h.items[j] = h.items[j], h.items[i]
	h.items[i].index[h.slot], h.items[j].index[h.slot] = i, j
}

func (h *podHeap) Push(x any) {
	e := x.(*queuedPod) //nolint:errcheck // nothing else is pushed
	e.index[h.slot] = len(h.items)
	h.items = append(h.items, e)
}

func (h *podHeap) Pop() any {
	last := len(h.items) - 1
	e := h.items[last]
	h.items[last] = nil
	h.items = h.items[:last]
	return e
}

func byPriorityAndArrival(a, b *queuedPod) bool {
	return a.priority > b.priority || a.priority == b.priority && a.seq < b.seq
}

func byBackoffExpiry(a, b *queuedPod) bool {
	return a.backoffExpiry.Before(b.backoffExpiry) ||
		a.backoffExpiry.Equal(b.backoffExpiry) && byPriorityAndArrival(a, b)
}

func byTimeout(a, b *queuedPod) bool { return a.diagnosis.retryAt < b.diagnosis.retryAt }
