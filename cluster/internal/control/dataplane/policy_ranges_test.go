package dataplane

import (
	"net/netip"
	"slices"
	"testing"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/netpolicy"
)

func TestRuleThatDeniesWholeNodesClosesTheirRanges(t *testing.T) {
	everything, err := clusterparts.ParseSelector("")
	check(t, err)

	edge := state.NodeInfo{Name: "edge"}
	for i := range 100 {
		addr := netip.AddrFrom4([4]byte{198, 18, byte(i), 0})
		edge.Status.FurtherRanges = append(edge.Status.FurtherRanges, netip.PrefixFrom(addr, 28))
	}

	for _, c := range []struct {
		wholeNodes           string
		peers                int
		isClosed, isWideOpen bool
	}{
		{"false", 1, false, true},
		{"true", 1, true, true},
		{"true", maxClusterItems - 1, true, true},
		{"true", maxClusterItems, true, false},
	} {
		f := feederWithClient(t)
		f.SeeGateway = func([]netip.Addr) {}
		reaches := func(addr netip.Addr) bool {
			check(t, f.syncPolicies(1))
			from, to := netip.AddrPortFrom(clientAddrs[0], 40000), netip.AddrPortFrom(addr, 80)
			return f.Policy.Admit(t.Context(), from, to, clusterparts.TCP) == nil
		}

		nodes := slices.Repeat([]netpolicy.ClusterPeer{{Nodes: everything}}, c.peers)
		check(t, f.feedClusterPolicy(netpolicy.ClusterPolicy{
			Name:        "fence",
			Annotations: clusterparts.Labels{netpolicy.AnnotationWholeNodes: c.wholeNodes},
			Tier:        netpolicy.Admin,
			Subject:     netpolicy.ClusterPeer{Namespaces: everything},
			Egress:      []netpolicy.ClusterRule{{Action: netpolicy.Deny, Peers: nodes}},
		}))

		check(t, f.feedNode(t.Context(), edge))
		for _, r := range edge.Status.FurtherRanges {
			if reaches(r.Addr().Next()) == c.isClosed {
				t.Fatalf("%+v: %v is closed: %t", c, r, !c.isClosed)
			}
		}
		if reaches(netip.MustParseAddr("203.0.113.1")) != c.isWideOpen {
			t.Errorf("%+v: an address of no node is open: %t", c, !c.isWideOpen)
		}

		check(t, f.withdrawNode(edge.Name))
		if !reaches(edge.Status.FurtherRanges[0].Addr()) {
			t.Errorf("%+v: the range of a node that is gone stays closed", c)
		}
	}
}
