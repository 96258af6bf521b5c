package scheduler

import (
	"crypto/sha256"
	"fmt"
	"math/rand"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts/internal/testing/goldentest"
)

// A compiler that fuses a multiplication with an addition breaks this test: arm64's, or amd64's with GOAMD64=v3.
func TestPlansAreTheSameOnAllArchitectures(t *testing.T) {
	configs := []Config{
		{Objective: BestFit},
		{Objective: LeastAllocated},
		{Objective: LeastAllocated, Weights: map[string]int32{"cpu": 3, "memory": 7}},
		{Objective: Balanced},
		{Objective: Balanced, Weights: map[string]int32{"cpu": 3, "memory": 7}},
		{Objective: DotProduct},
		{Objective: DotProduct, Weights: map[string]int32{"cpu": 3, "memory": 7}},
		{Objective: Fragmentation, Device: "gpu"},
		{Objective: Packing, Device: "gpu"},
	}

	var text strings.Builder
	for _, cfg := range configs {
		fmt.Fprint(&text, cfg.Objective, " ", cfg.Weights)
		for seed := range int64(4) {
			fmt.Fprint(&text, " ", hashOfDecisions(t, cfg, rand.New(rand.NewSource(seed))))
		}
		fmt.Fprintln(&text)
	}

	goldentest.Text(t, "testdata/plans.golden", text.String())
}

// hashOfDecisions covers the ratings of the nodes, a plan, and the nodes to add for the pods that stay pending.
func hashOfDecisions(t *testing.T, cfg Config, r *rand.Rand) string {
	s, err := New(cfg)
	must(t, err)

	// Nodes and pods have the same few proportions, so that many scores are equal but for their rounding.
	var shapes []Shape
	for i := range 20 {
		size := 1 + r.Int63n(5)
		n := Node{Name: fmt.Sprint("n", i), Allocatable: Resources{"cpu": 6000 * size, "memory": 24 << 30 * size}}
		if cfg.Device != "" {
			n.Allocatable[cfg.Device] = pickRandom[int64](r, 1, 2, 4, 8)
		}
		must(t, s.SetNode(n))

		n.Name = fmt.Sprint("shape", i)
		shapes = append(shapes, Shape{Node: n, Price: 0.1 * float64(size)})
	}

	var pods []PodRef
	for i := range 160 {
		p := Pod{Namespace: "default", Name: fmt.Sprint("p", i)}
		p.Requests = Resources{"cpu": 1000 << r.Intn(3), "memory": 4 << 30 << r.Intn(3)}
		if cfg.Device != "" && i%5 == 0 {
			p.Requests[cfg.Device] = pickRandom[int64](r, 1, 1, 2, 4)
		} else if cfg.Device != "" {
			p.Share = Share{Resource: cfg.Device, Milli: 100 * (1 + r.Int31n(6))}
		}
		must(t, s.SetPod(p))
		pods = append(pods, p.Ref())
	}

	hash := sha256.New()
	plan := s.Plan(nil, PlanOptions{})
	fmt.Fprintln(hash, plan.Bind)
	for _, b := range plan.Bind[:len(plan.Bind)*3/4] {
		p, _ := s.Pod(b.Pod)
		p.Node, p.Share.Device = b.Node, b.Device
		must(t, s.SetPod(p))
	}
	for _, ref := range pods[:10] {
		fmt.Fprintln(hash, s.Rank(ref, 20))
	}

	additions, err := s.Provision(shapes[:3], nil)
	must(t, err)
	fmt.Fprintln(hash, additions)

	return fmt.Sprintf("%.4x", hash.Sum(nil))
}
