package runner

import (
	"net/netip"
	"testing"

	"github.com/clusterparts/clusterparts/cluster/workload"
)

func TestOnlyAPodOfTheHostsNetworkIsProbedOnLoopback(t *testing.T) {
	for _, c := range []struct {
		hostNetwork bool
		host, want  string
	}{
		{true, "127.0.0.1", "127.0.0.1:9100"}, {true, "::1", "[::1]:9100"}, {true, "", "127.1.0.7:9100"},
		{true, "127.96.0.1", "127.1.0.7:9100"}, {false, "127.0.0.1", "127.1.0.7:9100"},
	} {
		r := Running{
			Pod: workload.Pod{
				HostNetwork: c.hostNetwork,
				Status:      workload.PodStatus{Addrs: []netip.Addr{netip.MustParseAddr("127.1.0.7")}},
			},
		}
		if got := r.probeAddr(new(workload.Hook{Host: c.host, Port: "9100"}.AsProbe())); got.String() != c.want {
			t.Errorf("%+v: %v", c, got)
		}
	}
}
