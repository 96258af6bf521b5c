package scheduler

import (
	"fmt"
	"testing"
)

func TestQuota(t *testing.T) {
	s, q := newTestState(t), newTestQueue(t)
	must(t, s.SetNode(Node{Name: "n", Allocatable: Resources{"cpu": 100}}))
	for i := range 4 {
		must(t, s.SetPod(Pod{Namespace: "d", Name: fmt.Sprint(i), Requests: Resources{"cpu": 2}}))
		must(t, s.SetPod(Pod{Namespace: "e", Name: fmt.Sprint(i), Requests: Resources{"cpu": 2}}))
	}

	must(t, s.SetQuota(Quota{Namespace: "d", Name: "q", Hard: Resources{"cpu": 5}}))
	plan := s.Plan(nil, PlanOptions{Preempt: PreemptLower})
	if len(plan.Bind) != 6 || plan.Unplaced[PodRef{"d", "3"}].String() != "0/1 nodes: 1 quota of cpu used up" {
		t.Fatalf("%+v", plan)
	}

	_, err := s.Commit(plan)
	must(t, err)
	q.Add(PodRef{"d", "3"}, 0, false)
	ref, _ := q.Next(start)
	q.Failed(ref, s.Plan([]PodRef{ref}, PlanOptions{}).Unplaced[ref], start)
	q.Event(s.Changed())
	must(t, s.DeletePod("e/0"))
	q.Event(s.Changed())
	if _, ok := q.NextWake(start); ok {
		t.Error("woken by what another namespace frees")
	}

	must(t, s.DeletePod("d/0"))
	q.Event(s.Changed())
	if _, ok := q.NextWake(start); !ok {
		t.Error("not woken when the quota has room")
	}

	must(t, s.SetQuota(Quota{Namespace: "d", Name: "pods", Hard: Resources{ResourcePods: 1}}))
	if plan := s.Plan(nil, PlanOptions{}); len(plan.Bind) != 0 {
		t.Errorf("with one pod allowed: %+v", plan.Bind)
	}

	must(t, s.DeleteQuota("d/pods"))
	must(t, s.DeleteQuota("d/q"))
	if plan := s.Plan(nil, PlanOptions{}); len(plan.Bind) != 2 {
		t.Errorf("without quotas: %+v", plan.Bind)
	}
}

// A quota counts only the pods of its namespace, whichever was set first. Shares are rounded up to whole devices.
func TestQuotaCountsOwnNamespaceOnly(t *testing.T) {
	s := newTestState(t)
	must(t, s.SetNode(Node{Name: "n", Allocatable: Resources{"cpu": 100, "x/gpu": 8}}))
	must(t, s.SetPod(Pod{Namespace: "d", Name: "runs", Node: "n", Requests: Resources{"cpu": 4}}))

	for _, ns := range []string{"d", "e", "f"} {
		must(t, s.SetQuota(Quota{Namespace: ns, Name: "q", Hard: Resources{"cpu": 5, "x/gpu": 1}}))
	}

	must(t, s.SetPod(Pod{Namespace: "d", Name: "one", Requests: Resources{"cpu": 1}}))
	for i := range 3 {
		must(t, s.SetPod(Pod{
			Namespace: "e",
			Name:      fmt.Sprint("part-", i),
			Share:     Share{Resource: "x/gpu", Milli: 500},
		}))
	}

	plan := s.Plan(nil, PlanOptions{})
	if len(plan.Bind) != 3 || plan.Unplaced[PodRef{"e", "part-2"}].String() != "0/1 nodes: 1 quota of x/gpu used up" {
		t.Errorf("%+v", plan)
	}
}
