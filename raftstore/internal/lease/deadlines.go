package lease

import (
	"slices"
	"time"
)

// DeadlineQueue is a priority queue of distinct keys, ordered by deadline. The zero value is empty. It is not safe for
// concurrent use.
type DeadlineQueue[K comparable] struct {
	heap     []deadlineEntry[K]
	position map[K]int // index into heap
}

type deadlineEntry[K comparable] struct {
	key K
	at  time.Time
}

// Len returns the number of keys.
func (q *DeadlineQueue[K]) Len() int { return len(q.heap) }

// First returns the key with the earliest deadline; ok is false if the queue is empty.
func (q *DeadlineQueue[K]) First() (key K, at time.Time, ok bool) {
	if len(q.heap) == 0 {
		return key, at, false
	}
	return q.heap[0].key, q.heap[0].at, true
}

// At returns a key's deadline; ok is false if the key is not queued.
func (q *DeadlineQueue[K]) At(key K) (at time.Time, ok bool) {
	i, ok := q.position[key]
	if !ok {
		return at, false
	}
	return q.heap[i].at, true
}

// Set adds a key or changes its deadline in O(log n). It is cheaper for a key that is due last or hardly moves.
func (q *DeadlineQueue[K]) Set(key K, at time.Time) {
	i, there := q.position[key]
	if !there {
		i = q.Add(key, at)
	}
	q.heap[i].at = at
	if !q.siftUp(i) {
		q.siftDown(i)
	}
}

// Grow makes room for n more keys.
func (q *DeadlineQueue[K]) Grow(n int) {
	q.heap = slices.Grow(q.heap, n)
	if q.position == nil {
		q.position = make(map[K]int, n)
	}
}

// Add appends a new key without ordering it; [DeadlineQueue.Init] must follow. Loading n keys this way costs O(n).
func (q *DeadlineQueue[K]) Add(key K, at time.Time) (position int) {
	if q.position == nil {
		q.position = map[K]int{}
	}
	position = len(q.heap)
	q.heap = append(q.heap, deadlineEntry[K]{key, at})
	q.position[key] = position
	return position
}

// Init restores the heap order after Add.
func (q *DeadlineQueue[K]) Init() {
	for i := len(q.heap)/2 - 1; i >= 0; i-- {
		q.siftDown(i)
	}
}

// Remove removes a key if it is queued.
func (q *DeadlineQueue[K]) Remove(key K) {
	i, ok := q.position[key]
	if !ok {
		return
	}

	last := len(q.heap) - 1
	q.swapEntries(i, last)
	q.heap[last] = deadlineEntry[K]{}
	q.heap = q.heap[:last]
	delete(q.position, key)
	if i < last && !q.siftUp(i) {
		q.siftDown(i)
	}
}

func (q *DeadlineQueue[K]) swapEntries(i, j int) {
	if i == j {
		return
	}
	q.heap[i], q.heap[j] = q.heap[j], q.heap[i]
	q.position[q.heap[i].key], q.position[q.heap[j].key] = i, j
}

func (q *DeadlineQueue[K]) dueBefore(i, j int) bool { return q.heap[i].at.Before(q.heap[j].at) }

func (q *DeadlineQueue[K]) siftUp(i int) (moved bool) {
	for i > 0 {
		parent := (i - 1) / 2
		if !q.dueBefore(i, parent) {
			break
		}
		q.swapEntries(i, parent)
		i, moved = parent, true
	}
	return moved
}

func (q *DeadlineQueue[K]) siftDown(i int) {
	for {
		least := i
		for child := 2*i + 1; child <= 2*i+2 && child < len(q.heap); child++ {
			if q.dueBefore(child, least) {
				least = child
			}
		}

		if least == i {
			return
		}

		q.swapEntries(i, least)
		i = least
	}
}
