package schema

import (
	"strings"

	"github.com/clusterparts/clusterparts/raftstore"
)

// RestrictingDNS has an empty key for each node whose version enforces netpolicy.ClusterPolicy.RestrictDNS. The key is
// on the node's lease, so it goes when an earlier version takes the node's place.
const RestrictingDNS = prefix + "restrictingdns/"

// NodesWithOpenDNSTx returns the names of the running nodes of an earlier version, whose resolvers forward every name.
//
// compat: v0.3.0
func NodesWithOpenDNSTx(tx *raftstore.Tx) (names []string) {
	for lease := range tx.Range(raftstore.Range{Prefix: Leases}) {
		name := strings.TrimPrefix(lease.Key, Leases)
		if mark, err := tx.Get(RestrictingDNS + name); err != nil || mark.Lease != lease.Lease {
			names = append(names, name)
		}
	}

	return names
}
