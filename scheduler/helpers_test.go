package scheduler

import (
	"fmt"
	"math/rand"
	"net/netip"
	"testing"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/testing/leak"
)

func TestMain(m *testing.M) { leak.Main(m) }

func pickRandom[T any](r *rand.Rand, l ...T) T { return l[r.Intn(len(l))] }

func randomNode(r *rand.Rand) Node {
	n := Node{
		Name:          fmt.Sprint("n", r.Intn(7)),
		Labels:        clusterparts.Labels{"zone": pickRandom(r, "a", "b", "c")},
		Allocatable:   Resources{"cpu": int64(r.Intn(9)), "memory": int64(r.Intn(9)) << pickRandom(r, 0, 0, 30)},
		Unschedulable: r.Intn(6) == 0,
	}
	if r.Intn(2) == 0 {
		n.Allocatable["pods"] = int64(r.Intn(4))
	}

	if r.Intn(3) == 0 {
		n.Allocatable["gpu"] = int64(r.Intn(3))
	}
	if r.Intn(2) == 0 {
		n.Labels["disk"] = pickRandom(r, "ssd", "7")
	}
	if r.Intn(6) > 0 {
		n.Labels["host"] = n.Name
	}

	if r.Intn(6) == 0 {
		delete(n.Labels, "zone")
	}

	for _, key := range []string{"x", "y"} {
		if r.Intn(3) == 0 {
			n.Taints = append(n.Taints, Taint{
				Key:    key,
				Value:  pickRandom(r, "", "1"),
				Effect: pickRandom(r, NoSchedule, NoExecute, PreferNoSchedule),
			})
		}
	}

	return n
}

func randomSelector(r *rand.Rand) *clusterparts.Selector {
	switch r.Intn(8) {
	case 0:
		return nil
	case 1:
		return new(clusterparts.Selector)
	}

	s, err := clusterparts.NewSelector(nil, clusterparts.Requirement{
		Key:      "app",
		Operator: pickRandom(r, clusterparts.OpIn, clusterparts.OpIn, clusterparts.OpNotIn),
		Values:   []string{pickRandom(r, "a", "b")},
	})
	if err != nil {
		panic(err)
	}

	return s
}

func randomNodeTerm(r *rand.Rand) (t NodeTerm) {
	for range r.Intn(3) {
		t.Labels = append(t.Labels, pickRandom(r,
			clusterparts.Requirement{
				Key:      "zone",
				Operator: clusterparts.OpIn,
				Values:   []string{pickRandom(r, "a", "b"), "c"},
			},
			clusterparts.Requirement{Key: "disk", Operator: clusterparts.OpNotIn, Values: []string{"ssd"}},
			clusterparts.Requirement{
				Key:      "disk",
				Operator: pickRandom(r, clusterparts.OpExists, clusterparts.OpDoesNotExist),
			},
			clusterparts.Requirement{
				Key:      "disk",
				Operator: pickRandom(r, OpGt, OpLt),
				Values:   []string{pickRandom(r, "5", "9")},
			}))
	}

	if r.Intn(4) == 0 {
		t.Names = []clusterparts.Requirement{
			{
				Key:      "metadata.name",
				Operator: pickRandom(r, clusterparts.OpIn, clusterparts.OpNotIn),
				Values:   []string{fmt.Sprint("n", r.Intn(7))},
			},
		}
	}

	return t
}

func randomPodTerm(r *rand.Rand) PodTerm {
	t := PodTerm{Selector: randomSelector(r), TopologyKey: pickRandom(r, "zone", "zone", "host", "disk")}
	if r.Intn(4) == 0 {
		t.Namespaces = []string{pickRandom(r, "d", "e")}
	}
	if r.Intn(4) == 0 {
		t.NamespaceSelector = pickRandom(r, new(clusterparts.Selector), team)
	}
	return t
}

var team, _ = clusterparts.NewSelector(clusterparts.Labels{"team": "x"})

// numberedPodRef returns one of twenty pod references in two namespaces.
func numberedPodRef(i int) PodRef { return PodRef{[]string{"d", "d", "e"}[i%3], fmt.Sprint("p", i)} }

func randomPod(r *rand.Rand) Pod {
	i := r.Intn(20)
	p := Pod{
		Namespace:   numberedPodRef(i).Namespace,
		Name:        numberedPodRef(i).Name,
		Priority:    int32(r.Intn(3)),
		Labels:      clusterparts.Labels{"app": pickRandom(r, "a", "b", "c")},
		Requests:    Resources{"cpu": int64(r.Intn(4)), "memory": int64(r.Intn(4)) << pickRandom(r, 0, 0, 30)},
		Finished:    r.Intn(12) == 0,
		Terminating: r.Intn(12) == 0,
	}

	some := func(n int) bool { return r.Intn(n) == 0 }
	if some(5) {
		p.Requests["gpu"] = 1
	}
	if some(3) {
		p.NodeSelector = clusterparts.Labels{
			"zone":                        pickRandom(r, "a", "b"),
			pickRandom(r, "disk", "zone"): pickRandom(r, "ssd", "a"),
		}
	}

	for range r.Intn(3) {
		t := Toleration{
			Key:      pickRandom(r, "x", "y", "node.kubernetes.io/unschedulable"),
			Operator: pickRandom(r, "", OpEqual, OpExists),
			Effect:   pickRandom(r, "", NoSchedule, NoExecute, PreferNoSchedule),
		}
		if t.Operator != OpExists {
			t.Value = pickRandom(r, "", "1")
		} else if some(4) {
			t.Key = ""
		}

		p.Tolerations = append(p.Tolerations, t)
	}

	for some(5) {
		p.NodeAffinity = append(p.NodeAffinity, randomNodeTerm(r))
	}

	for some(6) {
		p.PreferNodes = append(p.PreferNodes, PreferredNodes{1 + r.Int31n(100), randomNodeTerm(r)})
	}

	for some(6) {
		p.PodAffinity = append(p.PodAffinity, randomPodTerm(r))
	}

	for some(5) {
		p.PodAntiAffinity = append(p.PodAntiAffinity, randomPodTerm(r))
	}

	for some(6) {
		p.PreferPods = append(p.PreferPods, PreferredPods{pickRandom[int32](r, 1, 50, -7), randomPodTerm(r)})
	}

	for _, key := range []string{"zone", "host", "disk"} {
		if some(6) {
			c := Spread{
				MaxSkew:        1 + r.Int31n(2),
				TopologyKey:    key,
				Selector:       randomSelector(r),
				Soft:           some(3),
				IgnoreAffinity: some(3),
				HonorTaints:    some(3),
			}
			if !c.Soft {
				c.MinDomains = r.Int31n(4)
			}

			p.Spread = append(p.Spread, c)
		}
	}

	for j := 3; j < 12 && i%2 == 0 && len(p.Spread) > 0; j += 3 { // not by chance, which would change the pinned seeds
		p.Replaces = append(p.Replaces, numberedPodRef((i+j)%20).Name)
	}

	if some(6) {
		p.HostPorts = []HostPort{
			{
				IP:       pickRandom(r, netip.Addr{}, netip.MustParseAddr("10.0.0.1"), netip.MustParseAddr("10.0.0.2")),
				Protocol: pickRandom(r, clusterparts.TCP, clusterparts.UDP),
				Port:     uint16(80 + r.Intn(2)),
			},
		}
	}

	if some(20) {
		p.Gates = []string{"wait"}
	}
	if some(4) {
		p.Share = Share{Resource: "gpu", Milli: pickRandom[int32](r, 300, 500, 600)}
	}

	if some(4) {
		p.Node = fmt.Sprint("n", r.Intn(7))
		if p.Share.Milli > 0 {
			p.Share.Device = 1 + r.Int31n(3)
		}
	}

	return p
}

func newTestQueue(t *testing.T) *Queue {
	t.Helper()
	q, err := NewQueue(QueueConfig{})
	if err != nil {
		t.Fatal(err)
	}
	return q
}

func newTestState(t testing.TB) *State {
	t.Helper()
	s, err := New(Config{})
	if err != nil {
		t.Fatal(err)
	}
	return s
}

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
