package workload

import (
	"net/netip"
	"slices"
	"testing"

	"github.com/clusterparts/clusterparts/scheduler"
)

func TestHostPortsThatAreReportedTwiceLeaveThePodValid(t *testing.T) {
	fixed, chosen := netip.MustParseAddrPort("192.0.2.1:80"), netip.MustParseAddrPort("192.0.2.1:20000")
	p := Pod{Namespace: "a", Name: "b", HostPorts: []scheduler.HostPort{{}, {}, {}, {Port: 80}}}
	p.Status = PodStatus{
		Node:      "n1",
		Addrs:     []netip.Addr{netip.MustParseAddr("10.0.0.2")},
		HostAddrs: []netip.AddrPort{chosen, chosen, fixed, fixed},
	}

	placed, want := p.ForScheduler(), []scheduler.HostPort{{Port: 80}, {Port: 20000}}
	if err := placed.Validate(); err != nil || !slices.Equal(placed.HostPorts, want) {
		t.Errorf("the pod occupies %v, want %v: %v", placed.HostPorts, want, err)
	}
}
