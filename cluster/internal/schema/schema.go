// Package schema names the keys that a cluster has beside those of package workload, and the version of their format.
package schema

import (
	"encoding/json"
	"errors"
	"fmt"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/raftstore"
)

// Version is that of the format of everything under workload.Prefix.
const Version = 1

// The keys and prefixes.
const (
	Settings  = workload.Prefix + "settings"
	Leader    = workload.Prefix + "leader" // the name of the election
	Nodes     = workload.Prefix + "nodes/"
	Leases    = workload.Prefix + "leases/"    // by node: an empty key on its lease
	Addresses = workload.Prefix + "addresses/" // by address, prefix or port: its owner
)

// ErrNoStore is cluster.ErrNoStore.
var ErrNoStore = errors.New("cluster: the node has no store")

// Agreed is the value of the key Settings: what all nodes must agree on.
type Agreed struct {
	Version  int    `json:"version"`
	Mode     string `json:"mode"`
	NodeBits int    `json:"nodeBits,omitempty"`
}

// Check compares a node's own settings with the stored ones.
func (own Agreed) Check(data []byte) error {
	var stored Agreed
	if err := json.Unmarshal(data, &stored); err != nil || stored.Version != own.Version {
		return fmt.Errorf("cluster: %s has format version %d, and this program reads %d: %w", Settings, stored.Version, own.Version, raftstore.ErrVersion)
	}
	if stored != own {
		return &clusterparts.FieldError{Object: "cluster.Config", Path: "PodNetwork", Reason: fmt.Sprintf(
			"has Mode %s and NodeBits %d; the cluster has %s and %d", own.Mode, own.NodeBits, stored.Mode, stored.NodeBits)}
	}
	return nil
}
