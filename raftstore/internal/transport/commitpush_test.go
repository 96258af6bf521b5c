package transport

import (
	"io"
	"net"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"github.com/clusterparts/clusterparts/raftstore/internal/datadir"
)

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

	var conns []net.Conn
	tr := &Transport{conns: connPools{logger: hclog.NewNullLogger(), dial: func(datadir.NodeID) (net.Conn, error) {
		c, err := net.Dial("tcp", string(follower.LocalAddr()))
		conns = append(conns, c)
		return c, err
	}}}

	for i := range 3 {
		if !tr.sendPush("b", q) {
			t.Fatalf("push %d is lost", i)
		}
		conns[i].Close()
	}
}
