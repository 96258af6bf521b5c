package container

import (
	"fmt"
	"maps"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/internal/procfs"
	"github.com/clusterparts/clusterparts/membership"
)

// offerRoom keeps the node from promising pods its reserve, and lets pods request process IDs. A node that offers more
// memory than its machine has is overcommitted on purpose, and stays so.
func offerRoom(node *cluster.Node, room cluster.Room) error {
	err := node.SetAttributes(func(a *membership.Attributes) {
		if len(a.Resources) == 0 {
			return
		}

		a.Resources = maps.Clone(a.Resources)
		if offered := a.Resources["memory"]; room.MemoryBytes > 0 && offered > 0 && offered <= procfs.MachineMemory() {
			a.Resources["memory"] = min(offered, room.MemoryBytes)
		}
		if _, isSet := a.Resources["pids"]; !isSet && room.PIDs > 0 {
			a.Resources["pids"] = room.PIDs
		}
	})

	if err != nil {
		return fmt.Errorf("container: taking the reserve from what the node offers: %w", err)
	}

	return nil
}
