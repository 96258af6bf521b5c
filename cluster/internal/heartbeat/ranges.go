package heartbeat

import (
	"net/netip"

	"github.com/clusterparts/clusterparts/cluster/internal/ipam"
	"github.com/clusterparts/clusterparts/cluster/internal/schema"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/internal/validation"
	"github.com/clusterparts/clusterparts/raftstore"
)

// checkRangesTx refuses a server whose ranges leave out addresses that are in use. Only in the mode Namespaces do the
// ranges decide what a node routes. held are the node's own prefixes.
func (r *Row) checkRangesTx(tx *raftstore.Tx, held []netip.Prefix) error {
	if r.Settings.Mode != string(state.Namespaces) {
		return nil
	}

	// Settings that are missing or cannot be read have no ranges, and are the business of Agreed.PutTx.
	kv, _ := tx.Get(schema.Settings)
	stored, _ := schema.DecodeAgreed(kv.Value)

	errs := validation.FieldErrors{Object: "cluster.Config"}
	if claim, found := ipam.FindStranded(tx, stored.Services, r.Settings.Services); found {
		errs.Addf("PodNetwork.Services", "is %v; the cluster has %v, and the service %s has the address %v",
			r.Settings.Services, stored.Services, claim.Owner, claim.Addr)
	}

	// Earlier versions have not stored the ranges of pods.
	if claim, found := ipam.FindStranded(tx, append(stored.Pods, held...), r.Pods); found {
		errs.Addf("PodNetwork.Pods", "is %v; the pods of the node %s have addresses in %v",
			r.Pods, claim.Owner, claim.Prefix)
	}

	return errs.Err()
}
