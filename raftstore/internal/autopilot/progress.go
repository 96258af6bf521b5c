package autopilot

import (
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts/raftstore/internal/datadir"
	"github.com/clusterparts/clusterparts/raftstore/internal/proof"
)

// Progress tells the servers that only need time from those for which waiting does not help. It is safe for concurrent
// use.
type Progress struct {
	Timing

	mu      sync.Mutex
	pending map[datadir.NodeID]checkpoint
}

// checkpoint is the state of a pending server when it was last judged.
type checkpoint struct {
	at        time.Time
	lag       uint64 // in log entries; 0 if the server counted as caught up
	isStalled bool

	pendingAt time.Time // when the server was last seen pending
}

// MarkStalled adds proof.Stalled to a leader's assessment of v, for each server that has long been joining, lagging or
// unproven without getting closer. Call it periodically.
func (p *Progress) MarkStalled(q *Quorum, v View) {
	p.mu.Lock()
	defer p.mu.Unlock()

	// A server that restarts or fails its probes again and again is not pending in between, and must not start afresh.
	maps.DeleteFunc(p.pending, func(_ datadir.NodeID, c checkpoint) bool {
		return v.Now.Sub(c.pendingAt) > p.Stabilization
	})
	if p.pending == nil {
		p.pending = map[datadir.NodeID]checkpoint{}
	}

	for _, seat := range q.Seats {
		if q.isPending(seat) && p.judge(seat.ID, v) {
			q.Findings = proof.Sort(append(q.Findings, proof.Finding{Cause: proof.Stalled, Node: seat.ID}))
		}
	}
}

func (q *Quorum) isPending(seat Seat) bool {
	return seat.Standing == Joining || slices.ContainsFunc(q.Findings, func(f proof.Finding) bool {
		return f.Node == seat.ID && (f.Cause == proof.Lagging || f.Cause == proof.Unproven)
	})
}

// judge reports whether a pending server is stalled. p.mu is held.
func (p *Progress) judge(id datadir.NodeID, v View) bool {
	var lag uint64
	if status := v.LastStatuses[id]; status.CaughtUpSince.IsZero() {
		lag = v.Self.Applied - min(status.Applied, v.Self.Applied)
	}

	// A learner that has caught up needs one Stabilization more, and then the probes.
	last, isKnown := p.pending[id]
	if !isKnown || v.Now.Sub(last.at) >= 2*p.Stabilization {
		last = checkpoint{at: v.Now, lag: lag, isStalled: isKnown && lag >= last.lag}
	}

	last.pendingAt = v.Now
	p.pending[id] = last
	return last.isStalled
}
