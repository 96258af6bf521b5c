package scheduler

import (
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"math"
	"net/netip"
	"reflect"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts"
)

func TestParseQuantity(t *testing.T) {
	for s, want := range map[string][2]int64{ // as cpu, as anything else
		"0":         {0, 0},
		"2":         {2000, 2},
		"+2":        {2000, 2},
		"-1":        {-1000, -1},
		"0.5":       {500, 1},
		".5":        {500, 1},
		"5.":        {5000, 5},
		"500m":      {500, 1},
		"1500m":     {1500, 2},
		"100m":      {100, 1},
		"0.1m":      {1, 1},
		"1n":        {1, 1},
		"1u":        {1, 1},
		"1000000u":  {1000, 1},
		"1k":        {1000000, 1000},
		"1e3":       {1000000, 1000},
		"1E3":       {1000000, 1000},
		"1e-3":      {1, 1},
		"1e+2":      {100000, 100},
		"1Ki":       {1024000, 1024},
		"1.5Gi":     {1610612736000, 1610612736},
		"128974848": {128974848000, 128974848},
		"129M":      {129000000000, 129000000},
		"123Mi":     {128974848000, 128974848},
		"0e100000":  {0, 0},
		"1e-100000": {1, 1},
	} {
		for i, resource := range []string{"cpu", "memory"} {
			if got, err := ParseQuantity(resource, s); err != nil || got != want[i] {
				t.Errorf("%s %q: %d, %v, want %d", resource, s, got, err, want[i])
			}
		}
	}

	if got, err := ParseQuantity("memory", "1E"); err != nil || got != 1e18 {
		t.Errorf("1E is exa, not an exponent: %d, %v", got, err)
	}
	if got, err := ParseQuantity("memory", "7Ei"); err != nil || got != 7<<60 {
		t.Errorf("7Ei: %d, %v", got, err)
	}

	for _, s := range []string{
		"", "-", "+", ".", "1.2.3", "1 ", " 1", "1KI", "1K", "1ki", "1i", "e3", "1e", "1e1.5", "--1", "+-1", "0x10",
		"1_000", "NaN",
		"8Ei", "9223372036854775808", "1e19", "1e100000", "1EE", strings.Repeat("1", 200),
	} {
		if got, err := ParseQuantity("memory", s); err == nil {
			t.Errorf("%q was taken as %d", s, got)
		}
	}
}

func FuzzQuantity(f *testing.F) {
	for _, s := range []string{
		"1", "0.5", "500m", "1e3", "1E", "1Ei", "-3", "1e-300", "12345.678Ki", "9223372036854775807",
	} {
		f.Add(s)
	}

	f.Fuzz(func(t *testing.T, s string) {
		for _, resource := range []string{"cpu", "memory"} {
			v, err := ParseQuantity(resource, s)
			if err != nil {
				continue
			}
			if back, err := ParseQuantity(resource, FormatQuantity(resource, v)); err != nil || back != v {
				t.Errorf("%q is %d, written %q, read %d, %v", s, v, FormatQuantity(resource, v), back, err)
			}
		}
	})
}

func TestPodRequestsAreTheEffectiveOnes(t *testing.T) {
	for name, c := range map[string]struct {
		spec string
		want Resources
	}{
		"sum of containers": {
			`"containers":[{"name":"a","resources":{"requests":{"cpu":"100m","memory":"1Gi"}}},{"name":"b","resources":{"requests":{"cpu":1}}}]`,
			Resources{"cpu": 1100, "memory": 1 << 30},
		},
		"an init container that needs more": {`"containers":[{"name":"a","resources":{"requests":{"cpu":"100m","memory":"1Gi"}}}],
			"initContainers":[{"name":"i","resources":{"requests":{"cpu":"2"}}},{"name":"j","resources":{"requests":{"cpu":"1"}}}]`,
			Resources{"cpu": 2000, "memory": 1 << 30}},
		"sidecars stay, and run beside later init containers": {`"containers":[{"name":"a","resources":{"requests":{"cpu":"1"}}}],
			"initContainers":[{"name":"i","resources":{"requests":{"cpu":"2"}}},{"name":"s","restartPolicy":"Always","resources":{"requests":{"cpu":"500m"}}},{"name":"j","resources":{"requests":{"cpu":"2"}}}]`,
			Resources{"cpu": 2500}},
		"sidecars and containers": {`"containers":[{"name":"a","resources":{"requests":{"cpu":"1"}}}],
			"initContainers":[{"name":"s","restartPolicy":"Always","resources":{"requests":{"cpu":"500m"}}}]`,
			Resources{"cpu": 1500}},
		"limits stand for requests": {
			`"containers":[{"name":"a","resources":{"limits":{"cpu":"1","memory":"2Gi"},"requests":{"cpu":"500m"}}}]`,
			Resources{"cpu": 500, "memory": 2 << 30},
		},
		"those of the pod replace, and overhead is on top": {`"containers":[{"name":"a","resources":{"requests":{"cpu":"1","gpu.example/x":"1"}}}],
			"resources":{"requests":{"cpu":"3","gpu.example/x":"7"}},"overhead":{"cpu":"250m"}`,
			Resources{"cpu": 3250, "gpu.example/x": 1}},
		"none": {`"containers":[{"name":"a"}]`, nil},
	} {
		var p Pod
		err := json.Unmarshal([]byte(`{"apiVersion":"v1","kind":"Pod","metadata":{"name":"p"},"spec":{`+c.spec+`}}`),
			&p)
		if err != nil {
			t.Errorf("%s: %v", name, err)
		} else if !maps.Equal(p.Requests, c.want) {
			t.Errorf("%s: %v, want %v", name, p.Requests, c.want)
		}
	}
}

func TestRequestsDuringResize(t *testing.T) {
	const infeasible = `"conditions":[{"type":"PodResizePending","status":"True","reason":"Infeasible"}],`
	held := func(allocated, actuated int) string {
		return fmt.Sprintf(`"allocatedResources":{"cpu":%d},"resources":{"requests":{"cpu":%d}}`, allocated, actuated)
	}

	app := func(allocated, actuated int) string {
		return `"containerStatuses":[{"name":"app","ready":true,` + held(allocated, actuated) + `}]`
	}

	const sidecar = `"initContainers":[{"name":"side","restartPolicy":"Always","resources":{"requests":{"cpu":2}}}],`
	const podLevel = `"resources":{"requests":{"cpu":4}},`
	for name, c := range map[string]struct {
		spec, status string
		cpu          int64
	}{
		"shrinks":                 {"", app(3, 3), 3},
		"admitted, not applied":   {"", app(2, 3), 3},
		"resized twice":           {"", app(4, 1), 4},
		"grows":                   {"", app(1, 1), 2},
		"deferred":                {"", strings.Replace(infeasible, "Infeasible", "Deferred", 1) + app(1, 1), 2},
		"infeasible":              {"", infeasible + app(1, 1), 1},
		"infeasible, old kubelet": {"", `"resize":"Infeasible",` + app(1, 1), 1},
		"sidecar without status":  {sidecar, app(3, 3), 5},
		"moves to the sidecar":    {sidecar, app(3, 3) + `,"initContainerStatuses":[{"name":"side",` + held(1, 1) + `}]`, 4},
		"pod shrinks":             {podLevel + `"overhead":{"cpu":1},`, held(4, 6), 7},
		"pod cannot grow":         {podLevel, infeasible + held(3, 3), 3},
	} {
		var p Pod
		must(t, json.Unmarshal([]byte(`{"metadata":{"name":"p"},"spec":{`+c.spec+
			`"nodeName":"n","containers":[{"name":"app","resources":{"requests":{"cpu":2}}}]},"status":{`+c.status+
			`}}`), &p))
		if p.Requests["cpu"] != 1000*c.cpu || p.Unread != nil {
			t.Errorf("%s: %v, unread %v; want %d cpu", name, p.Requests, p.Unread, c.cpu)
		}
	}
}

const podManifest = `{"apiVersion":"v1","kind":"Pod","metadata":{"namespace":"shop","name":"web-0","labels":{"app":"web"},"uid":"1"},
"spec":{"nodeName":"n1","nodeSelector":{"disk":"ssd"},"priority":7,"serviceAccountName":"x",
"tolerations":[{"key":"k","operator":"Equal","value":"v","effect":"NoExecute","tolerationSeconds":5}],
"schedulingGates":[{"name":"example.com/wait"}],
"affinity":{
 "nodeAffinity":{"requiredDuringSchedulingIgnoredDuringExecution":{"nodeSelectorTerms":[{"matchExpressions":[{"key":"cores","operator":"Gt","values":["8"]}],"matchFields":[{"key":"metadata.name","operator":"NotIn","values":["n7"]}]}]},
  "preferredDuringSchedulingIgnoredDuringExecution":[{"weight":5,"preference":{"matchExpressions":[{"key":"disk","operator":"Exists"}]}}]},
 "podAffinity":{"preferredDuringSchedulingIgnoredDuringExecution":[{"weight":3,"podAffinityTerm":{"topologyKey":"zone","labelSelector":{"matchLabels":{"app":"db"}},"namespaceSelector":{}}}]},
 "podAntiAffinity":{"requiredDuringSchedulingIgnoredDuringExecution":[{"topologyKey":"kubernetes.io/hostname","labelSelector":{},"matchLabelKeys":["app","none"]}],
  "preferredDuringSchedulingIgnoredDuringExecution":[{"weight":4,"podAffinityTerm":{"topologyKey":"zone","namespaces":["x"],"mismatchLabelKeys":["app"],"labelSelector":{"matchExpressions":[{"key":"a","operator":"Exists"}]}}}]}},
"topologySpreadConstraints":[{"maxSkew":2,"topologyKey":"zone","whenUnsatisfiable":"DoNotSchedule","labelSelector":{"matchLabels":{"a":"b"}},"matchLabelKeys":["app"],"minDomains":3,"nodeTaintsPolicy":"Honor"},
 {"maxSkew":1,"topologyKey":"zone","whenUnsatisfiable":"ScheduleAnyway","nodeAffinityPolicy":"Ignore"}],
"volumes":[{"name":"c","configMap":{"name":"x"}},{"name":"d","persistentVolumeClaim":{"claimName":"x"}}],
"containers":[{"name":"a","image":"x","ports":[{"containerPort":80},{"containerPort":81,"hostPort":8081},{"containerPort":53,"hostPort":53,"protocol":"UDP","hostIP":"10.0.0.1"}],"resources":{"requests":{"cpu":"250m"}}}]},
"status":{"phase":"Running","podIP":"10.0.0.1"}}`

const nodeManifest = `{"apiVersion":"v1","kind":"Node","metadata":{"name":"n1","labels":{"disk":"ssd"}},
"spec":{"unschedulable":true,"taints":[{"key":"k","value":"v","effect":"NoSchedule"}],"podCIDR":"10.0.0.0/24"},
"status":{"capacity":{"cpu":"4","memory":"8Gi"},"allocatable":{"cpu":"3800m","memory":"7Gi","pods":"110"},"addresses":[{"type":"InternalIP","address":"192.0.2.1"}]}}`

func TestManifests(t *testing.T) {
	five := int64(5)
	var p Pod
	must(t, json.Unmarshal([]byte(podManifest), &p))
	want := Pod{
		Namespace:    "shop",
		Name:         "web-0",
		Labels:       clusterparts.Labels{"app": "web"},
		Node:         "n1",
		Priority:     7,
		Requests:     Resources{"cpu": 250},
		NodeSelector: clusterparts.Labels{"disk": "ssd"},
		Tolerations:  []Toleration{{Key: "k", Operator: OpEqual, Value: "v", Effect: NoExecute, Seconds: &five}},
		Gates:        []string{"example.com/wait"},
		NodeAffinity: []NodeTerm{{[]clusterparts.Requirement{{Key: "cores", Operator: OpGt, Values: []string{"8"}}},
			[]clusterparts.Requirement{
				{Key: "metadata.name", Operator: clusterparts.OpNotIn, Values: []string{"n7"}},
			}}},
		PreferNodes: []PreferredNodes{
			{5, NodeTerm{Labels: []clusterparts.Requirement{{Key: "disk", Operator: clusterparts.OpExists}}}},
		},
		PodAntiAffinity: []PodTerm{
			{Selector: mustParseSelector(t, "app=web"), TopologyKey: clusterparts.LabelHostname},
		},
		PreferPods: []PreferredPods{
			{3, PodTerm{Selector: mustParseSelector(t, "app=db"), NamespaceSelector: mustParseSelector(t, ""), TopologyKey: "zone"}},
			{
				-4,
				PodTerm{Selector: mustParseSelector(t, "a,app!=web"), Namespaces: []string{"x"}, TopologyKey: "zone"},
			},
		},
		Spread: []Spread{
			{MaxSkew: 2, TopologyKey: "zone", Selector: mustParseSelector(t, "a=b,app=web"), MinDomains: 3, HonorTaints: true},
			{MaxSkew: 1, TopologyKey: "zone", Soft: true, IgnoreAffinity: true},
		},
		HostPorts: []HostPort{
			{Protocol: clusterparts.TCP, Port: 8081},
			{IP: netip.MustParseAddr("10.0.0.1"), Protocol: clusterparts.UDP, Port: 53},
		},
		Claims: []string{"x"},
	}
	if !reflect.DeepEqual(p, want) {
		t.Errorf("pod is\n%+v, want\n%+v", p, want)
	}

	var n Node
	must(t, json.Unmarshal([]byte(nodeManifest), &n))

	wantNode := Node{
		Name:          "n1",
		Labels:        clusterparts.Labels{"disk": "ssd"},
		Unschedulable: true,
		Taints:        []Taint{{Key: "k", Value: "v", Effect: NoSchedule}},
		Allocatable:   Resources{"cpu": 3800, "memory": 7 << 30, "pods": 110},
	}
	if !reflect.DeepEqual(n, wantNode) {
		t.Errorf("node is\n%+v, want\n%+v", n, wantNode)
	}

	for _, v := range []any{&p, &n} {
		data, err := json.Marshal(v)
		must(t, err)
		back := reflect.New(reflect.TypeOf(v).Elem()).Interface()
		must(t, json.Unmarshal(data, back))
		if p, ok := v.(*Pod); ok {
			p.Unread = nil // ignored fields are not encoded
		}

		if !reflect.DeepEqual(v, back) {
			t.Errorf("%+v came back as %+v", v, back)
		}
	}
}

func mustParseSelector(t *testing.T, text string) *clusterparts.Selector {
	t.Helper()
	s, err := clusterparts.ParseSelector(text)
	must(t, err)
	return s
}

func TestInvalidManifests(t *testing.T) {
	for text, want := range map[string][]string{
		`{"kind":"Pod","apiVersion":"v1","metadata":{"name":"p"},"spec":{"containers":[{"name":"a","resources":{"requests":{"cpu":"-1","memory":"1Gb","x":"8Ei"}}}],"nodeNam":"n"}}`: {
			"spec.containers[0].resources.requests[cpu]", "spec.containers[0].resources.requests[memory]",
			"spec.containers[0].resources.requests[x]", "spec.nodeNam"},
		`{"kind":"Pod","apiVersion":"v1","metadata":{},"spec":{"containers":[],"tolerations":[{"operator":"Some","effect":"Never"}]}}`: {
			"metadata.name", "spec.tolerations[0].operator", "spec.tolerations[0].effect"},
		`{"kind":"Pod","apiVersion":"v1","metadata":{"name":"p"},"spec":{"containers":[{"name":"a","resources":{"requests":{"cpu":"4E","memory":"7Ei"}}},{"name":"b","resources":{"requests":{"memory":"7Ei"}}}]}}`: {
			"[cpu]", "[memory]"},
		`{"kind":"Pod","apiVersion":"v1","metadata":{"name":"p"},"spec":{"containers":[{"name":"a","ports":[{"containerPort":1,"hostPort":2,"hostIP":"x"}]}],
			"affinity":{"nodeAffinity":{"requiredDuringSchedulingIgnoredDuringExecution":{"nodeSelectorTerms":[]},"preferredDuringSchedulingIgnoredDuringExecution":[{"weight":0,"preference":{"matchExpressions":[{"key":"a","operator":"Gt","values":["x"]}],"matchFields":[{"key":"name","operator":"In","values":["x"]}]}}]},
			"podAntiAffinity":{"requiredDuringSchedulingIgnoredDuringExecution":[{"labelSelector":{},"topologyKey":""}]}},
			"topologySpreadConstraints":[{"maxSkew":0,"topologyKey":"z","whenUnsatisfiable":"Never","minDomains":0}]}}`: {
			"containers[0].ports[0].hostIP", "nodeSelectorTerms", "[0].weight", "preference.matchExpressions",
			"matchFields[0]", "podAntiAffinity.requiredDuringSchedulingIgnoredDuringExecution[0].topologyKey",
			"whenUnsatisfiable", "maxSkew", "minDomains"},
		`{"kind":"Deployment","apiVersion":"v1","metadata":{"name":"p"},"spec":{"containers":[]}}`: {"kind"},
	} {
		p := Pod{Name: "before"}
		err := json.Unmarshal([]byte(text), &p)
		var fe *clusterparts.FieldError
		if !errors.As(err, &fe) {
			t.Errorf("%s: %v", text, err)
			continue
		}

		for _, w := range want {
			if !strings.Contains(err.Error(), w) {
				t.Errorf("%s is not named in %v", w, err)
			}
		}

		if p.Name != "before" {
			t.Error("half applied")
		}
	}

	var n Node
	err := json.Unmarshal(
		[]byte(`{"kind":"Node","apiVersion":"v1","metadata":{"name":"n"},"spec":{"taints":[{"key":"","effect":"x"},{"key":"a","effect":"NoSchedule"},{"key":"a","value":"b","effect":"NoSchedule"}]},"status":{"allocatable":{"cpu":"1x"}}}`), &n,
	)
	for _, w := range []string{
		"spec.taints[0].key", "spec.taints[0].effect", "spec.taints[2]", "status.allocatable[cpu]",
	} {
		if err == nil || !strings.Contains(err.Error(), w) {
			t.Errorf("%s is not named in %v", w, err)
		}
	}
}

func FuzzManifest(f *testing.F) {
	f.Add([]byte(podManifest))
	f.Add([]byte(nodeManifest))
	f.Fuzz(func(t *testing.T, data []byte) {
		var p Pod
		if json.Unmarshal(data, &p) == nil {
			s := newTestState(t)
			must(t, p.Validate())
			must(t, s.SetPod(p))
			out, err := json.Marshal(p)
			must(t, err)
			var back Pod
			must(t, json.Unmarshal(out, &back))
			if back.Key() != p.Key() || !back.SameDemand(&p) {
				t.Errorf("%+v came back as %+v", p, back)
			}
		}

		var n Node
		if json.Unmarshal(data, &n) == nil {
			must(t, n.Validate())
			must(t, newTestState(t).SetNode(n))
		}
	})
}

func TestBadValuesAreRefusedWhole(t *testing.T) {
	s := newTestState(t)
	must(t, s.SetNode(Node{Name: "n", Allocatable: Resources{"cpu": 1}}))
	must(t, s.SetPod(Pod{Namespace: "d", Name: "p", Requests: Resources{"cpu": 1}}))

	for _, n := range []Node{
		{},
		{Name: "a/b"},
		{Name: "BAD NODE"},
		{Name: "BAD"},
		{Name: "a_b"},
		{Name: strings.Repeat("a", 254)},
		{Name: "n", Allocatable: Resources{"cpu": -1}},
		{Name: "n", Allocatable: Resources{"": 1}},
		{Name: "n", Allocatable: Resources{"cpu": math.MaxInt64}},
		{Name: "n", Taints: []Taint{{Key: "k"}}},
		{Name: "n", Labels: clusterparts.Labels{"-": "x"}},
	} {
		var fe *clusterparts.FieldError
		if err := s.SetNode(n); !errors.As(err, &fe) {
			t.Errorf("%+v: %v", n, err)
		}
	}

	for _, p := range []Pod{
		{},
		{Namespace: "d", Name: "BAD!"},
		{Namespace: "a.b", Name: "p"},
		{Namespace: "d", Name: "p", Node: "N"},
		{Name: "p"},
		{Namespace: "d", Name: "p", Requests: Resources{"cpu": -1}},
		{Namespace: "d", Name: "p", Requests: Resources{"pods": 1}},
		{Namespace: "d", Name: "p", Requests: Resources{"x": math.MaxInt64}},
		{Namespace: "d", Name: "p", Tolerations: []Toleration{{Operator: OpEqual}}},
	} {
		var fe *clusterparts.FieldError
		if err := s.SetPod(p); !errors.As(err, &fe) {
			t.Errorf("%+v: %v", p, err)
		}
	}

	if st := s.Stats(); st.Refused != 20 || st.Nodes != 1 || st.Pods != 1 {
		t.Errorf("%+v", st)
	}
	if plan := s.Plan(nil, PlanOptions{}); len(plan.Bind) != 1 {
		t.Errorf("%+v", plan)
	}

	_, err := s.Commit(Plan{Version: 1 << 40, Bind: []Placement{{Pod: PodRef{"d", "p"}, Node: "n"}}})
	if !errors.Is(err, ErrForeign) {
		t.Errorf("a plan of another state: %v", err)
	}
}

// The requests of pods bound by another scheduler may add up to more than an int64 holds.
func TestSumsDoNotOverflow(t *testing.T) {
	s := newTestState(t)
	must(t, s.SetNode(Node{Name: "n", Allocatable: Resources{"memory": 1 << 60}}))
	must(t, s.SetPod(Pod{Namespace: "d", Name: "new", Requests: Resources{"memory": 1}}))

	names := strings.Split("abcdefghijklmnopqrst", "")
	for i, name := range names {
		must(t, s.SetPod(Pod{Namespace: "d", Name: name, Node: "n", Requests: Resources{"memory": 1 << 60}}))
		if plan := s.Plan(nil, PlanOptions{}); len(plan.Bind) != 0 {
			t.Fatalf("a node with %d pods, each as large as itself, takes more", i+1)
		}
	}

	for _, name := range names {
		must(t, s.DeletePod("d/"+name))
	}

	if plan := s.Plan(nil, PlanOptions{}); len(plan.Bind) != 1 {
		t.Error("a node that is empty again takes nothing")
	}
}
