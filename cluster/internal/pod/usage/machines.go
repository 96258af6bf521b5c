package usage

import (
	"context"
	"time"

	"github.com/clusterparts/clusterparts/cluster/runner"
)

// MachineRequest is the name under which a node serves the [Meter.Accept] of [NewMachineMeter]. The machine passes for
// a pod with the node's name as its key, so it gets the same rates, caches and bounds.
const MachineRequest = "machine usage"

// NewMachineMeter returns a Meter for a node's machine. measure returns zero if it cannot tell.
func NewMachineMeter(node string, measure func() runner.Usage) *Meter {
	return NewMeter(func() map[string]Measurement {
		if u := measure(); u.Memory != 0 {
			return map[string]Measurement{node: {Usage: u}}
		}
		return nil
	})
}

// Machine is the use of one node's machine, in the units of workload.Usage.
type Machine struct {
	Node        string
	Memory, CPU int64
	Window      time.Duration
}

// Machines asks nodes for the use of their machines, and caches the answers. It is safe for concurrent use.
type Machines struct{ collector *Collector }

// NewMachines needs Dial, IsUp and Logger of cfg.
func NewMachines(cfg Config) Machines {
	cfg.NodeOf = func(key string) string { return key }

	c := NewCollector(cfg)
	c.request = MachineRequest
	return Machines{c}
}

// Fetch returns the machines of the nodes, in their order. It leaves out a node that does not answer or measure.
func (m Machines) Fetch(ctx context.Context, nodes []string) (all []Machine) {
	c := m.collector
	c.refreshAll(ctx, nodes)

	c.mu.Lock()
	defer c.mu.Unlock()

	c.forgetOldAnswers()
	for _, node := range nodes {
		if u, isKnown := c.answers[node].pods[node]; isKnown {
			all = append(all, Machine{Node: node, Memory: u.Memory, CPU: u.CPU, Window: u.Window})
		}
	}

	return all
}
