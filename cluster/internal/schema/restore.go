package schema

import (
	"context"
	"encoding/json"
	"sync/atomic"

	"github.com/clusterparts/clusterparts/raftstore"
)

// TakenFromKey returns the key that exists once a pod has been taken from the set with this store key.
func TakenFromKey(owner string) string { return Takes + owner + "|" }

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

		var row struct {
			Status struct {
				Cluster  string `json:"cluster"`
				RunsPods bool   `json:"runsPods"`
			} `json:"status"`
		}
		if json.Unmarshal(kv.Value, &row) == nil && row.Status.RunsPods && row.Status.Cluster != "" &&
			row.Status.Cluster != store.Stats().Cluster {
			return kv.Key[len(Nodes):], nil
		}
	}

	r.over.Store(true)
	return "", nil
}
