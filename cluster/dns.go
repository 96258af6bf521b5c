package cluster

import (
	"context"
	"errors"
	"fmt"
	"net/netip"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/dns"
	"github.com/clusterparts/clusterparts/raftstore"
)

// CreateDNSService creates the service kube-system/kube-dns, whose endpoint on each node is that node's DNS server.
// Programs that are configured for Kubernetes look for the cluster's DNS under that name. Kubernetes' API server, the
// addon of package apiserver, calls CreateDNSService when it starts.
//
// CreateDNSService leaves an existing service of that name as it is. A selector that is added later replaces the DNS
// servers with the selected pods.
//
// The error wraps [ErrNoStore] on a node without a store, such as a worker, and errors.ErrUnsupported if pods do not
// use the node's DNS server: see PodNetwork.DNS.
func (n *Node) CreateDNSService(ctx context.Context) error {
	if err := n.wiring.createDNSService(ctx); err != nil {
		return fmt.Errorf("cluster: creating the service %s: %w", schema.DNSService, err)
	}
	return nil
}

func (w *wiring) createDNSService(ctx context.Context) error {
	if w.Store == nil {
		return ErrNoStore
	}
	if len(w.network.Resolvers()) == 0 {
		return fmt.Errorf("pods do not use the node's DNS server: %w", errors.ErrUnsupported)
	}

	service := clusterparts.Service{
		Labels: clusterparts.Labels{
			"k8s-app":                       schema.DNSServiceName,
			"kubernetes.io/cluster-service": "true",
		},
		Annotations:  map[string]string{schema.AnnotationResolver: "true"},
		FamilyPolicy: clusterparts.PreferDualStack,
		Ports: []clusterparts.ServicePort{
			{Name: "dns", Protocol: clusterparts.UDP, Port: 53, TargetPort: 53},
			{Name: "dns-tcp", Protocol: clusterparts.TCP, Port: 53, TargetPort: 53},
		},
	}

	_, err := w.Store.Update(ctx, func(tx *raftstore.Tx) error {
		if _, err := tx.Get(schema.Services + schema.DNSService); !errors.Is(err, raftstore.ErrNotFound) {
			return err
		}
		return w.Services.PutTx(tx, schema.DNSService, service)
	})

	return err
}

// restrictViews returns a dns.Config.View that enforces netpolicy.ClusterPolicy.RestrictDNS. The result narrows the
// application's own views, which may be nil.
func (w *wiring) restrictViews(own func(netip.Addr) *dns.View) func(netip.Addr) *dns.View {
	services := ".svc." + w.Zone.Origins()[0]
	return func(client netip.Addr) *dns.View {
		var wide *dns.View
		if own != nil {
			wide = own(client)
		}

		names := w.Policy.Names(client, w.cfg.PodNetwork.Pods)
		if names == nil {
			return wide
		}
		if wide == nil {
			wide = &dns.View{}
		}

		return &dns.View{
			Namespaces: wide.Namespaces,
			Shows: func(namespace string) bool {
				// The wildcard is for services without pods, such as default/kubernetes.
				isAllowed := names.AllowsNamespace(namespace) || names.Allows("*."+namespace+services)
				return isAllowed && (wide.Shows == nil || wide.Shows(namespace))
			},
			Forwards: func(name string) bool {
				return names.Allows(name) && (wide.Forwards == nil || wide.Forwards(name))
			},
		}
	}
}
