package scheduler

import (
	"fmt"
	"math/rand"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

// Whenever the queue has nothing to try, no queued pod fits anywhere: with affinity, taints, quotas and storage, or
// with preemption.
func TestNoConstrainedPodIsStranded(t *testing.T) {
	for seed := range scale.Seeds(t, 600) {
		r := rand.New(rand.NewSource(int64(seed)))
		s, q, now := newTestState(t), newTestQueue(t), start
		preempt, others, quotas, storage := r.Intn(2) == 0, r.Intn(2) == 0, r.Intn(2) == 0, false
		storage = !preempt && r.Intn(2) == 0

		opts := PlanOptions{}
		if preempt {
			opts.Preempt = PreemptLower
		}

		term := func() []PodTerm {
			return []PodTerm{{Selector: mustParseSelector(t, pickRandom(r, "app=x", "app=y")), TopologyKey: "z"}}
		}

		for step := range 80 {
			switch op := r.Intn(13); {
			case op < 2:
				n := Node{
					Name:        fmt.Sprint("n", r.Intn(4)),
					Labels:      clusterparts.Labels{"z": fmt.Sprint(r.Intn(2))},
					Allocatable: Resources{"cpu": int64(2 + r.Intn(4)), AttachLimit + "d": 1},
				}
				if r.Intn(4) == 0 {
					n.Taints = []Taint{{Key: "t", Effect: NoSchedule}}
				}
				must(t, s.SetNode(n))
			case op == 2 && r.Intn(3) == 0:
				must(t, s.DeleteNode(fmt.Sprint("n", r.Intn(4))))
			case op < 5:
				ref := PodRef{"d", fmt.Sprint("p", r.Intn(14))}
				q.Delete(ref)
				must(t, s.DeletePod(ref.String()))
			case op < 9:
				p := Pod{
					Namespace: "d",
					Name:      fmt.Sprint("p", r.Intn(14)),
					Requests:  Resources{"cpu": int64(1 + r.Intn(3))},
					Priority:  r.Int31n(3),
					Labels:    clusterparts.Labels{"app": pickRandom(r, "x", "y", "w")},
				}
				if _, there := s.Pod(p.Ref()); there {
					continue
				}

				if others && r.Intn(3) == 0 {
					p.PodAntiAffinity = term()
				}
				if others && r.Intn(3) == 0 {
					p.PodAffinity = term()
				}
				if storage && r.Intn(2) == 0 {
					p.Claims = []string{fmt.Sprint("c", r.Intn(4))}
				}

				must(t, s.SetPod(p))
				q.Add(p.Ref(), p.Priority, false)
			case op == 9 && quotas && !preempt:
				must(t, s.SetQuota(Quota{Namespace: "d", Name: "q", Hard: Resources{"cpu": int64(r.Intn(12))}}))
			case op == 10 && storage:
				must(t, s.SetStorageClass(StorageClass{Name: "k", Late: true, Driver: "d"}))
			case op == 11 && storage:
				must(t, s.SetVolume(Volume{
					Name:     fmt.Sprint("v", r.Intn(5)),
					Class:    "k",
					Capacity: int64(1 + r.Intn(3)),
					Driver:   "d",
				}))
			case op == 12 && storage:
				must(t, s.SetClaim(Claim{
					Namespace: "d",
					Name:      fmt.Sprint("c", r.Intn(4)),
					Class:     "k",
					Request:   int64(r.Intn(3)),
					Modes:     []string{ReadWriteOncePod}[:r.Intn(2)],
				}))
			}

			q.Event(s.Changed())
			for tries := 0; drainQueue(t, s, q, &now, opts); tries++ {
				if tries > 300 {
					t.Fatalf("seed %d step %d: the queue never rests", seed, step)
				}
			}

			if plan := s.Plan(nil, PlanOptions{Preempt: opts.Preempt, Now: now}); len(plan.Bind) > 0 {
				why, _ := q.Why(plan.Bind[0].Pod)
				t.Fatalf("seed %d step %d: %v waits for nothing; it was told %q", seed, step, plan.Bind, why)
			}
		}
	}
}

// drainQueue advances the time by an hour, tries the ready pods and deletes victims at once. It reports whether any pod
// was ready.
func drainQueue(t *testing.T, s *State, q *Queue, now *time.Time, opts PlanOptions) bool {
	*now = now.Add(time.Hour)
	var batch []PodRef
	for ref, ok := q.Next(*now); ok; ref, ok = q.Next(*now) {
		batch = append(batch, ref)
	}

	if len(batch) == 0 {
		return false
	}

	opts.Now = *now
	plan := s.Plan(batch, opts)
	dropped, err := s.Commit(plan)
	must(t, err)
	if len(dropped) > 0 {
		t.Fatal(dropped)
	}

	for _, b := range plan.Bind {
		q.Done(b.Pod)
	}

	for ref, why := range plan.Unplaced {
		q.Failed(ref, why, *now)
	}

	for _, e := range plan.Evict {
		must(t, s.DeletePod(e.Pod.String()))
		q.Delete(e.Pod)
	}

	q.Event(s.Changed())
	return true
}

// Changes in a fork, and plans that are rolled back, wake no pod.
func TestSimulationsWakeNoPod(t *testing.T) {
	s := newTestState(t)
	must(t, s.SetNode(Node{Name: "a", Allocatable: Resources{"cpu": 1}}))
	must(t, s.SetGang(Gang{Namespace: "d", Name: "g", Min: 2}))
	must(t, s.SetQuota(Quota{Namespace: "d", Name: "q", Hard: Resources{"cpu": 9}}))
	addGangWorkers(t, s, "g", 2, 0)
	s.Changed()
	try := s.Fork()
	must(t, try.SetPod(Pod{Namespace: "d", Name: "b", Node: "a"}))
	must(t, try.DeletePod("d/b"))
	_, err := s.Commit(s.Plan(nil, PlanOptions{}))
	must(t, err)
	s.Consolidate(MoveOptions{})
	if c := s.Changed(); c.state != nil {
		t.Errorf("%+v", c)
	}
}

// A group of waiting pods is split when a new anti-affinity term matches only some of them.
func TestRegroupOnNewAntiAffinity(t *testing.T) {
	s, q, now := newTestState(t), newTestQueue(t), start
	for i, app := range []string{"y", "w"} {
		p := Pod{
			Namespace: "d",
			Name:      app,
			Labels:    clusterparts.Labels{"app": app},
			Priority:  int32(2 - i),
			Requests:  Resources{"cpu": 1},
		}
		must(t, s.SetPod(p))
		q.Add(p.Ref(), p.Priority, false)
	}

	q.Event(s.Changed())
	drainQueue(t, s, q, &now, PlanOptions{})
	must(t, s.SetNode(Node{Name: "full", Labels: clusterparts.Labels{"z": "0"}}))
	must(t, s.SetPod(Pod{
		Namespace:       "d",
		Name:            "b",
		Node:            "full",
		PodAntiAffinity: []PodTerm{{Selector: mustParseSelector(t, "app=y"), TopologyKey: "z"}},
	}))

	q.Event(s.Changed())
	drainQueue(t, s, q, &now, PlanOptions{})
	must(t, s.SetNode(Node{Name: "new", Labels: clusterparts.Labels{"z": "0"}, Allocatable: Resources{"cpu": 1}}))
	q.Event(s.Changed())
	drainQueue(t, s, q, &now, PlanOptions{})
	if p, _ := s.Pod(PodRef{"d", "w"}); p.Node != "new" {
		t.Errorf("w waits, though only y is kept away: %+v", p)
	}
}

// The pod that goes is on another node than the victim, and may be the last one with its anti-affinity term.
func TestPreemptorIsWokenWhenItsZoneOpens(t *testing.T) {
	for _, blockerHasTerm := range []bool{false, true} {
		s, q, now := newTestState(t), newTestQueue(t), time.Unix(1, 0)
		zone := clusterparts.Labels{"zone": "a"}
		must(t, s.SetNode(Node{Name: "small", Labels: zone, Allocatable: Resources{"cpu": 1}}))
		must(t, s.SetNode(Node{Name: "large", Labels: zone, Allocatable: Resources{"cpu": 2}}))
		must(t, s.SetPod(Pod{Namespace: "d", Name: "victim", Node: "large", Requests: Resources{"cpu": 2}}))

		p := Pod{Namespace: "d", Name: "p", Priority: 1, Labels: clusterparts.Labels{"app": "p"}}
		p.Requests = Resources{"cpu": 2}
		blocker := Pod{Namespace: "d", Name: "blocker", Node: "small", Priority: 2}
		blocker.Labels = clusterparts.Labels{"app": "b"}
		if blockerHasTerm {
			blocker.PodAntiAffinity = []PodTerm{{Selector: mustParseSelector(t, "app=p"), TopologyKey: "zone"}}
		} else {
			p.PodAntiAffinity = []PodTerm{{Selector: mustParseSelector(t, "app=b"), TopologyKey: "zone"}}
		}

		must(t, s.SetPod(blocker))
		must(t, s.SetPod(p))
		q.Event(s.Changed())
		q.Add(p.Ref(), p.Priority, false)
		q.Next(now)
		q.Failed(p.Ref(), s.Plan(nil, PlanOptions{Preempt: PreemptLower}).Unplaced[p.Ref()], now)

		must(t, s.DeletePod(blocker.Key()))
		q.Event(s.Changed())
		if q.Woken() != 1 {
			t.Errorf("blockerHasTerm %v: woken %d times", blockerHasTerm, q.Woken())
		}
	}
}
