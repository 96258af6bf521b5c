package contention

import (
	"slices"
	"sync"

	"github.com/clusterparts/clusterparts/raftstore/internal/mvcc"
)

// Queue has the callers that have met a conflict, the oldest first. A caller waits for the older ones whose reads it
// would overwrite. The zero Queue is ready, and it is safe for concurrent use.
type Queue struct {
	mu     sync.Mutex
	places []*Place
}

// Place is a caller's place in a Queue. The zero Place is in no queue. The queue's mutex guards it.
type Place struct {
	reads mvcc.KeySet
	left  chan struct{} // nil unless the place is in the queue
}

// Join puts p at the back, unless it is queued already.
func (q *Queue) Join(p *Place, reads mvcc.KeySet) {
	q.mu.Lock()
	defer q.mu.Unlock()

	p.reads = reads
	if p.left == nil {
		p.left = make(chan struct{})
		q.places = append(q.places, p)
	}
}

// Blocker returns a channel that is closed when a caller ahead of p has left, or nil if p may write. If p is not
// queued, all others are ahead.
func (q *Queue) Blocker(p *Place, writes mvcc.KeySet) <-chan struct{} {
	q.mu.Lock()
	defer q.mu.Unlock()

	ahead := q.places
	if p.left != nil {
		ahead = ahead[:slices.Index(ahead, p)]
	}

	// From the back, so that each caller waits for another, and each departure wakes only one.
	for _, other := range slices.Backward(ahead) {
		if other.reads.Overlaps(writes) {
			return other.left
		}
	}
	return nil
}

// Leave removes p, if it is queued.
func (q *Queue) Leave(p *Place) {
	q.mu.Lock()
	defer q.mu.Unlock()

	if p.left != nil {
		close(p.left)
		p.left = nil
		q.places = slices.DeleteFunc(q.places, func(other *Place) bool { return other == p })
	}
}
