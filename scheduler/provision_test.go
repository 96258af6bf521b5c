package scheduler

import (
	"encoding/json"
	"fmt"
	"math/rand"
	"slices"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

func TestProvision(t *testing.T) {
	s := newTestState(t)
	must(t, s.SetNode(Node{Name: "n", Allocatable: Resources{"cpu": 4}}))
	for i := range 9 {
		must(t, s.SetPod(Pod{Namespace: "d", Name: fmt.Sprint(i), Requests: Resources{"cpu": 4}}))
	}

	must(t, s.SetPod(Pod{Namespace: "d", Name: "never", Requests: Resources{"cpu": 1000}}))
	shapes := []Shape{
		{Node: Node{Name: "small", Allocatable: Resources{"cpu": 4}}, Price: 1},
		{Node: Node{Name: "large", Allocatable: Resources{"cpu": 12}}, Price: 2, Most: 2},
	}
	got, err := s.Provision(shapes, nil)
	must(t, err)
	if len(got) != 2 || got[0].Count != 2 || got[1].Count != 2 || got[0].Price+got[1].Price != 6 ||
		len(got[1].Pods) != 6 {
		t.Errorf("%+v", got)
	}

	if st := s.Stats(); st.Nodes != 1 || st.Pending != 10 {
		t.Errorf("the State has changed: %+v", st)
	}
	if _, err := s.Provision([]Shape{{Node: Node{Name: "x"}}}, nil); err == nil {
		t.Error("a shape without price was taken")
	}
}

// New nodes get unique names and host names, and none is provisioned for a gang that could not start.
func TestProvisionNames(t *testing.T) {
	s := newTestState(t)
	must(t, s.SetNode(Node{Name: "big-0", Allocatable: Resources{"cpu": 1}}))
	must(t, s.SetPod(Pod{Namespace: "d", Name: "full", Node: "big-0", Requests: Resources{"cpu": 1}}))

	for i := range 3 {
		must(t, s.SetPod(Pod{
			Namespace: "d",
			Name:      fmt.Sprint("p", i),
			Labels:    clusterparts.Labels{"app": "x"},
			Requests:  Resources{"cpu": 1},
			PodAntiAffinity: []PodTerm{
				{Selector: mustParseSelector(t, "app=x"), TopologyKey: clusterparts.LabelHostname},
			},
		}))
	}

	must(t, s.SetGang(Gang{Namespace: "d", Name: "g", Min: 9}))
	addGangWorkers(t, s, "g", 9, 0)
	add, err := s.Provision([]Shape{{Node: Node{Name: "big", Allocatable: Resources{"cpu": 4}}, Price: 1, Most: 3}},
		nil)
	must(t, err)
	if len(add) != 1 || add[0].Count != 3 || len(add[0].Pods) != 3 {
		t.Errorf("%+v", add)
	}
}

func zoneShapes(name string, cpu int64, price float64, zones ...string) (shapes []Shape) {
	for _, z := range zones {
		shapes = append(shapes, Shape{
			Node: Node{
				Name:        name + "-" + z,
				Labels:      clusterparts.Labels{"zone": z},
				Allocatable: Resources{"cpu": cpu},
			},
			Price: price,
		})
	}

	return shapes
}

func formatAdditions(additions []Addition) string {
	var parts []string
	for _, a := range additions {
		parts = append(parts, fmt.Sprintf("%d %s for %d", a.Count, a.Shape, len(a.Pods)))
	}
	return strings.Join(parts, ", ")
}

func TestProvisionUnderSpread(t *testing.T) {
	zone := Spread{MaxSkew: 1, TopologyKey: "zone", Selector: mustParseSelector(t, "app=web")}
	host, soft := zone, zone
	host.TopologyKey, soft.Soft = clusterparts.LabelHostname, true

	medium := zoneShapes("m", 4, 2, "a", "b", "c")
	const even = "1 m-a for 4, 1 m-b for 4, 1 m-c for 4"
	for name, c := range map[string]struct {
		existing, shapes []Shape
		spread           []Spread
		want             string
	}{
		"full zones":         {zoneShapes("old", 0, 1, "a", "b", "c"), medium, []Spread{zone}, even},
		"no nodes":           {nil, medium, []Spread{zone}, even},
		"two zones on offer": {zoneShapes("old", 0, 1, "a"), medium, []Spread{zone}, even},
		"hosts too":          {nil, medium, []Spread{zone, host}, even},
		"soft":               {nil, medium, []Spread{soft}, even},
		"three sizes":        {nil, slices.Concat(zoneShapes("s", 1, 1, "a", "b", "c"), medium, zoneShapes("l", 12, 4, "a", "b", "c")), []Spread{zone}, even},
		"room in old nodes":  {append(zoneShapes("old", 4, 1, "a", "b"), zoneShapes("old", 0, 1, "c")...), medium, []Spread{zone}, "1 m-c for 4"},
		"a useless offer":    {nil, append(zoneShapes("s", 0, 1, "d"), medium...), []Spread{zone}, even},
	} {
		s := newTestState(t)
		for _, old := range c.existing {
			must(t, s.SetNode(old.Node))
		}

		for i := range 12 {
			must(t, s.SetPod(Pod{
				Namespace: "d",
				Name:      fmt.Sprint(i),
				Labels:    clusterparts.Labels{"app": "web"},
				Requests:  Resources{"cpu": 1},
				Spread:    c.spread,
			}))
		}

		must(t, s.SetPod(Pod{Namespace: "d", Name: "giant", Requests: Resources{"cpu": 99}}))
		plan, err := s.PlanProvision(c.shapes, nil)

		got := formatAdditions(plan.Additions)
		if err != nil || got != c.want || !slices.Equal(plan.Unplaced, []PodRef{{"d", "giant"}}) {
			t.Errorf("%s: %s, unplaced %v, %v; want %s", name, got, plan.Unplaced, err, c.want)
		}
	}
}

func TestProvisionLeavesRoomForDaemonSets(t *testing.T) {
	agent := Pod{Namespace: "system", Name: "agent", Requests: Resources{"cpu": 1200}}
	elsewhere, lean := agent, agent

	elsewhere.NodeAffinity = []NodeTerm{
		{Labels: []clusterparts.Requirement{{Key: "zone", Operator: clusterparts.OpDoesNotExist}}},
	}
	lean.Requests = Resources{"cpu": 1000}
	for name, c := range map[string]struct {
		running, listed []Pod
		want            string
	}{
		"running":        {[]Pod{agent}, nil, "1 big-a for 1"},
		"listed":         {nil, []Pod{agent}, "1 big-a for 1"},
		"on other nodes": {[]Pod{elsewhere}, nil, "1 small-a for 1"},
		"overridden":     {[]Pod{agent}, []Pod{lean}, "1 small-a for 1"},
	} {
		s := newTestState(t)
		must(t, s.SetNode(Node{Name: "old"}))
		for _, template := range c.running {
			data, err := json.Marshal(s.DaemonSetPods(template)[0])
			must(t, err)
			var p Pod
			must(t, json.Unmarshal(data, &p))
			p.Node = "old"
			must(t, s.SetPod(p))
		}

		must(t, s.SetPod(Pod{Namespace: "d", Name: "job", Requests: Resources{"cpu": 1000}}))
		shapes := append(zoneShapes("small", 2000, 1, "a"), zoneShapes("big", 4000, 2.1, "a")...)

		shapes[0].DaemonSets, shapes[1].DaemonSets = c.listed, c.listed
		if got, err := s.Provision(shapes, nil); err != nil || formatAdditions(got) != c.want {
			t.Errorf("%s: %v, %v; want %s", name, got, err, c.want)
		}
	}
}

func TestProvisionOfRandomClusters(t *testing.T) {
	for seed := range scale.Seeds(t, 300) {
		r, s := rand.New(rand.NewSource(int64(seed))), newTestState(t)
		must(t, s.SetNode(randomNode(r)))
		for range 20 {
			p := randomPod(r)
			p.DaemonSet = pickRandom(r, "", "", "", "", "", "agent")
			must(t, s.SetPod(p))
		}

		var shapes []Shape
		for range 4 {
			shapes = append(shapes, Shape{Node: randomNode(r), Price: 1 + r.Float64(), Most: r.Intn(3)})
		}

		before := s.Plan(nil, PlanOptions{})
		plan, err := s.PlanProvision(shapes, nil)
		must(t, err)

		listed := slices.Clone(plan.Unplaced)
		for _, a := range plan.Additions {
			listed = append(listed, a.Pods...)
			if len(a.Pods) < a.Count {
				t.Errorf("seed %d: an empty node in %v", seed, a)
			}
		}

		for _, ref := range listed {
			if _, waits := before.Unplaced[ref]; !waits {
				t.Errorf("seed %d: %v needs no node, or is listed twice", seed, ref)
			}
			delete(before.Unplaced, ref)
		}

		if after := s.Plan(nil, PlanOptions{}); !slices.Equal(after.Bind, before.Bind) {
			t.Errorf("seed %d: the State planned %v before, and %v after", seed, before.Bind, after.Bind)
		}
	}
}
