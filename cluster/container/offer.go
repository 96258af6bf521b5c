package container

import (
	"cmp"
	"fmt"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/internal/host/procfs"
	"github.com/clusterparts/clusterparts/membership"
)

// offerRoom keeps the node from promising pods its reserve, and lets pods request process IDs. A node that offers more
// memory than its machine has is overcommitted on purpose, and stays so. machineMemory follows the limits of
// cgroups, and what lies beyond it is not withheld, since the node does not have it.
func offerRoom(node *cluster.Node, room cluster.Room, machineMemory int64) error {
	ofPods := cmp.Or(room.MemoryBytes, machineMemory) // without a reserve, the pods have no bound of their own

	var withheld int64
	err := node.SetAttributes(func(a *membership.Attributes) {
		withheld = 0
		offered := a.Resources["memory"]
		if ofPods > 0 && offered > ofPods && offered <= procfs.MachineMemory() {
			a.Resources["memory"] = ofPods
			withheld = min(offered, machineMemory) - ofPods
		}

		if _, isSet := a.Resources["pids"]; !isSet && room.PIDs > 0 && a.Resources != nil {
			a.Resources["pids"] = room.PIDs
		}
	})
	if err != nil {
		return fmt.Errorf("container: taking the reserve from what the node offers: %w", err)
	}

	return node.Internals().SetWithheld("memory", withheld)
}
