package cluster

import (
	"context"

	"github.com/clusterparts/clusterparts/cluster/internal/schema"
	"github.com/clusterparts/clusterparts/raftstore"
)

// ServersWithoutAdmission returns the names of the running servers that do not support workload.Set.AdmitPods, sorted.
// While such a server leads, sets create pods that are not admitted. The call needs a majority of the servers.
//
// Errors: ErrNoStore on a node without a store, and the errors of the store.
func (n *Node) ServersWithoutAdmission(ctx context.Context) (names []string, err error) {
	// compat: v0.3.0. These are the servers of that release and of earlier ones.
	if n.Store == nil {
		return nil, ErrNoStore
	}

	_, err = n.Store.Update(ctx, func(tx *raftstore.Tx) error { // it only reads, all keys at one revision
		names = schema.ServersWithoutAdmissionTx(tx)
		return nil
	})
	return names, err
}
