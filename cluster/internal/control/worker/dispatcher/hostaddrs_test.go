package dispatcher

import (
	"net/netip"
	"testing"

	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/scheduler"
)

func TestWorkerReportsOnlyItsOwnHostAddrs(t *testing.T) {
	own, other := netip.MustParseAddrPort("192.0.2.1:20000"), netip.MustParseAddrPort("192.0.2.2:20000")
	node := state.NodeStatus{NodeAttributes: state.NodeAttributes{Addrs: []netip.Addr{own.Addr()}}}
	accepts := func(addrs ...netip.AddrPort) bool {
		p := &workload.Pod{HostPorts: []scheduler.HostPort{{}}}
		return hasOwnHostAddrs(p, &workload.PodStatus{HostAddrs: addrs}, node)
	}

	if !accepts(own) || accepts(other) || accepts(own, own) {
		t.Errorf("its own: %v; another's: %v; too many: %v", accepts(own), accepts(other), accepts(own, own))
	}
}
