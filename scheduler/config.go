package scheduler

import (
	"cmp"
	"slices"
	"time"
)

// Config configures how a State chooses nodes. The zero value packs by best fit.
type Config struct {
	// Objective is the scoring strategy. Default BestFit.
	Objective Objective

	// Filter, if set, runs in addition to the built-in filters. Filter returns why the pod does not fit on the node, or
	// "".
	//
	// Score, if set, replaces Objective. Score rates a node from 0 (best) to 1; left returns the node's free amount of
	// a resource.
	//
	// Both functions see the pod's spec and labels, but not its name or status. Results are cached, so both must be
	// deterministic. The functions must not modify their arguments or call the State.
	Filter func(*Pod, *Node) string
	Score  func(p *Pod, n *Node, left func(resource string) int64) float64

	// Profiles maps a Pod.Profile to the objective for those pods. With profiles, neither a profile nor Objective may
	// be Fragmentation or Packing. Default: all pods use Objective.
	Profiles map[string]Objective

	// Device is the resource that Fragmentation and Packing optimize. Default "nvidia.com/gpu".
	Device string

	// Weights are the weights of resources in scoring. Default 1 each; 0 to 100.
	Weights map[string]int32

	// Overcommit scales the allocatable amount of a resource on all nodes, in percent. Default 100 each; 1 to 10,000.
	Overcommit map[string]int32

	// NominateFor is how long a preemptor waits for its victims to terminate before it tries another node. Default 5
	// min; 1 s to 24 h.
	NominateFor time.Duration
}

// Objective is the scoring strategy that picks among feasible nodes. Pod preferences and PreferNoSchedule taints take
// precedence over the objective. Ties are broken deterministically, in the end by node name.
type Objective string

// The objectives. BestFit, LeastAllocated, Balanced and DotProduct weigh resources by Config.Weights.
const (
	BestFit        Objective = "BestFit"        // the least free, summed over all resources
	LeastAllocated Objective = "LeastAllocated" // the largest free fraction; kube-scheduler's default
	Balanced       Objective = "Balanced"       // the most even utilization across resources
	// DotProduct picks the node whose free resources are best aligned with the request (Grandl et al., Tetris, SIGCOMM
	// 2014).
	DotProduct Objective = "DotProduct"

	// Fragmentation keeps the idle part of Config.Device usable for pods like the pods seen so far (Weng et al., Beware
	// of Fragmentation, USENIX ATC 2023).
	Fragmentation Objective = "Fragmentation"

	// Packing extends Fragmentation. Packing also estimates the resources that stay idle once a node is full, and saves
	// scarce capacity: nodes that some pods require by label or by size, the largest idle nodes, and several whole
	// devices on one node. The objective is meant for packing GPUs, and needs no tuning: it learns from the pods that
	// it is given, and expects more of the same mix.
	Packing Objective = "Packing"
)

func (cfg *Config) defaultAndValidate() error {
	c := newValidator("scheduler.Config")
	if cfg.Score != nil && cfg.Objective != "" {
		c.Add("Score", "cannot be set together with Objective")
	}

	cfg.Objective = cmp.Or(cfg.Objective, BestFit)
	switch cfg.Objective {
	case BestFit, LeastAllocated, Balanced, DotProduct, Fragmentation, Packing:
	default:
		c.Addf("Objective", "%q is not BestFit, LeastAllocated, Balanced, DotProduct, Fragmentation or Packing",
			cfg.Objective)
	}

	cfg.Device = cmp.Or(cfg.Device, "nvidia.com/gpu")
	plain := []Objective{BestFit, LeastAllocated, Balanced, DotProduct}
	for _, name := range keysInOrder(cfg.Profiles) {
		if !slices.Contains(plain, cfg.Profiles[name]) || !slices.Contains(plain, cfg.Objective) {
			c.Addf("Profiles["+name+"]",
				"%q with Objective %q: both must be BestFit, LeastAllocated, Balanced or DotProduct",
				cfg.Profiles[name], cfg.Objective)
		}
	}

	for _, name := range keysInOrder(cfg.Weights) {
		c.checkIntRange("Weights["+name+"]", int64(cfg.Weights[name]), 0, 100)
	}

	for _, name := range keysInOrder(cfg.Overcommit) {
		if p := cfg.Overcommit[name]; p < 1 || p > 10_000 || name == ResourcePods {
			c.Addf("Overcommit["+name+"]", "%d is not between 1 and 10000 percent of a resource other than pods", p)
		}
	}

	cfg.NominateFor = cmp.Or(cfg.NominateFor, 5*time.Minute)
	c.checkDurationRange("NominateFor", cfg.NominateFor, time.Second, 24*time.Hour)
	return c.Err()
}
