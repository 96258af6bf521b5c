package scheduler

import (
	"encoding/json"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
)

func TestBoundPodCountsWhateverIsUnread(t *testing.T) {
	for _, c := range []struct{ spec, port, unread string }{
		{spec: `"initContainers":[{"name":"s","restartPolicy":"Always","ports":[{"hostPort":80}]}],`},
		{port: `,{"hostPort":80,"hostIP":"0.0.0.0"},{"hostPort":80,"hostIP":"::"}`},
		{spec: `"tolerations":[{"key":"sla","operator":"Lt","value":"950"}],`},
		{port: `,{"hostPort":80}`, unread: "spec.containers[0].ports[1].hostPort"},
		{spec: `"tolerations":[{"key":"sla","operator":"Like"}],`, unread: "spec.tolerations[0].operator"},
		{spec: `"later":{"a":1},`, unread: "spec.later"},
		{spec: `"priority":"high",`, unread: "spec.priority"},
		{spec: `"overhead":{"memory":"much"},`, unread: "spec.overhead[memory]"},
		{spec: `"volumes":[{"persistentVolumeClaim":"data"}],`, unread: "spec.volumes[0]"},
	} {
		decode := func(node string) (p Pod, err error) {
			err = json.Unmarshal(fmt.Appendf(nil, `{"metadata":{"name":"runs"},"spec":{%s"nodeName":%q,
				"containers":[{"name":"c","ports":[{"hostPort":80}%s],"resources":{"requests":{"cpu":4}}}]}}`, c.spec, node, c.port), &p)
			return p, err
		}

		if _, err := decode(""); (err != nil) != (c.unread != "") {
			t.Errorf("%v, pending: %v", c, err)
		}

		p, err := decode("n")
		must(t, err)
		s := newTestState(t)
		must(t, s.SetNode(Node{Name: "n", Allocatable: Resources{"cpu": 4000}}))
		must(t, s.SetPod(p))
		must(t, s.SetPod(Pod{Namespace: "d", Name: "cpu", Requests: Resources{"cpu": 1}}))
		must(t, s.SetPod(Pod{Namespace: "d", Name: "port", HostPorts: []HostPort{{Port: 80}}}))
		if plan := s.Plan(nil, PlanOptions{}); len(plan.Bind) > 0 || strings.Join(p.Unread, " ") != c.unread {
			t.Errorf("%v: binds %v, unread %v", c, plan.Bind, p.Unread)
		}
	}
}

func TestSetPodSalvagesEveryField(t *testing.T) {
	labels := clusterparts.Labels{"app": "a", "-": ""}
	p := Pod{
		Namespace:       "d",
		Name:            "p",
		Node:            "n",
		Labels:          labels,
		NodeSelector:    labels,
		Gang:            "!",
		Nominated:       "!",
		DaemonSet:       "!",
		Gates:           []string{"!"},
		Requests:        Resources{"cpu": -1, "memory": 5, "pods": 1},
		Share:           Share{Resource: "gpu", Milli: 1200},
		Tolerations:     []Toleration{{}},
		NodeAffinity:    []NodeTerm{{Names: []clusterparts.Requirement{{}}}},
		PreferNodes:     []PreferredNodes{{}},
		PreferPods:      []PreferredPods{{}},
		PodAffinity:     []PodTerm{{}},
		PodAntiAffinity: []PodTerm{{}, {TopologyKey: "zone"}},
		Spread:          []Spread{{}},
		HostPorts:       []HostPort{{}, {Port: 1}, {Port: 1}},
	}

	s, before := newTestState(t), p.clone()
	must(t, s.SetPod(Pod{Namespace: "d", Name: "p", Node: "n", Requests: Resources{"cpu": 3}}))
	must(t, s.SetPod(p))
	got, _ := s.Pod(p.Ref())
	must(t, got.Validate())
	if !maps.Equal(got.Requests, Resources{"cpu": 3, "memory": 5, "gpu": 2}) || len(got.Labels) != 1 ||
		len(got.HostPorts) != 1 || len(got.PodAntiAffinity) != 1 {
		t.Errorf("%+v", got)
	}

	if !reflect.DeepEqual(p, before) {
		t.Errorf("the argument was changed to %+v", p)
	}
}

func decodeBoundPod(t *testing.T, spec string) (p Pod) {
	t.Helper()
	must(t, json.Unmarshal([]byte(`{"metadata":{"name":"p"},"spec":{"nodeName":"n",`+spec+`}}`), &p))
	return p
}

func TestUnreadUpdateKeepsRequestsAndShare(t *testing.T) {
	known := Pod{
		Namespace: "default",
		Name:      "p",
		Node:      "n",
		Requests:  Resources{"cpu": 3},
		Share:     Share{Resource: "gpu", Milli: 600, Device: 2},
	}

	for _, containers := range []string{
		`1`, `[1]`, `[{"resources":"large"}]`, `[{"resources":{"requests":{"cpu":"x","gpu":"x"}}}]`,
	} {
		s := newTestState(t)
		must(t, s.SetNode(Node{Name: "n", Allocatable: Resources{"cpu": 4, "gpu": 2}}))
		must(t, s.SetPod(known))
		must(t, s.SetPod(decodeBoundPod(t, `"containers":`+containers)))
		if got, _ := s.Pod(known.Ref()); !maps.Equal(got.Requests, known.Requests) || got.Share != known.Share {
			t.Errorf("%s: holds %v and %v, unread %v", containers, got.Requests, got.Share, got.Unread)
		}
	}
}

func TestPodWithUnreadConstraintIsNotMoved(t *testing.T) {
	for spec, moves := range map[string]int{
		`"containers":[{"later":1}]`:                   1,
		`"containers":[{"ports":80}]`:                  0,
		`"containers":[{"resources":"large"}]`:         0,
		`"volumes":[{"persistentVolumeClaim":"data"}]`: 0,
	} {
		s := newTestState(t)
		must(t, s.SetNode(Node{Name: "n"}))
		must(t, s.SetNode(Node{Name: "spare"}))
		must(t, s.SetPod(decodeBoundPod(t, spec)))
		if m := s.Drain("n", MoveOptions{}); len(m.Moves) != moves || len(m.Stuck) != 1-moves {
			t.Errorf("%s: %+v", spec, m)
		}
	}
}

func TestUnreadTolerationNeitherEvictsNorMoves(t *testing.T) {
	s := newTestState(t)
	must(t, s.SetNode(Node{Name: "spare"}))
	for _, key := range []string{"sla", "other"} {
		must(t, s.SetNode(Node{Name: key, Taints: []Taint{{Key: key, Value: "1", Effect: NoExecute}}}))
		must(t, s.SetPod(Pod{
			Namespace:   "d",
			Name:        key,
			Node:        key,
			Tolerations: []Toleration{{Key: "sla", Operator: "Like"}},
		}))
	}

	if due := s.Evictions(time.Unix(1, 0)); len(due) != 1 || due[0].Node != "other" {
		t.Errorf("evictions: %v", due)
	}
	if m := s.Drain("sla", MoveOptions{}); len(m.Moves) > 0 || len(m.Stuck) != 1 {
		t.Errorf("drain: %+v", m)
	}
}

func TestNodeCountsWhateverIsUnread(t *testing.T) {
	for _, c := range []struct{ spec, amount, unread, diagnosis string }{
		{`"later":1`, "", "spec.later", "1/1 nodes"},
		{"", `,"example.com/x":"some"`, "status.allocatable[example.com/x]", "1/1 nodes"},
		{"", `,"pods":"some"`, "status.allocatable[pods]", "0/1 nodes: 1 cordoned"},
		{`"taints":[{"key":"k","effect":"NoAdmit"}]`, "", "spec.taints[0].effect", "0/1 nodes: 1 taint k:NoSchedule"},
		{`"taints":[{"effect":"NoExecute"}]`, "", "spec.taints[0].key", "0/1 nodes: 1 cordoned"},
		{`"unschedulable":"yes"`, "", "spec.unschedulable", "0/1 nodes: 1 cordoned"},
	} {
		var n Node
		must(t, json.Unmarshal(
			[]byte(`{"metadata":{"name":"n"},"spec":{`+c.spec+`},"status":{"allocatable":{"cpu":1`+c.amount+`}}}`), &n,
		))
		must(t, n.Validate())
		s := newTestState(t)
		must(t, s.SetNode(n))
		must(t, s.SetPod(Pod{Namespace: "d", Name: "p", Requests: Resources{"cpu": 1}}))
		n, _ = s.Node("n")

		got := s.Explain(PodRef{"d", "p"}).String()
		if got != c.diagnosis || !slices.Equal(n.Unread, []string{c.unread}) {
			t.Errorf("%v: %s, unread %v", c, got, n.Unread)
		}
	}
}
