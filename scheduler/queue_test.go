package scheduler

import (
	"fmt"
	"math/rand"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

var start = time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)

// For each filter, a pod that fails only that filter is woken by the change that fixes it and by no other, even if the
// change arrives while the pod is in flight.
func TestWokenByTheRightChange(t *testing.T) {
	full := Node{Name: "n", Allocatable: Resources{"cpu": 2, "memory": 2, "pods": 2}}
	with := func(f func(*Node)) Node {
		n := full.clone()
		if n.Labels == nil {
			n.Labels = clusterparts.Labels{}
		}
		f(&n)
		return n
	}

	plain := Pod{Namespace: "d", Name: "p", Requests: Resources{"cpu": 1}}
	pod := func(f func(*Pod)) Pod {
		p := plain.clone()
		f(&p)
		return p
	}

	holder := func(name string, cpu int64) Pod {
		return Pod{Namespace: "d", Name: name, Node: "n", Requests: Resources{"cpu": cpu}}
	}

	type change = func(*State) error
	set := func(n Node) change { return func(s *State) error { return s.SetNode(n) } }
	for name, c := range map[string]struct {
		node    Node
		bound   []Pod
		pod     Pod
		filter  Filter
		useless []change
		helps   change
	}{
		"cordon": {with(func(n *Node) { n.Unschedulable = true }), nil, plain, FilterCordon,
			[]change{set(with(func(n *Node) { n.Unschedulable = true; n.Labels["a"] = "b" })),
				set(with(func(n *Node) { n.Unschedulable = true; n.Allocatable["cpu"] = 9 }))},
			set(full)},
		"taint": {with(func(n *Node) {
			n.Taints = []Taint{{Key: "k", Value: "v", Effect: NoSchedule}}
		}), nil, plain, FilterTaint,
			[]change{set(with(func(n *Node) { n.Taints = []Taint{{Key: "k", Value: "w", Effect: NoExecute}} }))},
			set(with(func(n *Node) { n.Taints = []Taint{{Key: "k", Value: "v", Effect: PreferNoSchedule}} }))},
		"selector": {full, nil, pod(func(p *Pod) { p.NodeSelector = clusterparts.Labels{"a": "b"} }), FilterSelector,
			[]change{
				set(with(func(n *Node) { n.Labels["a"] = "c" })),
				set(with(func(n *Node) { n.Allocatable["cpu"] = 9 })),
			},
			set(with(func(n *Node) { n.Labels["a"] = "b" }))},
		"capacity": {full, nil, pod(func(p *Pod) { p.Requests = Resources{"cpu": 3} }), FilterCapacity,
			[]change{
				set(with(func(n *Node) { n.Allocatable["memory"] = 9 })),
				set(with(func(n *Node) { n.Labels["a"] = "c" })),
			},
			set(with(func(n *Node) { n.Allocatable["cpu"] = 3 }))},
		"another node": {full, nil, pod(func(p *Pod) { p.Requests = Resources{"cpu": 3} }), FilterCapacity,
			[]change{set(Node{Name: "small", Allocatable: Resources{"cpu": 2}})},
			set(Node{Name: "large", Allocatable: Resources{"cpu": 3}})},
		"resources": {full, []Pod{holder("a", 1), holder("b", 1)}, pod(func(p *Pod) {
			p.Requests = Resources{"cpu": 2}
		}), FilterResources,
			[]change{func(s *State) error { return s.DeletePod("d/a") }}, // frees one of the two that it needs
			func(s *State) error { return s.DeletePod("d/b") }},
		"pods": {full, []Pod{holder("a", 0), holder("b", 0)}, plain, FilterResources,
			[]change{set(with(func(n *Node) { n.Allocatable["cpu"] = 9 }))},
			func(s *State) error { p := holder("a", 0); p.Finished = true; return s.SetPod(p) }},
	} {
		for _, during := range []bool{false, true} {
			t.Run(fmt.Sprint(name, ", while tried: ", during), func(t *testing.T) {
				s, q := newTestState(t), newTestQueue(t)
				must(t, s.SetNode(c.node))
				for _, p := range c.bound {
					must(t, s.SetPod(p))
				}

				must(t, s.SetPod(c.pod))
				s.Changed()
				q.Add(c.pod.Ref(), 0, false)

				now := start
				try := func() Diagnosis {
					t.Helper()
					ref, ok := q.Next(now)
					if !ok || ref != c.pod.Ref() {
						t.Fatalf("next is %v, %v", ref, ok)
					}
					return s.Plan([]PodRef{ref}, PlanOptions{}).Unplaced[ref]
				}

				why := try()
				for r := range why.Refused {
					if r.Filter != c.filter {
						t.Fatalf("refused by %v, the case is about %v", r, c.filter)
					}
				}

				if !during {
					q.Failed(c.pod.Ref(), why, now)
				}

				for i, f := range c.useless {
					must(t, f(s))
					q.Event(s.Changed())
					if !during && q.Woken() != 0 {
						t.Fatalf("change %d, which cannot help, woke it", i)
					}
				}

				if !during {
					must(t, c.helps(s))
					q.Event(s.Changed())
					if q.Woken() != 1 {
						t.Fatal("it was not woken")
					}
				} else {
					q.Failed(c.pod.Ref(), why, now)
					if _, ok := q.NextWake(now); ok {
						t.Fatal("changes that cannot help, while it was tried, woke it")
					}

					q.Event(Change{}) // an empty change
					q.Add(c.pod.Ref(), 0, true)
					why = try()
					must(t, c.helps(s))
					q.Event(s.Changed())
					q.Failed(c.pod.Ref(), why, now)
				}

				if _, ok := q.Next(now); ok {
					t.Error("it was woken before its back-off")
				}

				at, ok := q.NextWake(now)
				if !ok || at.Before(now.Add(100*time.Millisecond)) {
					t.Errorf("next wake at %v, %v", at.Sub(now), ok)
				}

				now = at
				ref, ok := q.Next(now)
				if !ok {
					t.Fatal("it was not woken")
				}

				if plan := s.Plan([]PodRef{ref}, PlanOptions{}); len(plan.Bind) != 1 {
					t.Errorf("woken in vain: %v", plan.Unplaced[ref])
				}
			})
		}
	}
}

func TestQueueOrder(t *testing.T) {
	q := newTestQueue(t)
	for i, prio := range []int32{0, 5, 0, 5, 1} {
		q.Add(PodRef{"d", fmt.Sprint(i)}, prio, false)
	}

	q.Add(PodRef{"d", "0"}, 0, false) // again: it stays
	q.Delete(PodRef{"d", "4"})
	q.Delete(PodRef{"d", "none"})

	got := ""
	for {
		ref, ok := q.Next(start)
		if !ok {
			break
		}
		got += ref.Name
		q.Done(ref)
	}

	if got != "1302" || q.Len() != 0 {
		t.Errorf("order %s, %d left", got, q.Len())
	}
}

func TestBackoffGrowsAndEnds(t *testing.T) {
	q := newTestQueue(t)
	ref := PodRef{"d", "p"}
	q.Add(ref, 0, false)

	now := start
	for _, want := range []time.Duration{100, 200, 400, 800, 1600, 3200, 6400, 10000, 10000} {
		if _, ok := q.Next(now); !ok {
			t.Fatal("not there")
		}
		q.Retry(ref, now)
		at, ok := q.NextWake(now)
		if !ok || at.Sub(now) != want*time.Millisecond {
			t.Fatalf("back-off %v, want %v ms", at.Sub(now), want)
		}
		now = at
	}
}

// A change wakes only as many equivalent pods as fit. If one is deleted before its attempt, another is woken.
func TestWakesOnlyAsManyAsFit(t *testing.T) {
	s, q := newTestState(t), newTestQueue(t)
	for i := range 100 {
		p := Pod{Namespace: "d", Name: fmt.Sprintf("%02d", i), Requests: Resources{"cpu": 2}}
		must(t, s.SetPod(p))
		q.Add(p.Ref(), 0, false)
	}

	now := start
	round := func() (placed int) {
		for {
			ref, ok := q.Next(now)
			if !ok {
				return placed
			}

			plan := s.Plan([]PodRef{ref}, PlanOptions{})
			if why, no := plan.Unplaced[ref]; no {
				q.Failed(ref, why, now)
				continue
			}

			if d, err := s.Commit(plan); err != nil || len(d) > 0 {
				t.Fatal(d, err)
			}

			q.Done(ref)
			placed++
		}
	}

	if n := round(); n != 0 {
		t.Fatalf("%d placed on no nodes", n)
	}

	must(t, s.SetNode(Node{Name: "n", Allocatable: Resources{"cpu": 7}}))
	q.Event(s.Changed())
	if q.Woken() != 3 {
		t.Errorf("%d woken, there is room for 3", q.Woken())
	}

	q.Delete(PodRef{"d", "01"}) // one of the woken pods
	must(t, s.DeletePod("d/01"))
	now = now.Add(time.Second)
	if n := round(); n != 3 || q.Woken() != 4 {
		t.Errorf("%d placed, %d woken", n, q.Woken())
	}

	now = now.Add(time.Hour)
	if n := round(); n != 0 {
		t.Errorf("%d more placed", n)
	}
}

func TestRoomOfANominatedPodWakesAHigherPriority(t *testing.T) {
	for _, isInFlight := range []bool{false, true} {
		s, q := newTestState(t), newTestQueue(t)
		all := Resources{"cpu": 1}
		victim := Pod{Namespace: "d", Name: "victim", Requests: all, Node: "n"}
		nominated := Pod{Namespace: "d", Name: "nominated", Requests: all, Priority: 1, Nominated: "n"}
		urgent := Pod{Namespace: "d", Name: "urgent", Requests: all, Priority: 2}

		must(t, s.SetNode(Node{Name: "n", Allocatable: all}))
		for _, p := range []Pod{victim, nominated, urgent} {
			must(t, s.SetPod(p))
		}
		q.Event(s.Changed())

		q.Add(urgent.Ref(), urgent.Priority, false)
		ref, _ := q.Next(start)
		why, isUnplaced := s.Plan([]PodRef{ref}, PlanOptions{}).Unplaced[ref]
		if !isUnplaced {
			t.Fatal("the pod fits beside the victim")
		}

		if !isInFlight {
			q.Failed(ref, why, start)
		}
		must(t, s.DeletePod(victim.Ref().String()))
		q.Event(s.Changed())
		if isInFlight {
			q.Failed(ref, why, start)
		}

		if _, isWoken := q.Next(start.Add(time.Hour)); !isWoken {
			t.Errorf("the pod still waits; it was in flight: %v", isInFlight)
		}
	}
}

// TestNoPodIsStranded runs a State and a Queue through random changes: whenever the queue has nothing more to try,
// no pod in it fits anywhere.
func TestNoPodIsStranded(t *testing.T) {
	scale.Gate(t)

	woken, placed, evicted := uint64(0), uint64(0), 0
	for seed := range scale.Seeds(t, 500) {
		r := rand.New(rand.NewSource(int64(seed)))
		s, q := newTestState(t), newTestQueue(t)
		now := start
		for step := range 60 {
			for range 1 + r.Intn(3) {
				switch r.Intn(8) {
				case 0, 1:
					must(t, s.SetNode(randomNode(r)))
				case 2:
					must(t, s.DeleteNode(fmt.Sprint("n", r.Intn(7))))
				case 3, 4:
					ref := numberedPodRef(r.Intn(20))
					must(t, s.DeletePod(ref.String()))
					q.Delete(ref)
				default:
					p := randomPod(r)
					if r.Intn(5) == 0 {
						p.Gang = "g"
					}

					old, had := s.Pod(p.Ref())
					must(t, s.SetPod(p))
					if p.Pending() {
						q.Add(p.Ref(), p.Priority, had && !p.SameDemand(&old))
					} else {
						q.Delete(p.Ref())
					}
				}

				if r.Intn(6) == 0 {
					must(t, s.SetQuota(Quota{Namespace: "d", Name: "q", Hard: Resources{"cpu": int64(r.Intn(15))}}))
				}
				if r.Intn(6) == 0 {
					must(t, s.SetGang(Gang{Namespace: "d", Name: "g", Min: 1 + r.Intn(3)}))
				}
				if r.Intn(2) == 0 {
					q.Event(s.Changed())
				}
			}

			q.Event(s.Changed())
			for { // until nothing more is to be tried
				ref, ok := q.Next(now)
				if !ok {
					at, ok := q.NextWake(now)
					if !ok {
						break
					}
					now = at
					continue
				}

				plan := s.Plan([]PodRef{ref}, PlanOptions{Preempt: pickRandom(r, "", "", PreemptLower)})
				if r.Intn(4) == 0 { // a change while the pod is in flight
					must(t, s.SetNode(randomNode(r)))
					q.Event(s.Changed())
				}

				if why, no := plan.Unplaced[ref]; no {
					if len(plan.Nominate)+len(plan.Release) > 0 {
						_, err := s.Commit(Plan{
							Evict: plan.Evict, Nominate: plan.Nominate, Release: plan.Release, state: plan.state,
						})
						must(t, err)
					}

					q.Failed(ref, why, now)
					for _, e := range plan.Evict {
						must(t, s.DeletePod(e.Pod.String()))
						q.Delete(e.Pod)
						evicted++
					}

					q.Event(s.Changed())
					continue
				}

				d, err := s.Commit(plan)
				must(t, err)
				for _, b := range plan.Bind { // its gang comes with it
					if b.Pod != ref && len(d) == 0 {
						q.Done(b.Pod)
					}
				}

				switch {
				case len(d) > 0:
					q.Retry(ref, now)
				case r.Intn(5) == 0 && len(plan.Bind) == 1: // the binding fails
					s.Unbind(plan.Bind[0])
					q.Retry(ref, now)
					q.Event(s.Changed())
				default:
					q.Done(ref)
					placed++
					q.Event(s.Changed()) // other pods may have affinity to it
				}
			}

			woken += q.Woken()
			if left := s.Plan(nil, PlanOptions{}); len(left.Bind) > 0 {
				t.Fatalf("seed %d step %d: %v fits on %v and waits", seed, step, left.Bind[0].Pod, left.Bind[0].Node)
			}

			if q.Len() != s.Stats().Pending {
				t.Fatalf("seed %d step %d: %d in the queue, %d pending", seed, step, q.Len(), s.Stats().Pending)
			}
		}
	}

	t.Logf("%d placed, %d evicted", placed, evicted)
	if evicted == 0 {
		t.Error("no pod was preempted")
	}
}

func TestQueueConfig(t *testing.T) {
	if _, err := NewQueue(QueueConfig{Backoff: time.Microsecond, MaxBackoff: 48 * time.Hour}); err == nil {
		t.Error("taken")
	}
}

func TestFreedRoomGoesToTheUrgentPodInItsBackoff(t *testing.T) {
	s, q := newTestState(t), newTestQueue(t)
	slot := Resources{"cpu": 1}
	must(t, s.SetNode(Node{Name: "n", Allocatable: slot}))
	must(t, s.SetPod(Pod{Namespace: "d", Name: "first", Node: "n", Requests: slot}))
	now := start
	must(t, s.SetPod(Pod{Namespace: "d", Name: "urgent", Priority: 10, NoPreemption: true, Requests: slot}))
	s.Changed()
	q.Add(PodRef{Namespace: "d", Name: "urgent"}, 10, false)
	urgent, _ := q.Next(now)
	q.Failed(urgent, s.Plan([]PodRef{urgent}, PlanOptions{}).Unplaced[urgent], now)
	must(t, s.DeletePod("d/first"))
	q.Event(s.Changed())
	if ref, ok := q.Next(now); ok {
		t.Fatalf("%v is tried in its backoff, though nobody competes", ref)
	}

	low := PodRef{Namespace: "d", Name: "low"}
	q.Add(low, 0, false)
	for _, want := range []PodRef{urgent, low} {
		if ref, _ := q.Next(now); ref != want {
			t.Fatalf("next is %q, want %s", ref, want)
		}
	}
}
