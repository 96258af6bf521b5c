package scheduler

import (
	"fmt"
	"testing"
)

// gpuCluster is a State under Packing, whose pods arrive one at a time.
type gpuCluster struct {
	*State
	t        *testing.T
	arrivals int
}

func newGPUCluster(t *testing.T) *gpuCluster {
	s, err := New(Config{Objective: Packing, Device: "gpu"})
	must(t, err)
	return &gpuCluster{State: s, t: t}
}

func (c *gpuCluster) setNodes(prefix string, count int, size Resources) {
	for i := range count {
		must(c.t, c.SetNode(Node{Name: fmt.Sprint(prefix, i), Allocatable: size}))
	}
}

// mustPlace binds count new pods.
func (c *gpuCluster) mustPlace(count int, requests Resources) {
	c.t.Helper()
	for range count {
		c.arrivals++
		p := Pod{Namespace: "d", Name: fmt.Sprint("p", c.arrivals), Requests: requests}
		must(c.t, c.SetPod(p))
		plan := c.Plan(nil, PlanOptions{})
		if len(plan.Bind) != 1 {
			c.t.Fatalf("%s, which requests %v, is refused: %v", p.Name, requests, plan.Unplaced[p.Ref()])
		}
		_, err := c.Commit(plan)
		must(c.t, err)
	}
}

// Small pods that need much CPU or memory strand fewer GPUs on the large nodes, but must leave those to the jobs that
// fit nowhere else.
func TestPackingKeepsLargeNodes(t *testing.T) {
	for resource, unit := range map[string]int64{"cpu": 1000, "memory": 1 << 30} {
		amounts := func(units, gpus int64) Resources { return Resources{resource: units * unit, "gpu": gpus} }
		for name, prepare := range map[string]func(*gpuCluster){
			"no large job has arrived yet": func(c *gpuCluster) { c.setNodes("large", 3, amounts(128, 8)) },
			"daemons run on them": func(c *gpuCluster) {
				c.setNodes("large", 3, amounts(140, 8))
				for i := range 3 {
					must(c.t, c.SetPod(Pod{
						Namespace: "d",
						Name:      fmt.Sprint("daemon", i),
						Node:      fmt.Sprint("large", i),
						Requests:  amounts(12, 0),
					}))
				}
			},
			"they replace other nodes": func(c *gpuCluster) {
				c.setNodes("spare", 3, amounts(1, 1))
				c.mustPlace(1, amounts(8, 1))
				c.mustPlace(63, amounts(12, 1))
				c.setNodes("spare", 3, amounts(128, 8))
			},
			"they are not the largest": func(c *gpuCluster) {
				c.setNodes("large", 3, amounts(128, 8))
				c.setNodes("largest", 1, amounts(200, 8))
				c.mustPlace(1, amounts(120, 8))
				c.mustPlace(8, amounts(64, 8)) // most jobs with as many GPUs fit anywhere
			},
		} {
			t.Run(resource+"/"+name, func(t *testing.T) {
				c := newGPUCluster(t)
				c.setNodes("common", 40, amounts(96, 8))
				prepare(c)
				for range 20 {
					c.mustPlace(4, amounts(12, 1))
					c.mustPlace(1, amounts(32, 1))
				}
				c.mustPlace(3, amounts(120, 8))
			})
		}
	}
}

// A price is no reservation: small pods get the large nodes once the others are full.
func TestPackingUsesLargeNodesLast(t *testing.T) {
	c := newGPUCluster(t)
	c.setNodes("common", 2, Resources{"cpu": 96_000, "gpu": 8})
	c.setNodes("large", 2, Resources{"cpu": 128_000, "gpu": 8})
	c.mustPlace(24, Resources{"cpu": 12_000, "gpu": 1})
	c.mustPlace(1, Resources{"cpu": 120_000, "gpu": 8})
}

// The tightest nodes for these pods are those whose GPUs would be left without CPU.
func TestPackingExpectsDevicePodsBeforeAnyArrive(t *testing.T) {
	c := newGPUCluster(t)
	c.setNodes("common", 2, Resources{"cpu": 96_000, "gpu": 8})
	c.setNodes("lean", 4, Resources{"cpu": 24_000, "gpu": 2})
	c.setNodes("rich", 2, Resources{"cpu": 96_000, "gpu": 2})
	c.mustPlace(6, Resources{"cpu": 24_000})
	c.mustPlace(28, Resources{"cpu": 12_000, "gpu": 1})
}

// The small pods would strand fewer GPUs on the typical nodes, which have no price for being the largest.
func TestPackingExpectsWholeNodeJobsAmongShares(t *testing.T) {
	c := newGPUCluster(t)
	c.setNodes("largest", 1, Resources{"cpu": 200_000, "gpu": 8})
	c.setNodes("typical", 3, Resources{"cpu": 128_000, "gpu": 8})
	c.setNodes("lean", 2, Resources{"cpu": 64_000, "gpu": 8})

	for i := range 500 {
		p := Pod{
			Namespace: "d",
			Name:      fmt.Sprint("share", i),
			Requests:  Resources{"cpu": 4000},
			Share:     Share{Resource: "gpu", Milli: 500},
		}
		must(t, c.SetPod(p))
		must(t, c.DeletePod(p.Key()))
	}

	c.mustPlace(4, Resources{"cpu": 32_000})
	c.mustPlace(4, Resources{"cpu": 120_000, "gpu": 8})
}
