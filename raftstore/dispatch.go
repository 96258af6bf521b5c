package raftstore

import (
	"fmt"

	"github.com/clusterparts/clusterparts/raftstore/internal/codec"
	"github.com/clusterparts/clusterparts/raftstore/internal/rpc"
)

// dispatchRequest passes a peer's request to the part that handles it. It runs on the connection's goroutine.
func (s *Store) dispatchRequest(c rpc.Request, reply rpc.ReplyFunc) {
	switch c.Kind {
	case rpc.KindTerm, rpc.KindReadIndex, rpc.KindForward, rpc.KindAnnounce, rpc.KindLeases, rpc.KindQuorum,
		rpc.KindQuorumClock, rpc.KindStopReport:
		// These are open to restricted nodes.
	default:
		if !s.node.acl.CanWriteAll(c.From.Name()) {
			reply(rpc.Denied, nil)
			return
		}
	}

	switch c.Kind {
	case rpc.KindTerm:
		reply(rpc.OK, codec.AppendUint64(nil, s.node.raft.CurrentTerm()))
	case rpc.KindReadIndex:
		s.reads.handleReadIndex(c.From, reply)
	case rpc.KindForward:
		s.writes.handleForwardedGroup(c, reply)
	case rpc.KindAnnounce:
		s.peers.bootstrapper.HandleAnnounce(c.From, c.Body, reply)
	case rpc.KindAccept:
		s.peers.bootstrapper.HandleAccept(c.Body, reply)
	case rpc.KindProposal:
		s.peers.bootstrapper.HandleProposal(c.Body, reply)
	case rpc.KindCommit:
		s.peers.bootstrapper.HandleCommit(c.Body, reply)
	case rpc.KindProbeLeader:
		s.failover.handleProbeLeader(c.Body, reply)
	case rpc.KindForget:
		s.peers.handleForget(c.Body, reply)
	case rpc.KindCheckForget, rpc.KindQuorum:
		s.peers.handleQuestion(c, reply)
	case rpc.KindMayStop:
		reply(rpc.OK, codec.AppendBool(nil, s.peers.mayStop(c.From)))
	case rpc.KindStopReport:
		s.handleStopReport(reply)
	case rpc.KindProbe:
		s.peers.prober.handleProbeRequest(c.Body, reply)
	case rpc.KindPadding:
		reply(rpc.OK, nil)
	case rpc.KindLeases:
		s.leases.handleLeaseRequests(c, reply)
	case rpc.KindLeaseDetour:
		s.leases.handleDetour(c, reply)
	case rpc.KindClock:
		s.expirer.clock.handleClock(reply)
	case rpc.KindQuorumClock:
		s.expirer.clock.handleQuorumClock(reply)
	case rpc.KindRolledBack:
		s.node.handleRolledBack(c.Body, reply)
	case rpc.KindNameConflict:
		s.peers.names.handleNameConflict(c.Body, reply)
	case rpc.KindHashReport:
		s.checker.HandleReport(c.From, c.Body)
		reply(rpc.OK, nil)
	default:
		reply(rpc.Refused, fmt.Appendf(nil, "unknown call %d", c.Kind))
	}
}
