package schema

import (
	"strings"

	"github.com/clusterparts/clusterparts/raftstore"
)

// Admitting has an empty key for each server whose version knows the admission, adoption and release of sets' pods. The
// key is on the server's lease, so it goes when an earlier version takes the server's place.
const Admitting = prefix + "admitting/"

// ServersWithoutAdmissionTx returns the names of the running servers of an earlier version. As the leader, such a
// server would create pods that nobody admits, and would delete the pods of a set that is meant to leave them.
//
// compat: v0.3.0
func ServersWithoutAdmissionTx(tx *raftstore.Tx) (names []string) {
	for row := range ServerRowsTx(tx) {
		name := strings.TrimPrefix(row.Key, Nodes)
		lease, err := tx.Get(Leases + name)
		if isWorker := len(lease.Value) > 0; err != nil || isWorker {
			continue
		}

		if marker, err := tx.Get(Admitting + name); err != nil || marker.Lease != lease.Lease {
			names = append(names, name)
		}
	}

	return names
}
