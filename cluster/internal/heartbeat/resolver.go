package heartbeat

import (
	"encoding/json"
	"fmt"

	"github.com/clusterparts/clusterparts/cluster/internal/schema"
	"github.com/clusterparts/clusterparts/netpolicy"
	"github.com/clusterparts/clusterparts/raftstore"
)

// registerResolverTx notes that a node enforces netpolicy.ClusterPolicy.RestrictDNS. A worker of an earlier version
// would ignore such a policy, and is refused while one exists.
//
// compat: v0.3.0
func (r *Row) registerResolverTx(tx *raftstore.Tx, node Registration, lease raftstore.LeaseID) error {
	if node.RestrictsDNS {
		tx.Put(schema.RestrictingDNS+r.Node, nil, raftstore.OnLease(lease))
		return nil
	}

	tx.Delete(schema.RestrictingDNS + r.Node)
	for row := range tx.Range(raftstore.Range{Prefix: schema.ClusterPolicies}) {
		var p netpolicy.ClusterPolicy
		_ = json.Unmarshal(row.Value, &p) // p has the parts that can be read
		if p.RestrictDNS {
			return fmt.Errorf("cluster: the version of %s cannot restrict DNS, as the policy %s asks: upgrade it",
				r.Node, p.Name)
		}
	}

	return nil
}

// moveResolverMarkTx keeps the node's mark, if it has one, on the node's lease.
func (r *Row) moveResolverMarkTx(tx *raftstore.Tx, lease raftstore.LeaseID) {
	if _, err := tx.Get(schema.RestrictingDNS + r.Node); err == nil {
		tx.Put(schema.RestrictingDNS+r.Node, nil, raftstore.OnLease(lease))
	}
}
