package raftstore

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"github.com/clusterparts/clusterparts/raftstore/internal/admission"
)

var errReplicaLags = errors.New("this replica is behind the leader")

// lagGuard holds back the writes whose results this replica would apply only after their deadlines. The gate cannot do
// that: it limits this node's own writes, while a follower that is slower than the quorum lags by those of all nodes.
//
// The lag is the time from learning the leader's commit index to having applied it. A write takes at least that long.
// It is measured only while the replica seems to be behind, so an idle node sends nothing.
type lagGuard struct {
	node  *raftNode
	reads *readIndexer

	isMeasuring atomic.Bool
	current     atomic.Pointer[lagMeasurement] // nil while the replica is not known to be behind
	shed        atomic.Uint64
}

// lagMeasurement is the wait for one commit index. It never changes.
type lagMeasurement struct {
	began    time.Time
	previous time.Duration // the result of the measurement before it
	replaced chan struct{} // closed once it is no longer the current one
}

// lag returns the best estimate. A growing lag shows before the measurement has ended.
func (m *lagMeasurement) lag() time.Duration { return max(m.previous, time.Since(m.began)) }

// checkReplica begins to measure at a sign of lag: the leader has sent a full request, so it probably has more, or one
// of this node's writes is overdue. Call it once in each period.
func (g *lagGuard) checkReplica(period time.Duration) {
	n := g.node
	hadFullRequest := n.transport.TakeLongestAppend() >= maxAppendEntries
	if leader, isSelf := n.Leader(); leader == "" || isSelf {
		return
	}

	// A silent leader makes no write overdue: a round that waits for it would hold up the reads after the election.
	hasOverdueWrite := n.fsm.Out.HasGroupSentBefore(n.raft.LastContact().Add(-period))
	if (hadFullRequest || hasOverdueWrite) && !g.isMeasuring.Swap(true) {
		n.life.goUnlessStopping(func() { g.measureLag(period) })
	}
}

// measureLag makes one measurement after the other, until the lag is below enough or the leader does not respond.
func (g *lagGuard) measureLag(enough time.Duration) {
	defer g.isMeasuring.Store(false)
	defer g.publish(nil)

	life := g.node.life
	for lag := time.Duration(0); ; {
		index, ok := g.reads.awaitRound(life.ctx)
		if !ok {
			return
		}

		m := &lagMeasurement{began: time.Now(), previous: lag, replaced: make(chan struct{})}
		g.publish(m)
		_, err := g.node.fsm.WaitApplied(life.ctx, life.stopping, index)
		lag = time.Since(m.began)
		if err != nil || lag < enough {
			return
		}
	}
}

func (g *lagGuard) publish(m *lagMeasurement) {
	if old := g.current.Swap(m); old != nil {
		close(old.replaced)
	}
}

// awaitReplica returns nil once the lag is shorter than the time that a write has left. Like the gate, it sheds the
// write after half of its time, so that a retry does not spin, and only while a quorum works.
func (g *lagGuard) awaitReplica(ctx context.Context) error {
	m := g.current.Load()
	if m == nil {
		return nil
	}
	deadline, hasDeadline := ctx.Deadline()
	if !hasDeadline || ctx.Err() != nil { // the gate reports the latter
		return nil
	}

	halftime := time.After(time.Until(deadline) / 2)
	for hasQuorum := false; m != nil && m.lag() >= time.Until(deadline); m = g.current.Load() {
		if hasQuorum {
			g.shed.Add(1)
			return wrapErrors(notBegunError(ctx, admission.ErrShed), errReplicaLags)
		}

		select {
		case <-m.replaced:
		case <-halftime:
			_, hasQuorum = g.reads.awaitRound(ctx)
		case <-ctx.Done():
			return notBegunError(ctx, ctx.Err())
		}
	}

	return nil
}
