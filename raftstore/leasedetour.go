package raftstore

import (
	"bytes"
	"slices"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts/raftstore/internal/datadir"
	"github.com/clusterparts/clusterparts/raftstore/internal/rpc"
)

// detourLimit is for how many RPC timeouts renewals may take a detour. With the shortest TTL added, that outlasts a
// handover of leadership. It must end, since a node that no leader serves can do no work under its locks.
const detourLimit = 3

// leaseDetours decides when lease requests go to the leader through another voter, since a broken link takes longer
// to find than the shortest lease lasts. A detour is as safe as a slow link: the holder counts from its request. The
// zero value is ready, and it is safe for concurrent use.
type leaseDetours struct {
	mu              sync.Mutex
	leader          datadir.NodeID // the last one that was asked directly
	unansweredSince time.Time      // zero if it has answered since
	turn            int            // picks the next voter
}

func (d *leaseDetours) noteRequest(leader datadir.NodeID) {
	d.mu.Lock()
	defer d.mu.Unlock()

	if leader != "" {
		d.leader = leader
	}
	if d.unansweredSince.IsZero() {
		d.unansweredSince = time.Now()
	}
}

func (d *leaseDetours) noteAnswer() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.unansweredSince = time.Time{}
}

// pickVoter returns "" unless a detour is due. A leader that still answers announcements is only busy, and a detour
// would add to its load.
func (d *leaseDetours) pickVoter(n *raftNode) datadir.NodeID {
	if leader, _ := n.Leader(); leader != "" && !n.isOverdue(leader) {
		return ""
	}

	d.mu.Lock()
	defer d.mu.Unlock()

	if time.Since(d.unansweredSince) > detourLimit*n.rpcTimeout()+n.linkSlack(d.leader) {
		return ""
	}

	others := slices.DeleteFunc(n.Voters(), func(id datadir.NodeID) bool { return id == n.id || id == d.leader })
	if len(others) == 0 {
		return ""
	}

	d.turn++
	return others[d.turn%len(others)]
}

// leaseAnswer is the result of one attempt to send a batch.
type leaseAnswer struct {
	body []byte
	err  error
}

// sendWithDetours is sendToRemoteLeader, but also asks through a voter if the leader is silent.
func (m *leaseManager) sendWithDetours(body []byte, answer func([]byte, error)) bool {
	leader, _ := m.node.Leader()
	m.detours.noteRequest(leader)

	direct := make(chan leaseAnswer, 1)
	isSent := m.sendToRemoteLeader(body, func(b []byte, err error) {
		if err == nil {
			m.detours.noteAnswer()
		}
		direct <- leaseAnswer{bytes.Clone(b), err}
	})
	if !isSent {
		m.detours.noteAnswer()
		return false
	}

	if !m.life.goUnlessStopping(func() { answer(m.awaitAnswer(body, direct)) }) {
		answer(nil, errClosed)
	}
	return true
}

// awaitAnswer returns the first success, or else the error of the direct request. It has at most one detour under way.
func (m *leaseManager) awaitAnswer(body []byte, direct <-chan leaseAnswer) ([]byte, error) {
	leader, _ := m.node.Leader()
	patience := m.node.cfg.HeartbeatTimeout/2 + m.node.linkSlack(leader)
	tick := time.NewTicker(patience)
	defer tick.Stop()

	var detour <-chan leaseAnswer
	for {
		select {
		case got := <-direct:
			if got.err == nil {
				return got.body, nil
			}
			if detour == nil {
				detour = m.sendDetour(body)
			}
			if detour == nil {
				return nil, got.err
			}

			tick.Reset(patience)
			select {
			case other := <-detour:
				if other.err == nil {
					return other.body, nil
				}
			case <-tick.C:
			case <-m.life.stopping:
			}
			return nil, got.err
		case got := <-detour:
			if got.err == nil {
				return got.body, nil
			}
			detour = nil // the next voter has its turn, since one of v0.8.0 rejects the call
		case <-tick.C:
			if detour == nil {
				detour = m.sendDetour(body)
			}
		case <-m.life.stopping:
			return nil, errClosed
		}
	}
}

// sendDetour returns nil if no detour is due.
func (m *leaseManager) sendDetour(body []byte) <-chan leaseAnswer {
	via := m.detours.pickVoter(m.node)
	if via == "" || m.stall.isStalled.Load() {
		return nil
	}

	answers := make(chan leaseAnswer, 1)
	m.node.rpc.ClientFor(via).Call(rpc.KindLeaseDetour, body, func(b []byte, err error) {
		answers <- leaseAnswer{bytes.Clone(b), err}
	})
	return answers
}

// handleDetour passes another node's batch on to the leader, and never by a further detour. The leader takes it for
// this node's own, so restricted nodes may not ask for that.
func (m *leaseManager) handleDetour(c rpc.Request, reply rpc.ReplyFunc) {
	isSent := m.sendToRemoteLeader(bytes.Clone(c.Body), func(answer []byte, err error) {
		if err != nil {
			reply(rpc.NotLeader, nil)
			return
		}
		reply(rpc.OK, answer)
	})

	if !isSent {
		m.handleLeaseRequests(c, reply)
	}
}
