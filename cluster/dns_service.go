package cluster

import (
	"context"
	"errors"
	"fmt"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/schema"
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
