package cluster

import (
	"context"
	"slices"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/host/kernelstats"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/summary"
	"github.com/clusterparts/clusterparts/cluster/nodestats"
	"github.com/clusterparts/clusterparts/cluster/runner"
)

// Summary returns what this node's machine, pods, containers, volumes and networks use. The node measures during the
// call, and needs no server for that. Only the files of pods are the last counts of [Node.DiskUsage]. The caller may
// modify the result.
//
// Errors: ctx's error, and the reason why the node stopped.
func (n *Node) Summary(ctx context.Context, parts nodestats.Parts) (*nodestats.Summary, error) {
	return n.wiring.summarize(ctx, parts)
}

func (w *wiring) summarize(ctx context.Context, parts nodestats.Parts) (*nodestats.Summary, error) {
	if w.ctx.Err() != nil {
		return nil, w.cause()
	}

	w.summaryOnce.Do(func() {
		w.summary = &summary.Source{
			Node:      w.name,
			Dir:       w.cfg.Dir,
			Pods:      w.listPlaced,
			DiskUsage: w.diskUsage,
			Network:   w.network,
			Cgroup:    w.findAddonsCgroup,
		}
	})

	s := w.summary.Read(ctx, parts)
	if ctx.Err() != nil {
		return nil, context.Cause(ctx)
	}

	if w.agent != nil {
		s.Evictions = w.agent.Evictions().ByName()
	}

	return s, nil
}

func (w *wiring) listPlaced() []summary.Pod {
	if w.agent == nil {
		return nil
	}
	return w.agent.ListPlaced()
}

// PlacedPods is that of an addonhost.Node.
func (w *wiring) PlacedPods() (unfinished, finished []string) {
	if w.agent == nil {
		return nil, nil
	}
	return w.agent.ListKeys()
}

// MachineUsage is the CPU and memory that all programs on a node's machine use.
type MachineUsage struct {
	Node string
	// Memory is the working set in bytes: all but the cached files that have not been used lately.
	Memory int64
	// CPU is the average in millicores over Window, as in [Usage].
	CPU    int64
	Window time.Duration
}

// MachineUsage returns the usage of the machines of the named nodes, or of all nodes if none is named, sorted by name.
// The nodes are asked as by [Node.Usage]. A node is left out if it is not Up, does not answer within 3 s, or does not
// run on Linux. A worker reaches only itself.
//
// Errors: [ErrNoStore], ctx's error, and the reason why the node stopped.
func (n *Node) MachineUsage(ctx context.Context, nodes ...string) ([]MachineUsage, error) {
	return n.wiring.machineUsage(ctx, nodes)
}

func (w *wiring) machineUsage(ctx context.Context, nodes []string) (all []MachineUsage, _ error) {
	ctx, cancel := w.untilStopped(ctx)
	defer cancel()

	v, err := w.awaitCaches(ctx)
	if err != nil {
		return nil, err
	}

	if len(nodes) == 0 {
		for _, row := range v.Nodes.All() {
			nodes = append(nodes, row.Key)
		}
	}

	for _, m := range w.machines.Fetch(ctx, slices.Compact(slices.Sorted(slices.Values(nodes)))) {
		all = append(all, MachineUsage(m))
	}
	if ctx.Err() != nil {
		return nil, context.Cause(ctx)
	}

	return all, nil
}

func (w *wiring) findAddonsCgroup() string {
	for _, a := range w.attachedAddons() {
		if a.Cgroup != "" {
			return a.Cgroup
		}
	}
	return ""
}

func (w *wiring) measureMachine() runner.Usage {
	m := kernelstats.NewReader("").ReadMachine(w.findAddonsCgroup(), nodestats.Use)
	if m.CPU == nil || m.Memory == nil {
		return runner.Usage{}
	}
	return runner.Usage{Memory: m.Memory.WorkingSet, CPU: m.CPU.Total}
}
