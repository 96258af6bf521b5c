package raftstore

import (
	"slices"
	"sync/atomic"
	"time"

	"github.com/clusterparts/clusterparts/raftstore/internal/datadir"
	"github.com/clusterparts/clusterparts/raftstore/internal/rpc"
)

// fastFailover starts an election without waiting for the heartbeat timeout when the leader's process has exited. The
// sign is that the leader's connections break and its port refuses new ones. One follower could be misled by a
// middlebox, so it asks the other voters to probe too, and campaigns only if a majority finds the port closed. The
// others then vote even though they had a leader. Candidates take turns in the order of their IDs.
//
// Elections are safe at any time, so this affects only speed. A paused or partitioned leader still takes the timeout.
type fastFailover struct {
	node    *raftNode
	life    *lifecycle
	stagger time.Duration // between the turns of two candidates
	probing atomic.Bool   // campaignIfLeaderExited is running
}

func newFastFailover(n *raftNode) *fastFailover {
	return &fastFailover{node: n, life: n.life, stagger: n.cfg.HeartbeatTimeout / 10}
}

// onRaftConnClosed is called when an inbound Raft connection has ended.
func (f *fastFailover) onRaftConnClosed(from datadir.NodeID) {
	if leader, isSelf := f.node.Leader(); isSelf || leader != from || !f.probing.CompareAndSwap(false, true) {
		return
	}
	f.life.goUnlessStopping(func() {
		defer f.probing.Store(false)
		f.campaignIfLeaderExited(from)
	})
}

func (f *fastFailover) campaignIfLeaderExited(leader datadir.NodeID) {
	voters := f.node.Voters()
	rank := slices.Index(voters, f.node.id)
	if rank < 0 || !f.awaitClosedPort(leader) || !f.majorityFindsPortClosed(leader, voters) {
		return
	}
	if slices.Contains(voters[:rank], leader) {
		rank--
	}

	if f.life.sleepUnlessStopped(f.life.ctx, time.Duration(rank)*f.stagger) != nil {
		return
	}

	if now, isSelf := f.node.Leader(); isSelf || now != "" && now != leader {
		return
	}

	f.node.log.Info("the leader's port is closed; starting an election", "leader", string(leader))
	f.node.Campaign()
}

// awaitClosedPort probes a few times, because an exiting process may close its listener after its connections.
func (f *fastFailover) awaitClosedPort(leader datadir.NodeID) bool {
	for range 4 {
		if f.node.rpc.IsPortClosed(leader) {
			return true
		}
		if f.life.sleepUnlessStopped(f.life.ctx, f.stagger/4) != nil {
			return false
		}
	}
	return false
}

// majorityFindsPortClosed asks the other voters to probe the leader. This node counts as one confirmation.
func (f *fastFailover) majorityFindsPortClosed(leader datadir.NodeID, voters []datadir.NodeID) bool {
	replies := make(chan bool, len(voters))
	pending := 0
	for _, id := range voters {
		if id != leader && id != f.node.id {
			pending++
			f.node.rpc.ClientFor(id).Call(rpc.KindProbeLeader, []byte(leader), func(_ []byte, err error) {
				replies <- err == nil
			})
		}
	}

	confirmed := 1
	timeout := time.NewTimer(4 * f.stagger)
	defer timeout.Stop()

	for ; confirmed <= len(voters)/2 && pending > 0; pending-- {
		select {
		case closed := <-replies:
			if closed {
				confirmed++
			}
		case <-timeout.C:
			return false
		case <-f.life.stopping:
			return false
		}
	}

	return confirmed > len(voters)/2
}

// handleProbeLeader probes the leader for another follower.
func (f *fastFailover) handleProbeLeader(body []byte, reply rpc.ReplyFunc) {
	id := datadir.NodeID(body)
	if leader, _ := f.node.Leader(); leader != id && leader != "" {
		reply(rpc.Refused, []byte("follows another leader"))
		return
	}

	f.life.goUnlessStopping(func() {
		if f.node.rpc.IsPortClosed(id) {
			reply(rpc.OK, nil)
		} else {
			reply(rpc.Refused, []byte("the port is not closed"))
		}
	})
}
