package podnet

import (
	"fmt"

	"github.com/clusterparts/clusterparts/internal/nft"
)

// Installation is what a machine has of a pod network in Namespaces mode.
type Installation struct {
	Exists bool
	// IsOwn and IsForeign say whether the node that has made the network has the given directory. Both are false after
	// a version that left no record.
	IsOwn, IsForeign bool
	InUse            bool // a node process has the network open
	HasPods          bool
}

// Uninstall is [Network.Remove] without a node, for the default tables.
func Uninstall(netNS string) error {
	tables := []Table{{netNS, nft.ProxyTable}, {netNS, nft.PolicyTable}}
	if err := removePodNetwork(netNS, tables); err != nil {
		return fmt.Errorf("removing the pod network: %w", err)
	}
	return nil
}
