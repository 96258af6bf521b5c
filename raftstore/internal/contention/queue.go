package contention

import (
	"slices"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts/raftstore/internal/mvcc"
)

// Queue has the callers that have met a conflict, the oldest first. A caller waits for the older ones whose reads it
// would overwrite. The zero Queue is ready, and it is safe for concurrent use.
type Queue struct {
	mu     sync.Mutex
	places []*Place

	commits    uint64
	commitTime time.Duration // about the longest of recent commits
}

// Place is a caller's place in a Queue. The zero Place is in no queue. The queue's mutex guards it.
type Place struct {
	reads mvcc.KeySet
	left  chan struct{} // nil unless the place is in the queue
	turn  Turn
}

// Turn is a priority among Rivals that the callers of a queue pass on, since getting it costs several log entries.
type Turn struct {
	Wins       int           // so far; 0 if there is no turn
	CommitTime time.Duration // of the last win
}

// RecordCommit notes that a caller has committed in this time. A single slow commit counts for little, since it may
// have waited for an election.
func (q *Queue) RecordCommit(took time.Duration) {
	q.mu.Lock()
	defer q.mu.Unlock()

	q.commits++
	q.commitTime = max(min(took, 2*q.commitTime+time.Millisecond), q.commitTime-q.commitTime/16)
}

// Progress returns the number of commits so far, and the time to expect for the next.
func (q *Queue) Progress() (commits uint64, commitTime time.Duration) {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.commits, q.commitTime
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

// NextAfter returns the first caller behind p that has read any of its writes, or nil.
func (q *Queue) NextAfter(p *Place, writes mvcc.KeySet) *Place {
	q.mu.Lock()
	defer q.mu.Unlock()

	for _, other := range q.places[slices.Index(q.places, p)+1:] {
		if other.reads.Overlaps(writes) {
			return other
		}
	}
	return nil
}

// SwapTurn gives a turn to p, and returns the one that p had.
func (q *Queue) SwapTurn(p *Place, turn Turn) (old Turn) {
	q.mu.Lock()
	defer q.mu.Unlock()

	old, p.turn = p.turn, turn
	return old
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
