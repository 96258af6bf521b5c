// Package nodeplumbing is imported only by the released nested modules.
//
// compat: v0.5.0
package nodeplumbing

import (
	"context"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

// SetCSIDrivers is [cluster.Node.SetCSIDrivers].
func SetCSIDrivers(n *cluster.Node, drivers []state.NodeDriver) error {
	return n.SetCSIDrivers(drivers)
}

// HaltPods is [cluster.Node.HaltPods], but the pods resume when ctx ends.
func HaltPods(ctx context.Context, n *cluster.Node, chosen func(*workload.Pod) bool) error {
	resume, err := n.HaltPods(ctx, chosen)
	if err == nil {
		context.AfterFunc(ctx, resume)
	}
	return err
}

// SetWithheld is [cluster.Node.SetWithheld].
func SetWithheld(n *cluster.Node, resource string, amount int64) error {
	return n.SetWithheld(resource, amount)
}
