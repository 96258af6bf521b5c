package ipam

import (
	"cmp"
	"encoding/json"
	"fmt"
	"slices"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/raftstore"
)

// Balancers is the prefix of loadbalancer.Statuses.
const Balancers = "/cluster/loadbalancer/services/"

// NamePort returns the form that a port has in the status of a load balancer.
func NamePort(protocol clusterparts.Protocol, port uint16) string {
	return fmt.Sprintf("%d/%s", port, cmp.Or(protocol, clusterparts.TCP))
}

// ExceedsPorts reports whether a service has been given ports of the nodes, and has a further one. Such a service must
// not have the nodes' addresses even for a moment: with the nodes' own port, it could cut off the leader.
func ExceedsPorts(s *clusterparts.Service, given []string) bool {
	return len(given) > 0 && slices.ContainsFunc(s.Ports, func(p clusterparts.ServicePort) bool {
		return !slices.Contains(given, NamePort(p.Protocol, p.Port))
	})
}

func readGivenPorts(tx *raftstore.Tx, service string) []string {
	row, _ := tx.Get(Balancers + service) // an error of the store also fails the transaction

	var status struct{ Ports []string }
	_ = json.Unmarshal(row.Value, &status) // there may be none
	return status.Ports
}
