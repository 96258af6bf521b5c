package netpolicy

import (
	"testing"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/nft"
	"github.com/clusterparts/clusterparts/netpolicy/internal/rules"
)

// If two limited rules match, the kernel applies the higher limit. Random policies seldom have this case.
func TestHighestLimitInPlan(t *testing.T) {
	w := World{Pods: []clusterparts.Pod{testPod("x", "x", "10.0.0.1"), testPod("y", "y", "10.0.0.2")}}
	p := mustNew(t, w, NetworkPolicy{
		Namespace:   "a",
		Name:        "p",
		PodSelector: mustSelector(t, ""),
		Ingress:     []Rule{{Limit: 5}, {Limit: 10}},
	})

	kernel := newSim(&p.Compile(Target{}).table)
	kernel.packet(w.Pods[0].Addrs[0], w.Pods[1].Addrs[0], 6, 80)
	if pass, by := kernel.hook(rules.ChainForward); !pass || kernel.rates != nft.U32(10) {
		t.Errorf("%v by %s, with the limits %x", pass, by, kernel.rates)
	}
}

// An egress rule for a named port of any peer also covers a pod that is added later.
func TestNamedPortOfLaterPod(t *testing.T) {
	before := mustNew(t, World{Pods: []clusterparts.Pod{testPod("x", "x", "10.0.0.1")}},
		NetworkPolicy{
			Namespace:   "a",
			Name:        "p",
			PodSelector: mustSelector(t, "app=x"),
			Egress:      []Rule{{Ports: []Port{{Name: "web"}}}},
		})

	later := testPod("y", "y", "10.0.0.2")
	later.Ports = []clusterparts.PodPort{{Name: "web", Port: 8080}}
	after := before.withOverlay([]clusterparts.Pod{later}, nil)
	index, have, want := newElementIndex(rules.Target{}), kernelSets{}, kernelSets{}
	must(t, have.apply(index.advanceTo(*snapshotOf(before))), have.apply(index.advanceTo(*snapshotOf(after))))
	must(t, want.apply(newElementIndex(rules.Target{}).advanceTo(*snapshotOf(after))))
	if diff := have.diff(want); diff != "" {
		t.Error(diff)
	}
}
