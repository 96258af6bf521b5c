package lease

import (
	"sync"
	"time"

	"github.com/clusterparts/clusterparts/raftstore/internal/mvcc"
)

const (
	maxLeasesPerEntry = 1024     // leases in one expiry or checkpoint entry
	maxKeysPerEntry   = 8 * 1024 // keys deleted by an entry that expires more than one lease
)

// Batch is a list of requests to the leader of a term. Reply is called once, with ok false if that leader cannot
// answer.
type Batch struct {
	Term     uint64
	Requests []Request
	Reply    func(answers []Response, ok bool)

	resets []mvcc.LeaseRef // leases whose checkpoints must be cleared first
}

// Leader expires, renews and checkpoints leases while this node leads. It is safe for concurrent use, but only one
// goroutine may call Tick. A term argument is the term in which this node leads and has applied its first entry, or 0;
// now must be read after the term.
type Leader struct {
	view   func() *mvcc.View
	margin time.Duration

	mu            sync.Mutex
	clock         *Clock   // nil unless this node leads
	checkpointing bool     // a checkpoint is in flight
	waiting       []*Batch // waiting for the next checkpoint

	touchMu  sync.Mutex // separate, so that the FSM never waits for mu
	touched  []int64
	restored bool // a snapshot has replaced the state
}

// NewLeader returns a Leader for the state that view returns. margin is the longest a holder needs to notice an expiry.
func NewLeader(view func() *mvcc.View, margin time.Duration) *Leader {
	return &Leader{view: view, margin: margin}
}

// Touch records leases that were granted or have ended, once the published view reflects that. restored means that a
// snapshot has replaced the whole state.
func (l *Leader) Touch(ids []int64, restored bool) {
	l.touchMu.Lock()
	l.touched = append(l.touched, ids...)
	l.restored = l.restored || restored
	l.touchMu.Unlock()
}

func (l *Leader) takeTouched() (ids []int64, restored bool) {
	l.touchMu.Lock()
	defer l.touchMu.Unlock()
	ids, restored = l.touched, l.restored
	l.touched, l.restored = nil, false
	return ids, restored
}

// syncClock brings the clock up to date with the state's leases. The caller holds mu.
func (l *Leader) syncClock(now time.Time) *mvcc.View {
	ids, restored := l.takeTouched()
	v := l.view() // must follow takeTouched
	if restored {
		l.clock = NewClock(l.clock.Term, l.margin, now, v.LeaseCount(), v.Leases)
	} else {
		l.clock.CatchUp(now, ids, v.Lease)
	}
	return v
}

// Respond answers a batch immediately or, if it renews checkpointed leases, after a later Tick. kick asks the caller to
// run Tick soon.
func (l *Leader) Respond(term uint64, now time.Time, q *Batch) (kick bool) {
	l.mu.Lock()
	if term == 0 || term != q.Term || l.clock == nil || l.clock.Term != term {
		l.mu.Unlock()
		q.Reply(nil, false)
		return true // the clock may not have started yet
	}

	v := l.syncClock(now)
	responses, resets := l.clock.Respond(now, q.Requests, v.Lease)
	if len(resets) > 0 {
		q.resets = resets
		l.waiting = append(l.waiting, q)
	}
	l.mu.Unlock()

	if len(resets) > 0 {
		return true
	}

	q.Reply(responses, true)
	return false
}

// Work is what a leader has to propose.
type Work struct {
	Expired     []mvcc.LeaseRef // leases to expire
	HasBacklog  bool            // more leases are due than fit into Expired
	Checkpoints []mvcc.LeaseRef // remaining TTLs to record; [Leader.CheckpointDone] must follow
	waiting     []*Batch        // batches that wait for this checkpoint
}

// Tick returns the expiries and checkpoints that are due.
func (l *Leader) Tick(term uint64, now time.Time) (w Work) {
	l.mu.Lock()
	clock := l.clock
	l.mu.Unlock()

	switch {
	case term == 0:
		clock = nil
		l.takeTouched()
	case clock == nil || clock.Term != term:
		l.takeTouched()
		v := l.view()
		clock = NewClock(term, l.margin, now, v.LeaseCount(), v.Leases) // without mu: there may be many leases
	}

	l.mu.Lock()
	l.clock = clock
	if clock == nil {
		lost := l.waiting
		l.waiting = nil
		l.mu.Unlock()
		for _, q := range lost {
			q.Reply(nil, false)
		}
		return w
	}
	defer l.mu.Unlock()

	v := l.syncClock(now)
	w.Expired = l.clock.DueExpiries(now, 8*l.margin, maxLeasesPerEntry, maxKeysPerEntry,
		func(id int64, budget int) (n int) {
			v.Attached(id, func(string) bool { n++; return n <= budget })
			return n
		})
	_, next, hasLeases := l.clock.expiries.First()
	w.HasBacklog = hasLeases && now.After(next)

	if l.checkpointing { // one at a time, so that checkpoints cannot be reordered
		return w
	}

	for len(l.waiting) > 0 && len(w.Checkpoints) < maxLeasesPerEntry {
		w.waiting = append(w.waiting, l.waiting[0])
		w.Checkpoints = append(w.Checkpoints, l.waiting[0].resets...)
		l.waiting = l.waiting[1:]
	}

	if len(w.waiting) == 0 {
		w.Checkpoints = l.clock.DueCheckpoints(now, maxLeasesPerEntry)
	}

	l.checkpointing = len(w.Checkpoints) > 0
	return w
}

// CheckpointDone records that w's checkpoint was applied or never will be, and answers the batches that waited for it.
func (l *Leader) CheckpointDone(term uint64, now time.Time, w Work) {
	l.mu.Lock()
	l.checkpointing = false
	if l.clock != nil {
		l.clock.CheckpointDone(w.Checkpoints)
	}
	l.mu.Unlock()
	for _, q := range w.waiting {
		l.Respond(term, now, q)
	}
}
