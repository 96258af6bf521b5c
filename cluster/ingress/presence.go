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
	"github.com/clusterparts/clusterparts/cluster/internal/duty"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/table"
)

// presence says that a node's gateway serves, and where.
type presence struct {
	Addrs []netip.Addr `json:"addrs"`
}

func (a *addon) presences() *table.Table[presence] {
	return table.New[presence](a.node.Store, gatewayPrefix)
}

// stayPresent keeps this gateway's presence, and its endpoints in Config.Service, on a lease.
func (a *addon) stayPresent(ctx context.Context) error {
	f := a.feeder.Load()
	return duty.WithLease(ctx, a.node.Store, a.ttl, func(ctx context.Context, lease raftstore.LeaseID) error {
		for {
			f.mu.Lock()
			service := f.services[a.Service]
			f.mu.Unlock()

			_, err := a.node.Store.Update(ctx, func(tx *raftstore.Tx) error {
				return a.putPresence(tx, lease, service)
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

func (a *addon) putPresence(tx *raftstore.Tx, lease raftstore.LeaseID, service clusterparts.Service) error {
	own, _ := a.node.Nodes.GetTx(tx, a.node.Name()) // a node that only watches has no row
	addrs := own.Value.Status.Addrs
	bound := a.feeder.Load().gateway.Addr().Addr().Unmap()
	if len(a.Options.IngressListeners) > 0 && bound.IsValid() && !bound.IsUnspecified() {
		addrs = []netip.Addr{bound}
	} else if len(addrs) == 0 {
		addrs = []netip.Addr{a.node.Addr().Addr()}
	}

	err := errors.Join(a.deletePresence(tx),
		a.presences().PutTx(tx, a.node.Name(), presence{addrs}, raftstore.OnLease(lease)))
	if service.Name == "" || len(service.Selector) > 0 {
		return err
	}

	var ports []clusterparts.EndpointPort
	for _, p := range service.Ports {
		ports = append(ports, clusterparts.EndpointPort{
			Name:     p.Name,
			Protocol: p.Protocol,
			Port:     cmp.Or(p.TargetPort, p.Port),
		})
	}

	for _, addr := range addrs {
		refused := a.node.Slices.PutTx(tx, a.sliceKey(addr.Is6()), clusterparts.EndpointSlice{
			Service: service.Name, ManagedBy: "ingress.clusterparts.github.io", IPv6: addr.Is6(), Ports: ports,
			Endpoints: []clusterparts.Endpoint{
				{Addr: addr, Node: a.node.Name(), Zone: a.Gateway.Zone, Ready: true, Serving: true},
			},
		}, raftstore.OnLease(lease))
		if refused != nil {
			a.log.Warn("the gateway cannot be an endpoint", "service", a.Service, "error", refused)
		}
	}

	return err
}

func (a *addon) sliceKey(ipv6 bool) string {
	sum := sha256.Sum256(fmt.Append(nil, a.node.Name(), ipv6))
	return fmt.Sprintf("%s-gateway-%x", a.Service, sum[:8])
}

func (a *addon) deletePresence(tx *raftstore.Tx) error {
	err := a.presences().DeleteTx(tx, a.node.Name())
	if a.Service == "" {
		return err
	}
	return errors.Join(err, a.node.Slices.DeleteTx(tx, a.sliceKey(false)), a.node.Slices.DeleteTx(tx, a.sliceKey(true)))
}

// withdraw returns when no node sends to this gateway any more.
func (a *addon) withdraw(ctx context.Context) error {
	rev, err := a.node.Store.Update(ctx, a.deletePresence)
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
