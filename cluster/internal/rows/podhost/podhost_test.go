package podhost

import (
	"net/netip"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

func TestNamesOfAPod(t *testing.T) {
	stateful := workload.Origin{Kind: workload.StatefulSet}
	for _, c := range []struct {
		pod         workload.Pod
		name, hosts string
	}{
		{workload.Pod{}, "p", "p"},
		{workload.Pod{HostnameAsFQDN: true}, "p", "p"},
		{workload.Pod{Subdomain: "s"}, "p", "p.s.domain p"},
		{workload.Pod{Hostname: "h", Subdomain: "s"}, "h", "h.s.domain h"},
		{workload.Pod{Hostname: "h", Subdomain: "s", HostnameAsFQDN: true}, "h.s.domain", "h.s.domain h"},
		{workload.Pod{Hostname: "h", Service: "s"}, "h", "p.s.domain h"},
		{workload.Pod{Hostname: "h", Service: "s", HostnameInDNS: true}, "h", "h.s.domain h"},
		{workload.Pod{Hostname: "h", Subdomain: "s", HostnameOverride: "a.b"}, "a.b", "a.b"},
		{workload.Pod{Origin: stateful, Hostname: "h", Service: "s", HostnameAsFQDN: true}, "p.s.domain", "p.s.domain p"},
		{workload.Pod{Origin: stateful, Service: "s", HostnameOverride: "a"}, "a", "a"},
	} {
		r := runner.Running{Pod: c.pod, NetNS: "own", DNS: runner.DNS{Domain: "domain"}}
		r.Name, r.Status.Addrs = "p", []netip.Addr{netip.MustParseAddr("10.0.0.1")}
		if name, hosts := Name(r), string(HostsLines(r)); name != c.name || hosts != "10.0.0.1 "+c.hosts+"\n" {
			t.Errorf("got %q and %q; want %q and %q", name, hosts, c.name, c.hosts)
		}
	}

	if Check(strings.Repeat("a", 64)) != nil || Check(strings.Repeat("a", 65)) == nil {
		t.Error("the limit is not that of the kernel")
	}
}
