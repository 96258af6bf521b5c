package contention

import (
	"slices"
	"sync"

	"github.com/clusterparts/clusterparts/raftstore/internal/mvcc"
)

// maxClaims is how many spans one caller protects: those on which it has lost most recently.
const maxClaims = 8

// Queue has the callers that have met a conflict, the oldest first. A caller waits for the older ones whose claims it
// would overwrite. The zero Queue is ready, and it is safe for concurrent use.
type Queue struct {
	mu     sync.Mutex
	places []*Place
}

// Place is a caller's place in a Queue. The zero Place is in no queue. The queue's mutex guards it.
type Place struct {
	claims []mvcc.Span
	left   chan struct{} // nil unless the place is in the queue
}

// FindClaim returns a claim of a queued caller that f would overwrite.
func (q *Queue) FindClaim(f Footprint) (_ mvcc.Span, found bool) {
	q.mu.Lock()
	defer q.mu.Unlock()

	owner, claim := findLastClaim(q.places, f)
	return claim, owner != nil
}

// findLastClaim searches from the back, so that each caller waits for another, and each departure wakes only one.
func findLastClaim(places []*Place, f Footprint) (*Place, mvcc.Span) {
	for _, p := range slices.Backward(places) {
		if i := slices.IndexFunc(p.claims, f.writes); i >= 0 {
			return p, p.claims[i]
		}
	}
	return nil, mvcc.Span{}
}

// Join puts p at the back, unless it is queued already. p claims what f has read of a contended span.
func (q *Queue) Join(p *Place, f Footprint, contended mvcc.Span) {
	q.mu.Lock()
	defer q.mu.Unlock()

	if p.left == nil {
		p.left = make(chan struct{})
		q.places = append(q.places, p)
	}

	i := slices.Index(f.Reads, contended)
	if i < 0 {
		i = slices.IndexFunc(f.Reads, contended.Overlaps)
	}
	if i >= 0 && !slices.Contains(p.claims, f.Reads[i]) {
		p.claims = append(p.claims[max(len(p.claims)+1-maxClaims, 0):], f.Reads[i])
	}
}

// Blocker returns a channel that is closed when a caller ahead of p has left, or nil if p may go ahead with f.
func (q *Queue) Blocker(p *Place, f Footprint) <-chan struct{} {
	q.mu.Lock()
	defer q.mu.Unlock()

	ahead := q.places[:max(slices.Index(q.places, p), 0)]
	if owner, _ := findLastClaim(ahead, f); owner != nil {
		return owner.left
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
