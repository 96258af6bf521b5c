package scheduler

import (
	"testing"

	"github.com/clusterparts/clusterparts"
)

func TestDaemonSetPods(t *testing.T) {
	s := newTestState(t)
	must(t, s.SetNode(Node{
		Name:          "a",
		Labels:        clusterparts.Labels{"disk": "ssd"},
		Unschedulable: true,
		Allocatable:   Resources{"cpu": 1},
	}))

	must(t, s.SetNode(Node{
		Name:   "b",
		Labels: clusterparts.Labels{"disk": "ssd"},
		Taints: []Taint{{Key: "x", Effect: NoSchedule}},
	}))

	must(t, s.SetNode(Node{Name: "c"}))
	pods := s.DaemonSetPods(Pod{
		Namespace:    "d",
		Name:         "agent",
		NodeSelector: clusterparts.Labels{"disk": "ssd"},
		Requests:     Resources{"cpu": 1},
	})
	if len(pods) != 1 || pods[0].Name != "agent-a" {
		t.Fatalf("%+v", pods)
	}

	must(t, s.SetPod(pods[0]))
	if plan := s.Plan(nil, PlanOptions{}); len(plan.Bind) != 1 || plan.Bind[0].Node != "a" {
		t.Errorf("%+v", plan)
	}
}
