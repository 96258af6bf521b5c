package container

import (
	"fmt"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/internal/procfs"
	"github.com/clusterparts/clusterparts/membership"
)

// offerRoom keeps the node from promising pods its reserve, and lets pods request process IDs. A node that offers more
// memory than its machine has is overcommitted on purpose, and stays so.
func offerRoom(node *cluster.Node, room cluster.Room) error {
	var withheld int64
	err := node.SetAttributes(func(a *membership.Attributes) {
		withheld = 0
		offered := a.Resources["memory"]
		if room.MemoryBytes > 0 && offered > room.MemoryBytes && offered <= procfs.MachineMemory() {
			a.Resources["memory"] = room.MemoryBytes
			withheld = offered - room.MemoryBytes
		}

		if _, isSet := a.Resources["pids"]; !isSet && room.PIDs > 0 && a.Resources != nil {
			a.Resources["pids"] = room.PIDs
		}
	})
	if err != nil {
		return fmt.Errorf("container: taking the reserve from what the node offers: %w", err)
	}

	return node.SetWithheld("memory", withheld)
}
