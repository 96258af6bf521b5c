package raftstore

import (
	"context"
	"errors"
	"time"

	"github.com/clusterparts/clusterparts/internal/chans"
	"github.com/clusterparts/clusterparts/raftstore/internal/lease"
	"github.com/clusterparts/clusterparts/raftstore/internal/mvcc"
	"github.com/clusterparts/clusterparts/raftstore/internal/proposals"
	"github.com/clusterparts/clusterparts/raftstore/internal/rpc"
)

// leaseManager renews the leases that this node holds, routes lease requests to the leader, and on the leader expires
// the leases of the whole cluster.
type leaseManager struct {
	node  *raftNode
	life  *lifecycle
	queue *proposals.Queue

	renewer   *leaseRenewer
	router    lease.Router
	detours   leaseDetours
	stall     *stallDetector
	expiryDue wakeup // for runExpiryLoop

	guestsGranting chans.Locks // the owners for which grantToGuest runs
}

func newLeaseManager(n *raftNode, queue *proposals.Queue, reads *readIndexer) *leaseManager {
	m := &leaseManager{node: n, life: n.life, queue: queue, expiryDue: newWakeup()}
	m.stall = &stallDetector{node: n, keptUpAt: time.Now()}
	m.router = lease.Router{
		Leader:  lease.NewLeader(func() *mvcc.View { return n.fsm.View() }, n.cfg.HeartbeatTimeout/2),
		Leading: m.leadingTerm,
		Confirm: reads.confirmLeadership,
		Kick:    m.expiryDue.wakeLoop,
		Send:    m.sendWithDetours,
	}

	m.renewer = newLeaseRenewer(n.life, n.cfg.HeartbeatTimeout, m.router.SendBatch)
	return m
}

// runExpiryLoop expires and checkpoints the cluster's leases while this node leads. With many leases that takes a
// while, so it does not share a goroutine with the renewals.
func (m *leaseManager) runExpiryLoop() {
	period := m.node.cfg.HeartbeatTimeout / 4
	tick := time.NewTimer(m.life.cadence.UntilTick(period))
	defer tick.Stop()

	for {
		select {
		case <-tick.C:
			tick.Reset(m.life.cadence.UntilTick(period))
		case <-m.expiryDue:
		case <-m.life.stopping:
			return
		}
		m.proposeExpiriesAndCheckpoints()
	}
}

func (m *leaseManager) proposeExpiriesAndCheckpoints() {
	term := m.leadingTerm()
	w := m.router.Leader.Tick(term, time.Now())
	if len(w.Expired) > 0 {
		m.proposeExpiries(term, w)
	}
	if len(w.Checkpoints) == 0 {
		return
	}

	c := proposals.NewCall(mvcc.EncodeCheckpoint(term, w.Checkpoints))
	checkpointDone := func() {
		m.router.Leader.CheckpointDone(m.leadingTerm(), time.Now(), w)
		m.expiryDue.wakeLoop() // for the next checkpoint
	}

	if m.queue.Add(c) != nil || !m.life.goUnlessStopping(func() { <-c.Done(); checkpointDone() }) {
		checkpointDone()
	}
}

// proposeExpiries lets a backlog continue as soon as this entry is applied, since a dead holder's lock may be at its
// end. Other writes get their turn between two entries.
func (m *leaseManager) proposeExpiries(term uint64, w lease.Work) {
	c := proposals.NewCall(mvcc.EncodeExpire(term, w.Expired))
	if err := m.queue.Add(c); err != nil || !w.HasBacklog {
		return
	}

	m.life.goUnlessStopping(func() {
		<-c.Done()
		m.expiryDue.wakeLoop()
	})
}

// leadingTerm returns the term in which this node leads and has applied its first entry, or 0.
func (m *leaseManager) leadingTerm() uint64 {
	if term, ok := m.node.ReadyTerm(); ok && !m.life.isStopping() {
		return term
	}
	return 0
}

// requestFromLeader renews or looks up one lease, and retries until a leader answers.
func (m *leaseManager) requestFromLeader(ctx context.Context, req lease.Request) (LeaseInfo, error) {
	for {
		if err := ctx.Err(); err != nil {
			return LeaseInfo{}, wrapErrors(ErrNoLeader, err)
		}

		c := m.router.Call(req)
		select {
		case <-c.Done():
		case <-ctx.Done():
			return LeaseInfo{}, wrapErrors(ErrNoLeader, ctx.Err())
		case <-m.life.stopping:
			return LeaseInfo{}, m.life.stopReason()
		}

		switch a, err := c.Result(); {
		case err == nil && a.TTL == 0:
			return LeaseInfo{}, ErrNoLease
		case errors.Is(err, ErrDenied):
			return LeaseInfo{}, err
		case err == nil:
			return LeaseInfo{LeaseID(req.ID), a.TTL, a.Left}, nil
		}

		if err := m.life.sleepUnlessStopped(ctx, m.node.cfg.HeartbeatTimeout/20); err != nil && m.life.isStopping() {
			return LeaseInfo{}, err
		}
	}
}

// sendToRemoteLeader sends a batch of lease requests. It returns false if this node is the leader.
func (m *leaseManager) sendToRemoteLeader(body []byte, answer func([]byte, error)) bool {
	lead := m.node.leadership.Load()
	switch {
	case lead.self:
		return false
	case lead.leader == "" || m.stall.isStalled.Load():
		answer(nil, ErrNoLeader)
	default:
		m.node.rpc.ClientFor(lead.leader).Call(rpc.KindLeases, body, answer)
	}

	return true
}

// handleLeaseRequests answers a follower's batch. A node without full write access may renew only its own leases.
func (m *leaseManager) handleLeaseRequests(c rpc.Request, reply rpc.ReplyFunc) {
	name := c.From.Name()
	v, unrestricted := m.node.fsm.View(), m.node.acl.CanWriteAll(name)
	permitted := func(req lease.Request) bool {
		l, ok := v.Lease(req.ID)
		return unrestricted || req.ReadOnly || !ok || l.Owner == name
	}

	m.router.Handle(c.Body, permitted, func(b []byte, err error) {
		switch {
		case errors.Is(err, lease.ErrDenied):
			m.node.denials.recordDenied(m.node.log, 1, []string{name}, err)
			reply(rpc.Denied, nil)
		case err != nil:
			reply(rpc.NotLeader, nil)
		default:
			reply(rpc.OK, b)
		}
	})
}
