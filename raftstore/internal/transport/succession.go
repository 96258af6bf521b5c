package transport

import (
	"time"

	"github.com/hashicorp/raft"

	"github.com/clusterparts/clusterparts/raftstore/internal/datadir"
)

// receiveTimeoutNow lets this node campaign as the leader's successor, once it has connections to a quorum.
//
// The leader falls silent as soon as it sees the new term. A connection takes three round trips, and in that time the
// voters near the old leader would elect one of themselves.
func (t *Transport) receiveTimeoutNow(call raft.RPC) {
	voters := t.cfg.Node.Voters()
	var distant []datadir.NodeID
	for _, id := range voters {
		if id != t.cfg.Self && t.cfg.RPC.SlowRoundTrip(id) > 0 {
			distant = append(distant, id)
		}
	}

	needed := len(voters)/2 + 1 - (len(voters) - len(distant))
	if needed <= 0 || len(distant) == 0 {
		t.cfg.Node.PrepareSuccession()
		t.passToRaft(call)
		return
	}

	// With the response the leader begins to wait for the election, and accepts no writes meanwhile.
	term := t.raft.Load().CurrentTerm()
	call.Respond(&raft.TimeoutNowResponse{}, nil)
	t.cfg.Go(func() {
		t.connectTo(distant, needed)
		if t.raft.Load().CurrentTerm() == term { // otherwise the transfer is out of date
			t.cfg.Node.PrepareSuccession()
			t.Campaign()
		}
	})
}

// connectTo leaves a connection to each of some nodes in the pool. It returns once needed of them have responded, or
// had the time to.
func (t *Transport) connectTo(ids []datadir.NodeID, needed int) {
	me := []byte(t.cfg.Self)
	header := raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: me, Addr: me}

	connected := make(chan struct{}, len(ids))
	for _, id := range ids {
		t.cfg.Go(func() {
			q := &raft.AppendEntriesRequest{RPCHeader: header} // of term 0, so it has no effect
			var r raft.AppendEntriesResponse
			to := raft.ServerID(id)
			pool := t.conns.forRequests(to)
			if retryOnNewConn(pool, func() error { return pool.AppendEntries(to, "", q, &r) }) == nil {
				connected <- struct{}{}
			}
		})
	}

	timeout := time.NewTimer((LossRoundTrips + 1) * t.cfg.RPC.SlowRoundTrip(ids...))
	defer timeout.Stop()

	for range needed {
		select {
		case <-connected:
		case <-timeout.C:
			return
		case <-t.cfg.Stop:
			return
		}
	}
}
