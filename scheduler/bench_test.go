package scheduler

import (
	"fmt"
	"math/rand"
	"runtime"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts"
)

// BenchmarkPlan places pods on 5,000 nodes by plans of 256, and commits them.
func BenchmarkPlan(b *testing.B) {
	app := func(n int) clusterparts.Labels { return clusterparts.Labels{"app": fmt.Sprint("a", n)} }
	same := func(p *Pod) *clusterparts.Selector {
		s, err := clusterparts.NewSelector(p.Labels)
		must(b, err)
		return s
	}

	shapes := func(i int, p *Pod) { p.Requests["cpu"] = int64(50 + 10*(i%100)) }
	spread := func(i int, p *Pod) {
		p.Labels = app(i % 100)
		p.Spread = []Spread{{MaxSkew: 5, TopologyKey: clusterparts.LabelZone, Selector: same(p)}}
	}

	apart := func(i int, p *Pod) {
		p.Labels = app(i % 100)
		p.PodAntiAffinity = []PodTerm{{Selector: same(p), TopologyKey: clusterparts.LabelHostname}}
	}

	affine := func(i int, p *Pod) {
		p.NodeAffinity = []NodeTerm{
			{Labels: []clusterparts.Requirement{{Key: "disk", Operator: clusterparts.OpIn, Values: []string{"ssd"}}}},
		}
		p.Requests["cpu"] = int64(50 + 10*(i%100))
	}

	for _, c := range []struct {
		name string
		make func(i int, p *Pod)
	}{
		{"identical", func(int, *Pod) {}},
		{"100 shapes", shapes},
		{"all different", func(i int, p *Pod) { p.Requests["cpu"], p.Requests["memory"] = int64(50+i%997), int64(1<<27+i) }},
		{"100 apps spread over zones", spread},
		{"100 apps apart by host", apart},
		{"100 shapes by node affinity", affine},
		{"1,000 kinds mixed, and changes", func(i int, p *Pod) {
			kind := i * 7 % 1000
			[]func(int, *Pod){shapes, spread, apart, affine}[kind%4](kind/4%25, p)
			p.Requests["memory"] = int64(1+kind/100) << 27
		}},
	} {
		b.Run(c.name, func(b *testing.B) {
			const nodes, batch, limit = 5000, 256, 50_000
			r := rand.New(rand.NewSource(1))
			s := newTestState(b)

			node := func(i, version int) Node {
				name := fmt.Sprintf("n%04d", i)
				return Node{
					Name:        name,
					Allocatable: Resources{"cpu": int64(4000 << (i * 7 % 4)), "memory": 1 << 36, "pods": 110},
					Labels: clusterparts.Labels{
						clusterparts.LabelHostname: name,
						clusterparts.LabelZone:     fmt.Sprint("z", i%3),
						"disk":                     []string{"ssd", "hdd"}[i/4%2],
						"version":                  fmt.Sprint(version),
					},
				}
			}

			for i := range nodes {
				must(b, s.SetNode(node(i, 0)))
			}

			i := 0
			for b.Loop() {
				refs := make([]PodRef, 0, batch)
				b.StopTimer()
				for range batch {
					p := Pod{Namespace: "d", Name: fmt.Sprint(i), Requests: Resources{"cpu": 100, "memory": 1 << 28}}
					c.make(i, &p)
					must(b, s.SetPod(p))
					refs = append(refs, p.Ref())
					i++
				}

				b.StartTimer()
				for j := 0; j < batch && strings.HasSuffix(c.name, "changes"); j += 10 {
					must(b, s.SetNode(node(r.Intn(nodes), i)))
					must(b, s.DeletePod(fmt.Sprint("d/", r.Intn(i))))
				}

				plan := s.Plan(refs, PlanOptions{})
				if d, err := s.Commit(plan); err != nil || len(d) > 0 || len(plan.Unplaced) > 0 {
					b.Fatal(d, err, len(plan.Unplaced))
				}

				b.StopTimer()
				for j := i - limit; j < i-limit+batch && j >= 0; j++ {
					must(b, s.DeletePod(fmt.Sprint("d/", j)))
				}

				b.StartTimer()
			}

			b.ReportMetric(float64(b.N*batch)/b.Elapsed().Seconds(), "pods/s")
		})
	}
}

// BenchmarkPreempt finds victims for each of many pods, on 5,000 nodes with 16 to 30 pods each.
func BenchmarkPreempt(b *testing.B) {
	const nodes, batch = 5000, 256
	r := rand.New(rand.NewSource(1))
	s := newTestState(b)
	for i := range nodes {
		name := fmt.Sprintf("n%04d", i)
		n := 16 + r.Intn(15)
		must(b, s.SetNode(Node{
			Name:        name,
			Allocatable: Resources{"cpu": int64(n) * 1000, "memory": 1 << 36, "pods": 110},
		}))

		for j := range n {
			must(b, s.SetPod(Pod{
				Namespace: "d",
				Name:      fmt.Sprint("old-", i, "-", j),
				Node:      name,
				Priority:  int32(r.Intn(4)),
				Requests:  Resources{"cpu": 1000, "memory": 1 << 30},
			}))
		}
	}

	refs := make([]PodRef, batch)
	for i := range refs {
		p := Pod{
			Namespace: "d",
			Name:      fmt.Sprint("new-", i),
			Priority:  10,
			Requests:  Resources{"cpu": 2500, "memory": 1 << 30},
		}
		must(b, s.SetPod(p))
		refs[i] = p.Ref()
	}

	for b.Loop() {
		if plan := s.Plan(refs, PlanOptions{Preempt: PreemptLower}); len(plan.Nominate) != batch {
			b.Fatal(len(plan.Nominate))
		}
	}

	b.ReportMetric(float64(b.N)*batch/b.Elapsed().Seconds(), "pods/s")
}

// BenchmarkNo plans an unschedulable pod whose equivalence class is cached.
func BenchmarkNo(b *testing.B) {
	s := newTestState(b)
	for i := range 5000 {
		must(b, s.SetNode(Node{Name: fmt.Sprintf("n%04d", i), Allocatable: Resources{"cpu": 1000}}))
	}

	refs := make([]PodRef, 256)
	for i := range refs {
		p := Pod{Namespace: "d", Name: fmt.Sprint(i), Requests: Resources{"cpu": 2000}}
		must(b, s.SetPod(p))
		refs[i] = p.Ref()
	}

	for b.Loop() {
		if plan := s.Plan(refs, PlanOptions{}); len(plan.Bind) > 0 {
			b.Fatal(plan.Bind)
		}
	}

	b.ReportMetric(float64(b.N)*256/b.Elapsed().Seconds(), "pods/s")
}

// BenchmarkFork forks, and writes to the fork.
func BenchmarkFork(b *testing.B) {
	s := newTestState(b)
	for i := range 5000 {
		must(b, s.SetNode(Node{Name: fmt.Sprintf("n%04d", i), Allocatable: Resources{"cpu": 1000}}))
	}

	p := Pod{Namespace: "d", Name: "p", Requests: Resources{"cpu": 200}}
	b.Run("and discard", func(b *testing.B) {
		for b.Loop() {
			s.Fork()
		}
	})

	b.Run("and write", func(b *testing.B) {
		for b.Loop() {
			must(b, s.Fork().SetPod(p))
		}
	})
}

// BenchmarkExplain explains one pod over 5,000 nodes, which have changed.
func BenchmarkExplain(b *testing.B) {
	s := newTestState(b)
	for i := range 5000 {
		must(b, s.SetNode(Node{
			Name:        fmt.Sprintf("n%04d", i),
			Allocatable: Resources{"cpu": int64(i % 7)},
			Taints:      []Taint{{Key: "k", Value: fmt.Sprint(i % 3), Effect: NoSchedule}},
		}))
	}

	must(b, s.SetPod(Pod{
		Namespace:   "d",
		Name:        "p",
		Requests:    Resources{"cpu": 4},
		Tolerations: []Toleration{{Key: "k", Value: "1"}},
	}))

	i := int64(0)
	for b.Loop() {
		i++
		must(b, s.SetNode(Node{Name: "n0000", Allocatable: Resources{"cpu": i % 7}}))
		s.Explain(PodRef{"d", "p"})
	}
}

// BenchmarkMemory reports the memory per pod and per node.
func BenchmarkMemory(b *testing.B) {
	heap := func() float64 {
		runtime.GC()
		var m runtime.MemStats
		runtime.ReadMemStats(&m)
		return float64(m.HeapAlloc)
	}

	for b.Loop() {
		const nodes, pods = 5000, 150_000
		s, before := newTestState(b), heap()
		for i := range nodes {
			name := fmt.Sprintf("n%04d", i)
			must(b, s.SetNode(Node{Name: name, Allocatable: Resources{"cpu": 64_000, "memory": 1 << 38, "pods": 110},
				Labels: clusterparts.Labels{
					clusterparts.LabelHostname: name,
					clusterparts.LabelZone:     fmt.Sprint("z", i%3),
				}}))
		}

		with := heap()
		b.ReportMetric((with-before)/nodes, "B/node")
		for i := range pods {
			must(b, s.SetPod(Pod{
				Namespace: "shop",
				Name:      fmt.Sprintf("web-%06d", i),
				Node:      fmt.Sprintf("n%04d", i%nodes),
				Labels:    clusterparts.Labels{"app": fmt.Sprint(i % 1000)},
				Requests:  Resources{"cpu": int64(100 + i%100), "memory": 1 << 28},
			}))
		}

		b.ReportMetric((heap()-with)/pods, "B/pod")
		runtime.KeepAlive(s)
	}
}
