package raftstore

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts/raftstore/internal/datadir"
	"github.com/clusterparts/clusterparts/raftstore/internal/proof"
)

// These times are multiples of raftNode.rpcTimeout.
const (
	roundInterval = 5   // between the starts of two rounds while all is well
	dialInterval  = 30  // between two rounds that open connections, likewise
	maxProofAge   = 9   // roundInterval, a round that finds a fault, and the round that confirms it
	handoverDelay = 10  // while only new connections fail
	handoverPause = 10  // after a handover has failed
	guessPause    = 600 // before the same faults lead to the same guess again
)

// quorumMonitor keeps a recent proof of what the voters can do, and hands leadership to a voter that serves more of
// them. A voter without a leader keeps a proof too, to tell its operator why.
type quorumMonitor struct {
	node     *raftNode
	prober   *prober
	writes   *proposer
	learners *learnerMonitor
	wakeup   wakeup // for runMonitorLoop
	peerLoop wakeup // which passes the result on to all peers

	// Used only by runMonitorLoop.
	under         leadership
	boots         map[datadir.NodeID]uint64 // of the voters before the last round; 0 for one that was overdue
	nextRoundAt   time.Time
	dialedAt      time.Time // when the last round with new connections began; zero after a change of leadership
	failures      uint64    // of Raft's requests to the voters, before the last round
	isInDoubt     bool      // the last round found a new fault, and was held back
	advisedSince  time.Time // zero unless the last round advised a handover
	failedAt      time.Time
	guessedAt     time.Time
	guessedFaults []proof.Finding

	mu     sync.Mutex
	latest probeRound
}

// currentProof returns the zero proof if the latest is too old, or leadership has changed since.
func (m *quorumMonitor) currentProof() proof.Proof {
	m.mu.Lock()
	defer m.mu.Unlock()

	maxAge := maxProofAge * m.node.probeTimeout(m.node.Voters())
	if m.latest.under != *m.node.leadership.Load() || time.Since(m.latest.began) > maxAge {
		return proof.Proof{}
	}
	return m.latest.Proof
}

// publishRound makes a round among all voters the current proof, unless a later round is. A light round says
// nothing about the links, so it never hides what a deeper one has found meanwhile.
func (m *quorumMonitor) publishRound(round probeRound) {
	m.mu.Lock()
	defer m.mu.Unlock()

	if round.depth == proof.Light && !m.latest.IsFlawless() {
		return
	}

	if !round.began.Before(m.latest.began) || m.latest.depth == proof.Light {
		m.latest = round
		m.peerLoop.wakeLoop()
	}
}

func (m *quorumMonitor) runMonitorLoop() {
	n := m.node
	timer := time.NewTimer(n.rpcTimeout())
	defer timer.Stop()

	m.noteLeadership(leadership{})
	for {
		select {
		case <-timer.C:
		case <-m.wakeup:
		case <-n.life.stopping:
			return
		}

		if l := *n.leadership.Load(); l != m.under {
			m.noteLeadership(l)
		}

		m.learners.checkLinks(m.under)

		wait := n.rpcTimeout()
		if m.under.self {
			m.probeAsLeader()
			wait /= 8
		} else if m.under.leader == "" {
			m.probeWithoutLeader()
		} else if !m.guessedAt.IsZero() {
			m.checkGuess()
		}

		timer.Reset(n.life.cadence.UntilTick(wait))
	}
}

func (m *quorumMonitor) noteLeadership(l leadership) {
	m.under, m.boots, m.advisedSince, m.dialedAt = l, nil, time.Time{}, time.Time{}
	m.nextRoundAt = time.Now().Add(2 * m.node.rpcTimeout()) // an ordinary election needs no explanation
}

func (m *quorumMonitor) probeWithoutLeader() {
	n := m.node
	voters := n.Voters()
	if time.Now().Before(m.nextRoundAt) || !slices.Contains(voters, n.id) {
		return
	}

	m.nextRoundAt = time.Now().Add(roundInterval * n.rpcTimeout())
	m.publishRound(m.runPeriodicRound(n.life.ctx, voters, m.dialedAt.IsZero()))
}

// runPeriodicRound goes only as deep as there is reason to. While a fault lasts, the healthy disks still rest.
func (m *quorumMonitor) runPeriodicRound(ctx context.Context, voters []datadir.NodeID, needsFull bool) probeRound {
	n := m.node

	var failures uint64
	for _, id := range voters {
		failures += n.rpc.TrafficWith(id).Failures.Load()
	}

	isCalm := m.under.self && failures == m.failures && m.currentProof().IsFlawless()
	m.failures = failures

	depth := proof.Links
	switch {
	case needsFull || n.cfg.ProbeInterval <= roundInterval*n.rpcTimeout():
		depth = proof.Full
	case isCalm && time.Since(m.dialedAt) < min(dialInterval*n.rpcTimeout(), n.cfg.ProbeInterval):
		depth = proof.Light
	}

	if depth != proof.Light {
		m.dialedAt = time.Now()
	}
	return m.prober.runRoundAtDepth(ctx, voters, depth)
}

// probeAsLeader runs a round if one is due, or if a voter has come, gone, restarted, or stopped calling.
func (m *quorumMonitor) probeAsLeader() {
	n := m.node
	voters := n.Voters()
	boots := m.listBoots(voters)
	hasChanged := !maps.Equal(boots, m.boots)

	if soon := time.Now().Add(n.rpcTimeout()); soon.Before(m.nextRoundAt) && !m.currentProof().IsFlawless() {
		m.nextRoundAt = soon // so that a repair shows quickly
	}
	if !hasChanged && time.Now().Before(m.nextRoundAt) {
		return
	}

	// A round that waits for a removed voter would leave its successor unproven.
	ctx, abandon := context.WithCancel(n.life.ctx)
	defer abandon()

	n.life.goUnlessStopping(func() {
		defer abandon()
		n.pollUntil(ctx, func() bool { return !slices.Equal(n.Voters(), voters) })
	})

	round := m.runPeriodicRound(ctx, voters, hasChanged || m.isInDoubt || !m.advisedSince.IsZero())
	if ctx.Err() != nil || n.life.isStopping() || *n.leadership.Load() != m.under {
		return
	}
	m.boots, m.nextRoundAt = boots, round.began.Add(roundInterval*n.rpcTimeout())

	// One lost packet or slow sync is no fault. Unless there is another sign, a second round decides.
	m.isInDoubt = !m.isInDoubt && !hasChanged && round.IsWorseThan(m.currentProof())
	if m.isInDoubt {
		m.nextRoundAt = time.Now()
	} else {
		m.publishRound(round)
	}

	m.considerHandover(round)
}

func (m *quorumMonitor) listBoots(voters []datadir.NodeID) map[datadir.NodeID]uint64 {
	boots := map[datadir.NodeID]uint64{}
	for _, id := range voters {
		boots[id] = 0
		if !m.node.isOverdue(id) {
			boots[id] = m.node.peerTable.StatusOf(id).Boot
		}
	}
	return boots
}

// considerHandover acts the sooner, the more harm the faults do.
func (m *quorumMonitor) considerHandover(round probeRound) {
	n := m.node
	if round.IsFlawless() {
		m.guessedAt, m.failedAt = time.Time{}, time.Time{}
	}

	advice, isAdvised := round.AdviseHandover()
	if !isAdvised || m.mustHoldBack(round, advice) {
		m.advisedSince = time.Time{}
		return
	}

	isFirst := m.advisedSince.IsZero()
	if isFirst {
		m.advisedSince = time.Now()
	}

	cannotCall := func(id datadir.NodeID) bool { return round.HasReport(id) && n.isOverdue(id) }
	isServing := round.FailsOnlyToConnect() && n.raft.CommitIndex() >= round.lastIndex
	switch {
	case slices.ContainsFunc(n.Voters(), cannotCall): // the leases of that voter are running out
		m.handOver(round, advice)
	case isServing && time.Since(m.advisedSince) < handoverDelay*n.rpcTimeout(): // it may be a burst of lost packets
	case isFirst:
		m.nextRoundAt = time.Now()
	default:
		m.handOver(round, advice)
	}
}

// checkGuess forgets a guess that has come true: the leader knows of this node's fault, and has none itself. So it will
// not hand leadership back. If an election or an operator does, this node must give way again at once, or a voter that
// it cannot serve would lose its leases.
func (m *quorumMonitor) checkGuess() {
	n, leader := m.node, m.under.leader
	findings := n.peerTable.QuorumFrom(leader, time.Now(), maxProofAge*n.rpcTimeout()).Findings

	isOwnLink := func(f proof.Finding) bool { return f.From != "" && f.Concerns(n.id) }
	isLeaders := func(f proof.Finding) bool { return f.Concerns(leader) }
	if slices.ContainsFunc(findings, isOwnLink) && !slices.ContainsFunc(findings, isLeaders) {
		m.guessedAt = time.Time{}
	}
}

// mustHoldBack keeps leadership from going to and fro, and failing transfers from holding up writes.
func (m *quorumMonitor) mustHoldBack(round probeRound, advice proof.Handover) bool {
	timeout := m.node.rpcTimeout()
	hasGuessed := slices.Equal(round.Faults(), m.guessedFaults) && time.Since(m.guessedAt) < guessPause*timeout
	hasFailed := time.Since(m.failedAt) < handoverPause*timeout
	return advice.IsGuess && hasGuessed || !advice.IsUrgent && hasFailed || m.writes.transferring.Load()
}

func (m *quorumMonitor) handOver(round probeRound, advice proof.Handover) {
	n := m.node
	n.log.Warn("handing leadership over, because this node cannot serve all voters",
		"to", string(advice.To), "problems", newQuorumProblems(round.Faults()))

	err := m.writes.transferLeadership(advice.To)
	switch {
	case err == nil:
	case advice.IsUrgent: // a transfer needs this node's disk, and a link that carries its entries
		n.transport.Resign(round.under.term)
	default:
		m.failedAt = time.Now()
		return
	}

	if advice.IsGuess {
		m.guessedAt, m.guessedFaults = time.Now(), round.Faults()
	}
}
