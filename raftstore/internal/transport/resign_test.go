package transport

import (
	"errors"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"github.com/clusterparts/clusterparts/raftstore/internal/datadir"
)

var errDialed = errors.New("dialed")

// unreachablePools fails each request with errDialed.
func unreachablePools() connPools {
	return connPools{
		logger: hclog.NewNullLogger(), dial: func(datadir.NodeID) (net.Conn, error) { return nil, errDialed },
	}
}

// A leader that has resigned may have the longest log, and would win again.
func TestResignedNodeSkipsAnElection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tr := &Transport{conns: unreachablePools(), cfg: Config{RPCTimeout: time.Second}}
		campaign := func() error {
			return tr.RequestPreVote("b", "b", &raft.RequestPreVoteRequest{}, &raft.RequestPreVoteResponse{})
		}

		tr.Resign(1)
		time.Sleep(2 * time.Second)
		if err := campaign(); !errors.Is(err, errResigned) {
			t.Errorf("while the others elect a leader: %v", err)
		}

		time.Sleep(10 * time.Second)
		if err := campaign(); !errors.Is(err, errDialed) {
			t.Errorf("after the others have had their time: %v", err)
		}
	})
}
