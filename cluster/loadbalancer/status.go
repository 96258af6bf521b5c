package loadbalancer

import (
	"context"
	"errors"
	"net/netip"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/base/ipam"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/table"
)

const (
	prefix          = workload.Prefix + "loadbalancer/"
	statusPrefix    = ipam.Balancers
	announcerPrefix = prefix + "announcers/" // by node: an empty object on its lease
	election        = prefix + "leader"
)

// Status is the state of a service of type LoadBalancer.
type Status struct {
	Service  string       `json:"service"` // namespace/name
	Addrs    []netip.Addr `json:"addrs,omitempty"`
	Hostname string       `json:"hostname,omitempty"` // from a Provider
	// Node is the node that announces Addrs. Node is empty for a Provider, and while no node can announce the
	// addresses.
	Node string `json:"node,omitempty"`
	// Ports are the ports of the nodes that Config.OnNodes has given to the service, such as "80/TCP". Addrs and Node
	// are empty then, since nothing is announced. The service's LoadBalancerIPs have the nodes' addresses.
	Ports []string `json:"ports,omitempty"`
	// Provided means that a Provider has been asked. The row then stays until the Provider has released the balancer.
	Provided bool `json:"provided,omitempty"`
	// Problem says why the service has no address, a different address than it asks for, or no Node.
	Problem string `json:"problem,omitempty"`
}

// Key returns the key of the service.
func (s Status) Key() string { return s.Service }

// Statuses returns the table of statuses, by the services' keys, in a node's or a client's store. The table is for
// reading only. Statuses does no I/O.
func Statuses(store table.Store) *table.Table[Status] {
	return table.NewOn[Status](store, statusPrefix)
}

// record stores a status together with the service's LoadBalancerIPs.
func (l *leader) record(ctx context.Context, s Status, served []netip.Addr) error {
	_, err := l.node.Store.Update(ctx, func(tx *raftstore.Tx) error {
		err := l.bareServices.UpdateTx(tx, s.Service, func(svc *clusterparts.Service) error {
			if svc.EffectiveType() == clusterparts.TypeLoadBalancer {
				svc.LoadBalancerIPs = served
			}
			if ipam.ExceedsPorts(svc, s.Ports) { // it may have changed since the plan
				svc.LoadBalancerIPs = nil
			}
			return nil
		})

		if err != nil && !errors.Is(err, raftstore.ErrNotFound) {
			return err
		}

		return l.statusTable.PutTx(tx, s.Service, s)
	}, raftstore.If(l.held.Fence()))

	return err
}

func (l *leader) forget(ctx context.Context, key string) error {
	_, err := l.statusTable.Delete(ctx, key, raftstore.If(l.held.Fence()))
	return err
}
