package scheduler

import (
	"fmt"
	"maps"
	"math/rand"
	"slices"
	"testing"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

// TestMoves applies the moves of Consolidate, Drain and Rebalance one by one in small random clusters. No move may
// violate a constraint or overcommit a node, drained nodes must be empty, and the moves must come to an end.
func TestMoves(t *testing.T) {
	emptied := 0
	for seed := range scale.Seeds(t, 600) {
		r := rand.New(rand.NewSource(int64(seed)))
		s, w := newTestState(t), &oracle{map[string]Node{}, map[string]Pod{}, map[string]clusterparts.Labels{}}
		for range 7 {
			n := randomNode(r)
			n.Unschedulable, n.Taints = false, nil
			w.nodes[n.Name] = n
			must(t, s.SetNode(n))
		}

		for range 15 {
			p := randomPod(r)
			p.Node, p.Share, p.Finished, p.Terminating, p.Gates = "", Share{}, false, false, nil
			must(t, s.SetPod(p))
		}

		_, err := s.Commit(s.Plan(nil, PlanOptions{}))
		must(t, err)
		for key := range maps.Keys(allPodKeys()) {
			if p, ok := s.Pod(ParseRef(key)); ok {
				w.pods[key] = p
			}
		}

		allowed := int32(r.Intn(8))
		must(t, s.SetBudget(Budget{
			Namespace: "d",
			Name:      "b",
			Selector:  mustParseSelector(t, "app=a"),
			Allowed:   allowed,
		}))

		check := func(what string, moves Moves) {
			t.Helper()
			disrupted := map[string]bool{}
			for i, m := range moves.Moves {
				p := w.pods[m.Pod.String()]
				if p.Node != m.From || m.From == m.To {
					t.Fatalf("seed %d %s: move %d, %v, but it is on %q", seed, what, i, m, p.Node)
				}

				delete(w.pods, p.Key())
				if !w.fits(p, m.To) {
					t.Fatalf("seed %d %s: move %d, %v: %s", seed, what, i, m, w.firstRefusal(p, m.To, nil))
				}

				p.Node = m.To
				w.pods[p.Key()] = p
				if p.Namespace == "d" && p.Labels["app"] == "a" {
					disrupted[p.Key()] = true
				}

				must(t, s.SetPod(p))
			}

			if len(disrupted) > int(allowed) {
				t.Fatalf("seed %d %s: %d pods disrupted, %d allowed", seed, what, len(disrupted), allowed)
			}

			for _, n := range moves.Emptied {
				for _, p := range w.podsOn(n, nil) {
					if !slices.ContainsFunc(p.NodeAffinity, func(t NodeTerm) bool { return len(t.Names) > 0 }) {
						t.Fatalf("seed %d %s: %s is still on %s", seed, what, p.Key(), n)
					}
				}
			}
		}

		before := s.Version()
		moves := s.Consolidate(MoveOptions{})
		if s.Version() != before {
			t.Fatal("planning has changed the State")
		}

		check("consolidate", moves)
		emptied += len(moves.Emptied)
		if again := s.Consolidate(MoveOptions{}); allowed > 7 && len(again.Moves) > 0 {
			t.Fatalf("seed %d: again %v", seed, again)
		}

		allowed = int32(r.Intn(8))
		must(t, s.SetBudget(Budget{
			Namespace: "d",
			Name:      "b",
			Selector:  mustParseSelector(t, "app=a"),
			Allowed:   allowed,
		}))

		node := fmt.Sprint("n", r.Intn(7))
		drain := s.Drain(node, MoveOptions{})
		check("drain", drain)
		allowed = 20
		must(t, s.SetBudget(Budget{Namespace: "d", Name: "b", Allowed: allowed}))
		for round, before := 0, uint64(0); before != s.Version(); round++ {
			if round == 10 {
				t.Fatalf("seed %d: the moves do not come to rest: %v", seed, s.Rebalance(MoveOptions{}).Moves)
			}
			before = s.Version()
			check("rebalance", s.Rebalance(MoveOptions{}))
			check("consolidate", s.Consolidate(MoveOptions{}))
		}
	}

	t.Logf("%d nodes emptied", emptied)
	if emptied == 0 {
		t.Error("no node was emptied")
	}
}

func allPodKeys() map[string]bool {
	all := map[string]bool{}
	for i := range 20 {
		all[numberedPodRef(i).String()] = true
	}
	return all
}

// Each pod has a node and a zone of its own, and only the first has a preference.
func TestConsolidateKeepsPreferences(t *testing.T) {
	web := mustParseSelector(t, "app=web")
	inZone0 := NodeTerm{Labels: []clusterparts.Requirement{{Key: "zone", Operator: "In", Values: []string{"0"}}}}
	for name, c := range map[string]struct {
		first   Pod
		emptied []string
	}{
		"nothing":       {Pod{}, []string{"n0"}},
		"soft spread":   {Pod{Spread: []Spread{{Selector: web, TopologyKey: "zone", MaxSkew: 1, Soft: true}}}, nil},
		"anti-affinity": {Pod{PreferPods: []PreferredPods{{-1, PodTerm{Selector: web, TopologyKey: "zone"}}}}, nil},
		"node affinity": {Pod{PreferNodes: []PreferredNodes{{1, inZone0}}}, []string{"n1"}},
	} {
		s := newTestState(t)
		for i, p := range []Pod{c.first, {}} {
			p.Namespace, p.Name, p.Node = "d", fmt.Sprint(i), fmt.Sprint("n", i)
			p.Labels = clusterparts.Labels{"app": "web"}
			must(t, s.SetNode(Node{Name: p.Node, Labels: clusterparts.Labels{"zone": p.Name}}))
			must(t, s.SetPod(p))
		}
		if got := s.Consolidate(MoveOptions{}).Emptied; !slices.Equal(got, c.emptied) {
			t.Errorf("%s: it empties %v, want %v", name, got, c.emptied)
		}
	}
}

func TestDrain(t *testing.T) {
	s := newTestState(t)
	for _, n := range []string{"a", "b"} {
		must(t, s.SetNode(Node{Name: n, Allocatable: Resources{"cpu": 3}}))
	}

	for i, cpu := range []int64{2, 2, 1} {
		must(t, s.SetPod(Pod{Namespace: "d", Name: fmt.Sprint(i), Node: "a", Requests: Resources{"cpu": cpu}}))
	}

	moves := s.Drain("a", MoveOptions{})
	if len(moves.Moves) != 2 || len(moves.Stuck) != 1 || len(moves.Emptied) != 0 ||
		moves.Stuck[PodRef{"d", "1"}].String() != "0/2 nodes: 1 cordoned, 1 too little cpu" {
		t.Errorf("%+v", moves)
	}

	stays := func(p PodRef) bool { return p.Name == "0" }
	if moves := s.Drain("a", MoveOptions{Most: 1, Stays: stays}); len(moves.Moves) != 1 ||
		moves.Moves[0].Pod.Name != "1" || moves.Stuck[PodRef{"d", "0"}].String() != "0/2 nodes: 2 it stays" {
		t.Errorf("%+v", moves)
	}
}

// BenchmarkConsolidate looks for nodes to empty among 5,000 with 100,000 pods.
func BenchmarkConsolidate(b *testing.B) {
	r := rand.New(rand.NewSource(1))
	s := newTestState(b)
	for i := range 5000 {
		must(b, s.SetNode(Node{
			Name:        fmt.Sprintf("n%04d", i),
			Allocatable: Resources{"cpu": 32_000, "memory": 1 << 37},
		}))
	}

	for i := range 100_000 {
		must(b, s.SetPod(Pod{
			Namespace: "d",
			Name:      fmt.Sprint(i),
			Node:      fmt.Sprintf("n%04d", r.Intn(5000)),
			Requests:  Resources{"cpu": int64(100 * (1 + r.Intn(20))), "memory": 1 << 30},
		}))
	}

	for b.Loop() {
		m := s.Consolidate(MoveOptions{})
		b.ReportMetric(float64(len(m.Emptied)), "emptied")
		b.ReportMetric(float64(len(m.Moves)), "moves")
	}
}
