package scheduler

import (
	"errors"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/scheduler/internal/engine"
)

// planOnBareNodes plans three copies of a pod on three nodes without labels. Two names are too long for a label.
func planOnBareNodes(t *testing.T, p Pod) Plan {
	st, err := New(Config{})
	gang := Gang{Namespace: "a", Name: "g", Min: 3, Within: []string{"rack"}, Required: true}
	err = errors.Join(err, st.SetGang(gang))

	for _, name := range []string{"n", strings.Repeat("n.", 40) + "1", strings.Repeat("n.", 40) + "2"} {
		p.Namespace, p.Name = "a", name
		err = errors.Join(err, st.SetPod(p), st.SetNode(Node{Name: name, Allocatable: Resources{"cpu": 1}}))

		copied, _ := st.Node(name)
		err = errors.Join(err, copied.Validate())
	}

	if err != nil {
		t.Fatal(err)
	}
	return st.Plan(nil, PlanOptions{})
}

func TestNodesGetTheirHostnameLabel(t *testing.T) {
	all := mustParseSelector(t, "!other")
	for _, p := range []Pod{
		{PodAntiAffinity: []PodTerm{{Selector: all, TopologyKey: clusterparts.LabelHostname}}},
		{Spread: []Spread{{MaxSkew: 1, Selector: all, TopologyKey: clusterparts.LabelHostname}}},
	} {
		used := map[string]bool{}
		for _, b := range planOnBareNodes(t, p).Bind {
			used[b.Node] = true
		}
		if len(used) != 3 {
			t.Errorf("%+v is on %v", p, used)
		}
	}
}

func TestMissingTopologyLabelsAreNamed(t *testing.T) {
	all := mustParseSelector(t, "!other")
	for want, p := range map[string]Pod{
		"without label rack for the pod's spread":        {Spread: []Spread{{MaxSkew: 1, TopologyKey: "rack"}}},
		"without label rack for the pod's affinity":      {PodAffinity: []PodTerm{{Selector: all, TopologyKey: "rack"}}},
		"of a gang that needs nodes with the label rack": {Gang: "g"},
	} {
		if got := planOnBareNodes(t, p).Unplaced[ParseRef("a/n")].String(); got != "0/3 nodes: 3 "+want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

func TestConstantsEqualThoseOfTheEngine(t *testing.T) {
	for public, private := range map[Filter]string{
		FilterCordon:    engine.FilterCordon,
		FilterPorts:     engine.FilterPorts,
		FilterCapacity:  engine.FilterCapacity,
		FilterResources: engine.FilterResources,
		FilterInUse:     engine.FilterInUse,
		FilterAttach:    engine.FilterAttach,
		FilterClaim:     engine.FilterClaim,
		FilterVolume:    engine.FilterVolume,
		FilterZone:      engine.FilterZone,
		FilterSpread:    engine.FilterSpread,
		FilterAffinity:  engine.FilterAffinity,
		FilterAnti:      engine.FilterAntiAffinity,
	} {
		if string(public) != private {
			t.Errorf("%q is %q in the engine", public, private)
		}
	}
}
