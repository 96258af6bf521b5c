package transport

import (
	"context"
	"errors"
	"io"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
)

var errDialed = errors.New("dialed")

// unreachableStream fails each request with errDialed.
type unreachableStream struct{ singleStream }

func (unreachableStream) Dial(raft.ServerAddress, time.Duration) (net.Conn, error) {
	return nil, errDialed
}

// A leader that has resigned may have the longest log, and would win again.
func TestResignedNodeSkipsAnElection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, finish := context.WithCancel(t.Context())
		stream := unreachableStream{singleStream{closed: ctx.Done(), finish: finish}}
		network := raft.NewNetworkTransport(stream, 1, time.Second, io.Discard)
		defer network.Close()

		tr := &Transport{NetworkTransport: network, cfg: Config{RPCTimeout: time.Second}}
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
