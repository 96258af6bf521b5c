package transport

import (
	"errors"
	"io"
	"testing"
	"time"

	"github.com/hashicorp/raft"
)

// RequestVote waits for an earlier heartbeat, which could set the term back.
func TestVoteAfterHeartbeats(t *testing.T) {
	network, err := raft.NewTCPTransport("127.0.0.1:0", nil, 1, time.Second, io.Discard)
	if err != nil {
		t.Fatal(err)
	}

	tr := &Transport{NetworkTransport: network, conns: unreachablePools()}
	cfg, store := raft.DefaultConfig(), raft.NewInmemStore()
	cfg.LocalID, cfg.LogOutput = "a", io.Discard

	// It is in no cluster, and follows in term 0.
	r, err := raft.NewRaft(cfg, nil, store, store, raft.NewInmemSnapshotStore(), tr)
	if err != nil {
		t.Fatal(err)
	}

	defer func() {
		if err := errors.Join(r.Shutdown().Error(), network.Close()); err != nil {
			t.Error(err)
		}
	}()

	tr.Attach(r)

	answering, answer := make(chan bool), make(chan bool)
	go tr.handleHeartbeat(raft.RPC{Command: &raft.AppendEntriesRequest{}}, func(raft.RPC) {
		answering <- true
		<-answer
	})

	<-answering
	asked := make(chan error, 1)
	go func() {
		asked <- tr.RequestVote("b", network.LocalAddr(), &raft.RequestVoteRequest{Term: 1},
			&raft.RequestVoteResponse{})
	}()

	select {
	case err := <-asked:
		t.Errorf("asked meanwhile: %v", err)
	case <-time.After(50 * time.Millisecond):
	}

	close(answer)
	if err := <-asked; !errors.Is(err, errTermRegressed) {
		t.Errorf("asked in a term that is over: %v", err)
	}
}
