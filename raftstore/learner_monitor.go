package raftstore

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/clusterparts/clusterparts/raftstore/internal/datadir"
	"github.com/clusterparts/clusterparts/raftstore/internal/proof"
)

// learnerMonitor hands leadership to a voter that serves more learners and no fewer voters, since a learner renews its
// leases only at the leader. A learner is here any member without a vote, so also a standby. It probes nothing until a
// learner has trouble.
type learnerMonitor struct {
	node   *raftNode
	prober *prober
	writes *proposer

	// isProbing is set while considerHandover runs, which then owns the other fields. It has a goroutine of its own,
	// because a dead learner must not delay the rounds among the voters.
	isProbing atomic.Bool

	under    leadership
	since    time.Time // when under began
	health   map[datadir.NodeID]learnerHealth
	suspects []datadir.NodeID // as of the last probes
	probedAt time.Time
	pause    time.Duration // from then until the same suspects are probed again

	// The voters that got leadership from this node, and when. One that has not kept it is not soon tried again.
	tried map[datadir.NodeID]time.Time
}

// learnerHealth is what Raft's requests show of a learner.
type learnerHealth struct {
	failures uint64
	failedAt time.Time
}

// checkLinks starts the probes if they are due. It does not block, and only runMonitorLoop calls it.
func (m *learnerMonitor) checkLinks(l leadership) {
	if m.isProbing.Load() {
		return
	}

	timeout := m.node.rpcTimeout()
	if l != m.under {
		m.under, m.since, m.health, m.suspects = l, time.Now(), nil, nil
	}

	if !l.self {
		if l.leader != "" && time.Since(m.since) > handoverPause*timeout {
			m.tried = nil // the handover has helped, so this node must give way again if it is elected
		}
		return
	}

	suspects := m.findSuspects()
	if time.Since(m.since) < timeout { // the learners have yet to call a new leader
		return
	}

	isNew := func(id datadir.NodeID) bool { return !slices.Contains(m.suspects, id) }
	if slices.ContainsFunc(suspects, isNew) {
		m.pause = 0
	}

	m.suspects = suspects
	if len(suspects) == 0 || time.Since(m.probedAt) < m.pause {
		return
	}

	// The pause grows, so that a dead learner costs no more than the voters' own probes do.
	m.probedAt, m.pause = time.Now(), min(max(2*m.pause, timeout), dialInterval*timeout)
	m.isProbing.Store(true)
	m.node.life.goUnlessStopping(func() {
		defer m.isProbing.Store(false)
		m.considerHandover(m.node.life.ctx)
	})
}

func (m *learnerMonitor) listLearners() []datadir.NodeID {
	voters := m.node.Voters()
	return slices.DeleteFunc(m.node.Members(), func(id datadir.NodeID) bool { return slices.Contains(voters, id) })
}

// findSuspects returns the learners that have stopped calling, or to which Raft's requests have lately failed.
func (m *learnerMonitor) findSuspects() (suspects []datadir.NodeID) {
	n := m.node
	health := map[datadir.NodeID]learnerHealth{}
	for _, id := range m.listLearners() {
		h, isKnown := m.health[id]
		failures := n.rpc.TrafficWith(id).Failures.Load()
		if isKnown && failures != h.failures {
			h.failedAt = time.Now()
		}

		h.failures = failures
		health[id] = h
		if n.isOverdue(id) || time.Since(h.failedAt) < roundInterval*n.rpcTimeout() {
			suspects = append(suspects, id)
		}
	}

	m.health = health
	return suspects
}

// considerHandover needs two rounds that agree, since one lost packet is no fault. The first covers only the suspects,
// which is all that a dead learner costs. The second shows whom the successor would fail to serve.
func (m *learnerMonitor) considerHandover(ctx context.Context) {
	n := m.node
	voters := n.Voters()
	candidates := slices.DeleteFunc(slices.Clone(voters), m.isUnfitToLead)
	if len(candidates) == 0 {
		return
	}

	candidates = m.probeLearners(ctx, voters, m.suspects).Outdoing(n.id, candidates)
	if len(candidates) == 0 {
		return
	}

	var amongVoters probeRound
	var probes sync.WaitGroup
	probes.Go(func() { amongVoters = m.prober.runRoundAtDepth(ctx, voters, proof.Links) })
	candidates = m.probeLearners(ctx, voters, m.listLearners()).Outdoing(n.id, candidates)
	probes.Wait()

	// The voters go first, and a successor that serves fewer of them would hand leadership back.
	leastReach := max(amongVoters.Reach(n.id), len(voters)/2+1)
	best := slices.IndexFunc(candidates, func(id datadir.NodeID) bool { return amongVoters.Reach(id) >= leastReach })
	if best >= 0 && *n.leadership.Load() == m.under {
		m.handOver(candidates[best])
	}
}

// isUnfitToLead reports whether a voter is no successor, or one that would pass leadership on.
func (m *learnerMonitor) isUnfitToLead(id datadir.NodeID) bool {
	n := m.node
	status := n.peerTable.StatusOf(id)
	wasTried := time.Since(m.tried[id]) < guessPause*n.rpcTimeout()
	return id == n.id || wasTried || status.Degraded || status.YieldsVote || status.Learner
}

func (m *learnerMonitor) handOver(to datadir.NodeID) {
	n := m.node
	n.log.Warn("handing leadership over, because this node cannot serve all members without a vote",
		"to", string(to), "unreachable", m.suspects)

	if err := m.writes.transferLeadership(to); err != nil {
		m.pause = max(m.pause, handoverPause*n.rpcTimeout()) // a transfer holds up writes
		return
	}

	if m.tried == nil {
		m.tried = map[datadir.NodeID]time.Time{}
	}
	m.tried[to] = time.Now()
}

// probeLearners makes the voters dial some learners, and those dial the voters. Learners need no links among them.
func (m *learnerMonitor) probeLearners(ctx context.Context, voters, learners []datadir.NodeID) proof.Served {
	patience := m.node.probeTimeout(slices.Concat(voters, learners))

	var mu sync.Mutex
	var calls sync.WaitGroup
	reports := map[datadir.NodeID]proof.Report{}
	ask := func(id datadir.NodeID, targets []datadir.NodeID) {
		var findings []proof.Finding
		for some := range slices.Chunk(targets, proof.MaxNodes) {
			q := proof.Request{Nodes: some, Patience: patience, Depth: proof.Links}
			report, err := m.prober.fetchReport(ctx, id, q)
			if err != nil {
				return
			}
			findings = append(findings, report.Findings...)
		}

		mu.Lock()
		defer mu.Unlock()
		reports[id] = proof.Report{Findings: findings}
	}

	for _, id := range voters {
		calls.Go(func() { ask(id, learners) })
	}
	for _, id := range learners {
		calls.Go(func() { ask(id, voters) })
	}

	calls.Wait()
	return proof.FindServed(voters, learners, reports)
}
