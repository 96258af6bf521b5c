package netpolicy

import (
	"fmt"
	"net/netip"
	"testing"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/testing/nstest"
)

// BenchmarkKernelPodChurn starts and ends a pod with its route, on a node with 110 connected pods.
func BenchmarkKernelPodChurn(b *testing.B) {
	const pods = 110
	n := nstest.NewWithNetfilter(b)
	node, tr := n.Router("node1"), newTracker(b, TrackerConfig{})
	must(b, tr.SetNamespace(clusterparts.Namespace{Name: "n1"}), tr.SetPolicy(onlyFrom(b, "db", "web")), tr.Sync(1))

	var last clusterparts.Pod
	for i := range pods {
		last = sitePod(0, "db")
		last.Name, last.Addrs = fmt.Sprint("pod", i), []netip.Addr{netip.AddrFrom4([4]byte{10, 1, 0, byte(i + 1)})}
		n.Link(node, n.Host(last.Name))
		must(b, node.AddRouteDev(netip.PrefixFrom(last.Addrs[0], 32), last.Name), tr.SetPod(last))
	}

	e := openEnforcer(b, Config{NetNS: node.Path(), PodLinks: []string{"pod*"}})
	for b.Loop() {
		must(b, node.Down(last.Name), tr.DeletePod(last.Key()), e.Apply(b.Context(), tr.Policies()))
		must(b, tr.SetPod(last), e.Apply(b.Context(), tr.Policies()))
		must(b, node.Up(last.Name), node.AddRouteDev(netip.PrefixFrom(last.Addrs[0], 32), last.Name))
	}
}
