package schema

import (
	"context"
	"encoding/json"
	"sync/atomic"

	"github.com/clusterparts/clusterparts/raftstore"
)

// RestoredSetKey returns an empty key that a restore writes for the set with this store key. The pods that are older
// than it may have been taken, so the set's next taker replaces them, and deletes the key.
func RestoredSetKey(owner string) string { return Takes + owner + "#restored" }

const (
	// FormerClusters has, as a list in JSON, the IDs of clusters that the nodes' rows had at the last restore. A node
	// whose row still has one of them has not rejoined.
	FormerClusters = prefix + "restore/clusters"
	// EnteringSaves has an empty key for each server whose registry is giving a restored store its newer saves.
	EnteringSaves = prefix + "restore/saves/"
	// Registry begins the rows of the registry of images.
	Registry = "/registry.cluster.local/"
)

// JoinedNode is the part of a node's row that says which cluster the node has joined, and as what.
type JoinedNode struct {
	Status struct {
		Cluster  string `json:"cluster"`
		RunsPods bool   `json:"runsPods"`
		Worker   bool   `json:"worker"`
	} `json:"status"`
}

// Rejoining finds the nodes that have not joined since a restore. Until they have, the store may not know of their
// volumes. The zero value is ready, and safe for concurrent use.
type Rejoining struct{ over atomic.Bool }

// AwaitedNode returns one of those that run pods, or "". Once there is none it asks the store no more, since none can
// appear.
func (r *Rejoining) AwaitedNode(ctx context.Context, store *raftstore.Store) (string, error) {
	if r.over.Load() {
		return "", nil
	}

	for kv, err := range store.Range(ctx, raftstore.Range{Prefix: Nodes}) {
		if err != nil {
			return "", err
		}

		var row JoinedNode
		if json.Unmarshal(kv.Value, &row) == nil && row.Status.RunsPods && row.Status.Cluster != "" &&
			row.Status.Cluster != store.Stats().Cluster {
			return kv.Key[len(Nodes):], nil
		}
	}

	r.over.Store(true)
	return "", nil
}
