package ingress

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/control/duty"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/table"
)

// presence says that a node's gateway serves, and where.
type presence struct {
	Addrs  []netip.Addr `json:"addrs"`
	Server string       `json:"server,omitempty"` // that has written the presence of a worker
}

// offer is all that the store says of a gateway: its presence, and its endpoints in Config.Service.
type offer struct {
	node, zone string
	presence   presence
	service    clusterparts.Service
}

func (a *addon) presences() *table.Table[presence] {
	return table.New[presence](a.node.Store, gatewayPrefix)
}

// stayPresent keeps this gateway's presence, and its endpoints in Config.Service, on a lease.
func (a *addon) stayPresent(ctx context.Context) error {
	f := a.feeder.Load()
	return duty.WithLease(ctx, a.node.Store, a.ttl, func(ctx context.Context, lease raftstore.LeaseID) error {
		for {
			_, err := a.node.Store.Update(ctx, func(tx *raftstore.Tx) error {
				return a.putOffer(tx, lease, a.ownOffer(tx))
			})
			if err != nil {
				return err
			}

			select {
			case <-f.serviceChanged:
			case <-ctx.Done():
				return nil
			}
		}
	})
}

// ownOffer reads the node's row in a transaction.
func (a *addon) ownOffer(tx *raftstore.Tx) offer {
	own, _ := a.node.Nodes.GetTx(tx, a.node.Name()) // a node that only watches has no row
	addrs := own.Value.Status.Addrs
	if bound := a.plane.boundAddr(); bound.IsValid() {
		addrs = []netip.Addr{bound}
	} else if len(addrs) == 0 {
		addrs = []netip.Addr{a.node.Addr().Addr()}
	}

	service := a.feeder.Load().gatewayService()
	return offer{node: a.node.Name(), zone: a.Gateway.Zone, presence: presence{Addrs: addrs}, service: service}
}

// gatewayService returns Config.Service, or the zero value.
func (f *feeder) gatewayService() clusterparts.Service {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.services[f.Service]
}

func (a *addon) putOffer(tx *raftstore.Tx, lease raftstore.LeaseID, o offer) error {
	err := errors.Join(a.deleteOffer(tx, o.node), a.presences().PutTx(tx, o.node, o.presence, raftstore.OnLease(lease)))
	if o.service.Name == "" || len(o.service.Selector) > 0 {
		return err
	}

	var ports []clusterparts.EndpointPort
	for _, p := range o.service.Ports {
		ports = append(ports, clusterparts.EndpointPort{
			Name:     p.Name,
			Protocol: p.Protocol,
			Port:     cmp.Or(p.TargetPort, p.Port),
		})
	}

	for _, addr := range o.presence.Addrs {
		refused := a.node.Slices.PutTx(tx, a.sliceKey(o.node, addr.Is6()), clusterparts.EndpointSlice{
			Service: o.service.Name, ManagedBy: "ingress.clusterparts.github.io", IPv6: addr.Is6(), Ports: ports,
			Endpoints: []clusterparts.Endpoint{{Addr: addr, Node: o.node, Zone: o.zone, Ready: true, Serving: true}},
		}, raftstore.OnLease(lease))
		if refused != nil {
			a.log.Warn("the gateway cannot be an endpoint", "gateway", o.node, "service", a.Service, "error", refused)
		}
	}

	return err
}

func (a *addon) sliceKey(node string, ipv6 bool) string {
	sum := sha256.Sum256(fmt.Append(nil, node, ipv6))
	return fmt.Sprintf("%s-gateway-%x", a.Service, sum[:8])
}

func (a *addon) deleteOffer(tx *raftstore.Tx, node string) error {
	err := a.presences().DeleteTx(tx, node)
	if a.Service == "" {
		return err
	}

	for _, ipv6 := range []bool{false, true} {
		err = errors.Join(err, a.node.Slices.DeleteTx(tx, a.sliceKey(node, ipv6)))
	}

	return err
}

// staysEndpoint reports whether the gateway stays in Config.Service through a shutdown, until its lease ends. A service
// without endpoints refuses the connections that could wait at the held ports.
func (a *addon) staysEndpoint(ctx context.Context) bool {
	if a.Service == "" || a.HoldPorts == 0 {
		return false
	}
	if !a.node.Store.Stats().Synced { // it knows of no other gateway
		return true
	}

	for row, err := range a.presences().All(ctx, raftstore.Local()) {
		if err != nil || row.Key != a.node.Name() {
			return false
		}
	}

	return true
}

// withdraw returns when no node sends to this gateway any more.
func (a *addon) withdraw(ctx context.Context) error {
	rev, err := a.node.Store.Update(ctx, func(tx *raftstore.Tx) error { return a.deleteOffer(tx, a.node.Name()) })
	if err != nil || a.Service == "" {
		return err
	}
	return a.node.WaitRevision(ctx, rev)
}

// listAddresses returns at most 16, as Kubernetes has it.
func listAddresses(service clusterparts.Service, gateways []table.Row[presence]) (all []string) {
	addrs := service.LoadBalancerIPs
	if len(addrs) == 0 {
		for _, g := range gateways {
			addrs = append(addrs, g.Value.Addrs...)
		}
	}

	for _, addr := range addrs {
		if text, _, _ := strings.Cut(addr.String(), "%"); len(all) < 16 && !slices.Contains(all, text) {
			all = append(all, text)
		}
	}

	return all
}
