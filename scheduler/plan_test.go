package scheduler

import (
	"errors"
	"fmt"
	"maps"
	"math/rand"
	"reflect"
	"slices"
	"testing"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

// oracleReason formats a refusal as the oracle does, which does not say which pod owns an anti-affinity term.
func oracleReason(r Refusal) string {
	if r.Filter == FilterAnti {
		return "a pod to keep away from"
	}
	return r.String()
}

func (w *oracle) checkPlan(fail func(string, ...any), s *State, order []PodRef) Plan {
	got := s.Plan(order, PlanOptions{})
	bind, unplaced := w.expectedPlan(order)
	if !slices.Equal(got.Bind, bind) {
		fail("placed\n%v, want\n%v", got.Bind, bind)
	}
	if len(got.Unplaced) != len(unplaced) {
		fail("%d unplaced, want %d", len(got.Unplaced), len(unplaced))
	}

	for ref, want := range unplaced {
		d := got.Unplaced[ref]
		why := map[string]int{}
		for r, n := range d.Refused {
			why[oracleReason(r)] += n
		}
		if d.Nodes != len(w.nodes) || d.Feasible != 0 || !maps.Equal(why, want) {
			fail("%s: %+v, want %v", ref, d, want)
		}
	}

	return got
}

// TestAgainstOracle changes nodes and pods at random and compares each plan's nodes and reasons with the oracle's.
// Plans are committed late, after other changes, and must never overcommit a node.
func TestAgainstOracle(t *testing.T) {
	scale.Gate(t)

	for seed := range scale.Seeds(t, scale.ForRace(1250, 125)) { // 100,000 steps
		r := rand.New(rand.NewSource(int64(seed)))
		w := &oracle{map[string]Node{}, map[string]Pod{}, map[string]clusterparts.Labels{}}

		s, err := New(Config{})
		if err != nil {
			t.Fatal(err)
		}

		late := s.Plan(nil, PlanOptions{})
		others := []forkWithOracle{} // each with its expected state
		for step := range 80 {
			if r.Intn(12) == 0 && len(others) < 4 {
				others = append(others, forkWithOracle{w.clone(), s.Fork()})
			}

			if r.Intn(6) == 0 && len(others) > 0 {
				o := &others[r.Intn(len(others))]
				w, o.w, s, o.s = o.w, w, o.s, s
			}

			fail := func(format string, args ...any) {
				t.Helper()
				t.Fatalf("seed %d step %d: %s", seed, step, fmt.Sprintf(format, args...))
			}

			switch r.Intn(10) {
			case 0, 1:
				n := randomNode(r)
				w.nodes[n.Name] = n
				err = s.SetNode(n)
			case 2:
				name := fmt.Sprint("n", r.Intn(7))
				delete(w.nodes, name)
				err = s.DeleteNode(name)
			case 3:
				key := numberedPodRef(r.Intn(20)).String()
				delete(w.pods, key)
				err = s.DeletePod(key)

				if r.Intn(4) == 0 {
					ns := clusterparts.Namespace{
						Name:   pickRandom(r, "d", "e"),
						Labels: clusterparts.Labels{"team": pickRandom(r, "x", "y")},
					}
					w.spaces[ns.Name] = ns.Labels
					must(t, s.SetNamespace(ns))
				}
			case 4:
				for _, b := range late.Bind {
					if r.Intn(5) == 0 && w.pods[b.Pod.String()].Node == b.Node && !w.pods[b.Pod.String()].Finished {
						p := w.pods[b.Pod.String()]
						p.Node, p.Share.Device = "", 0
						w.pods[p.Key()] = p
						s.Unbind(b)
					}
				}
			case 5, 6:
				dropped, err := s.Commit(late)
				if err != nil {
					fail("%v", err)
				}

				out := map[PodRef]error{}
				for _, d := range dropped {
					out[d.Pod] = d.Err
				}

				for _, b := range late.Bind {
					p, ok := w.pods[b.Pod.String()]
					_, there := w.nodes[b.Node]
					var want error
					switch {
					case !ok || p.Finished || p.Terminating:
						want = ErrNoPod
					case p.Node != "":
						want = ErrBound
					case len(p.Gates) > 0:
						want = ErrNoPod
					case !there:
						want = ErrNoNode
					case !w.fits(p, b.Node):
						want = ErrNoRoom
					case p.Share.Milli > 0 && b.Device == 0: // it asked for no share when it was planned
						b.Device = w.deviceFor(p, b.Node, nil)
					case p.Share.Milli > 0:
						left, open := w.freeShares(b.Node, nil)[b.Device]
						if w.freeAmount(b.Node, "gpu", nil) < p.Requests["gpu"] || open && left < p.Share.Milli ||
							!open && w.freeAmount(b.Node, "gpu", nil) <= p.Requests["gpu"] {
							want = ErrNoRoom
						}
					}

					if !errors.Is(out[b.Pod], want) {
						fail("%v: dropped with %v, want %v", b, out[b.Pod], want)
					}

					if want == nil {
						p.Node, p.Share.Device = b.Node, b.Device
						w.pods[p.Key()] = p
					}
				}
			default:
				p := randomPod(r)
				w.pods[p.Key()] = p
				err = s.SetPod(p)
			}

			if err != nil {
				fail("%v", err)
			}

			order := []PodRef{}
			for _, i := range r.Perm(20)[:r.Intn(20)] {
				order = append(order, numberedPodRef(i))
			}

			plan := w.checkPlan(fail, s, order)
			if r.Intn(3) == 0 {
				late = plan
			}

			w.checkQueries(fail, s)
		}

		fresh, _ := New(Config{})
		for ns, l := range w.spaces {
			must(t, fresh.SetNamespace(clusterparts.Namespace{Name: ns, Labels: l}))
		}

		for _, key := range slices.Sorted(maps.Keys(w.pods)) {
			fresh.SetPod(w.pods[key])
		}

		for _, n := range w.nodes {
			fresh.SetNode(n)
		}

		a, b := s.Plan(nil, PlanOptions{}), fresh.Plan(nil, PlanOptions{})
		if !reflect.DeepEqual(a.Bind, b.Bind) {
			t.Fatalf("seed %d: %v after changes, %v from the start", seed, a.Bind, b.Bind)
		}
	}
}

func (w *oracle) checkQueries(fail func(string, ...any), s *State) {
	var lost []PodRef
	pending := 0
	for _, key := range slices.Sorted(maps.Keys(w.pods)) {
		p := w.pods[key]
		if _, there := w.nodes[p.Node]; p.Node != "" && !there && !p.Finished {
			lost = append(lost, p.Ref())
		}

		if p.Node == "" && !p.Finished && !p.Terminating && len(p.Gates) == 0 {
			pending++
		}

		if got, ok := s.Pod(p.Ref()); !ok || !reflect.DeepEqual(got, p) {
			fail("pod %s is %+v, want %+v", key, got, p)
		}

		d := s.Explain(p.Ref())
		feasible := 0
		others := w.clone() // a pod does not conflict with itself
		delete(others.pods, key)

		for name := range w.nodes {
			why := others.firstRefusal(p, name, nil)
			if why == "" {
				feasible++
			}
			all := s.ExplainNode(p.Ref(), name)
			if (why == "") != (len(all) == 0) || why != "" && oracleReason(all[0].Refusal) != why {
				fail("pod %s on node %s: %v, want %q first", key, name, all, why)
			}
		}

		if d.Feasible != feasible || d.Nodes != len(w.nodes) {
			fail("pod %s: %v, want %d feasible", key, d, feasible)
		}
	}

	if got := s.Lost(); !slices.Equal(got, lost) {
		fail("lost %v, want %v", got, lost)
	}

	st := s.Stats()
	if st.Pending != pending || st.Lost != len(lost) || st.Nodes != len(w.nodes) || st.Pods != len(w.pods) {
		fail("%+v, want %d pending, %d lost, %d nodes, %d pods", st, pending, len(lost), len(w.nodes), len(w.pods))
	}
}
