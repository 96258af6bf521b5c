package transport

import (
	"context"
	"io"
	"net"
	"testing"
	"time"

	"github.com/hashicorp/raft"
)

// followerStream dials one follower, whatever the address.
type followerStream struct {
	singleStream
	follower raft.ServerAddress
	conns    []net.Conn
}

func (s *followerStream) Dial(raft.ServerAddress, time.Duration) (net.Conn, error) {
	c, err := net.Dial("tcp", string(s.follower))
	s.conns = append(s.conns, c)
	return c, err
}

// Nothing else uses the connection of the pushes, so nothing else finds out that a follower has restarted.
func TestPushReplacesABrokenConnection(t *testing.T) {
	follower, err := raft.NewTCPTransport("127.0.0.1:0", nil, 1, time.Minute, io.Discard)
	if err != nil {
		t.Fatal(err)
	}
	defer follower.Close()

	// Raft takes a request with nothing but a term and a leader for a heartbeat.
	q := &raft.AppendEntriesRequest{RPCHeader: raft.RPCHeader{Addr: []byte("a")}, Term: 1}
	follower.SetHeartbeatHandler(func(call raft.RPC) { call.Respond(&raft.AppendEntriesResponse{Success: true}, nil) })

	ctx, finish := context.WithCancel(t.Context())
	stream := &followerStream{singleStream{closed: ctx.Done(), finish: finish}, follower.LocalAddr(), nil}
	tr := &Transport{NetworkTransport: raft.NewNetworkTransport(stream, 1, time.Minute, io.Discard)}
	defer tr.Close()

	for i := range 3 {
		if !tr.sendPush("b", q) {
			t.Fatalf("push %d is lost", i)
		}
		stream.conns[i].Close()
	}
}
