package scheduler

import (
	"encoding/json"
	"fmt"
	"slices"
	"testing"

	"github.com/clusterparts/clusterparts"
)

func TestSuccessorsDoNotCountWhatTheyReplace(t *testing.T) {
	web, _ := clusterparts.ParseSelector("app=web")
	replica := func(name, node string) Pod {
		return Pod{
			Namespace: "d", Name: name, Node: node, Labels: clusterparts.Labels{"app": "web"}, Priority: 1,
			Requests: Resources{"cpu": 1}, Spread: []Spread{{MaxSkew: 1, TopologyKey: "zone", Selector: web}},
		}
	}

	for name, c := range map[string]struct {
		spare     int64 // the CPUs of z2, the other node in the drained node's zone
		isFull    bool  // pods of a lower priority use all free CPUs
		avoidsOld bool
		want      []string
	}{
		"room in the zone":    {spare: 50, want: []string{"z2", "z2"}},
		"no room in the zone": {want: []string{"a1", "b1"}},
		"anti-affinity":       {spare: 50, avoidsOld: true, want: []string{"a1", "b1"}},
		"victims in the zone": {spare: 50, isFull: true, want: []string{"z2", "z2"}},
		"victims elsewhere":   {isFull: true, want: []string{"a1", "b1"}},
	} {
		t.Run(name, func(t *testing.T) {
			check := func(err error) {
				t.Helper()
				if err != nil {
					t.Fatal(err)
				}
			}

			s, err := New(Config{})
			check(err)
			for node, cpu := range map[string]int64{"a1": 3, "b1": 3, "z1": 3, "z2": c.spare} {
				check(s.SetNode(Node{
					Name: node, Labels: clusterparts.Labels{"zone": node[:1]}, Allocatable: Resources{"cpu": cpu},
					Unschedulable: node == "z1",
				}))

				for i := 0; i < 2 && node != "z2"; i++ {
					old := replica(fmt.Sprint(node, "-", i), node)
					old.Labels["born"] = node
					check(s.SetPod(old))
					cpu--
				}
				for i := int64(0); i < cpu && c.isFull; i++ {
					name := fmt.Sprint("low-", node, "-", i)
					check(s.SetPod(Pod{Namespace: "d", Name: name, Node: node, Requests: Resources{"cpu": 1}}))
				}
			}

			var got []string
			for i := range 2 {
				p := replica(fmt.Sprint("new-", i), "")
				p.Replaces = []string{"z1-1", "z1-0", "unknown"}
				if c.avoidsOld {
					old, _ := clusterparts.ParseSelector("born=z1")
					p.PodAntiAffinity = []PodTerm{{Selector: old, TopologyKey: "zone"}}
				}
				check(s.SetPod(p))

				for range 2 { // the second plan follows a preemption
					plan := s.Plan(nil, PlanOptions{Preempt: PreemptLower})
					s.Explain(p.Ref()) // makes Commit check the plan again
					_, err := s.Commit(plan)
					check(err)
					for _, victim := range plan.Evict {
						check(s.DeletePod(victim.Pod.String()))
					}
				}

				bound, _ := s.Pod(p.Ref())
				got = append(got, bound.Node)
				if !s.Fits(p.Ref()) {
					t.Errorf("%s does not fit on %q", p.Name, bound.Node)
				}
			}

			if !slices.Equal(got, c.want) {
				t.Errorf("the successors are on %q, want %q", got, c.want)
			}
		})
	}
}

func TestReplacesIsPartOfThePod(t *testing.T) {
	p := Pod{Namespace: "d", Name: "new", Replaces: []string{"a", "b"}, Share: Share{Resource: "gpu", Milli: 500}}
	data, _ := json.Marshal(p)

	var decoded Pod
	if err := json.Unmarshal(data, &decoded); err != nil || !p.SameDemand(&decoded) {
		t.Errorf("%s became %+v: %v", data, decoded, err)
	}

	other := p.clone()
	other.Replaces[0] = "no name"
	if p.SameDemand(&other) || other.Validate() == nil {
		t.Error("an invalid name in a copy went unnoticed")
	}
}
