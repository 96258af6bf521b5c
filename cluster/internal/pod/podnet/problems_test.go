package podnet

import (
	"net"
	"net/netip"
	"runtime"
	"syscall"
	"testing"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/internal/loopback/loopbacktest"
	"github.com/clusterparts/clusterparts/service/proxy"
)

// Of the nodes on one machine only one gets the address of a service.
func TestAddressOfAnotherNodeIsNoProblem(t *testing.T) {
	if runtime.GOOS != "linux" {
		t.Skip("only on Linux does a listener on all addresses keep others from a single address")
	}
	loopbacktest.NeedAll(t)

	n, err := Open(Config{
		Node:       "n1",
		PodNetwork: state.PodNetwork{Mode: state.Loopback, Network: clusterparts.SystemNetwork{}},
	})
	if err != nil {
		t.Fatal(err)
	}

	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()

	problems := []proxy.Problem{
		{Service: "a/b", Reason: "taken", Addr: netip.MustParseAddrPort(l.Addr().String()), Err: syscall.EADDRINUSE},
	}
	if got := n.ExplainUnserved(t.Context(), problems); got["a/b"] != "taken" {
		t.Errorf("alone on the machine: %q", got)
	}

	n.SetNode("n2", state.NodeStatus{State: state.Up})
	if got := n.ExplainUnserved(t.Context(), problems); len(got) > 0 {
		t.Errorf("beside another node: %q", got)
	}
}
