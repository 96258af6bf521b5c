package cluster

import (
	"maps"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/workerapi"
	"github.com/clusterparts/clusterparts/internal/chans"
)

// SetWithheld says how much of a resource the node has beyond what it offers, such as its unhealthy devices: see
// NodeAttributes.Withheld. The amount is in the units of workload.Pod.Requests, and 0 by default. The node then
// updates its row. The error is a *clusterparts.FieldError.
//
// Deprecated: Only package cluster/container needs this method. Use [Node.SetAttributes] to say what a node offers.
func (n *Node) SetWithheld(resource string, amount int64) error {
	return n.wiring.setWithheld(resource, amount)
}

func (w *wiring) setWithheld(resource string, amount int64) error {
	if amount < 0 {
		return &clusterparts.FieldError{Object: "SetWithheld", Path: "amount", Reason: "is negative"}
	}

	for {
		old := w.withheld.Load()
		all := map[string]int64{}
		if old != nil {
			maps.Copy(all, *old)
		}
		if all[resource] == amount {
			return nil
		}

		all[resource] = amount
		if amount == 0 {
			delete(all, resource)
		}

		if w.IsWorker() { // or its server would refuse all its attributes
			a := w.currentAttributes()
			a.Withheld = all
			if err := workerapi.CheckAttributes(a); err != nil {
				return err
			}
		}

		if w.withheld.CompareAndSwap(old, &all) {
			chans.Signal(w.attributesChanged)
			return nil
		}
	}
}
