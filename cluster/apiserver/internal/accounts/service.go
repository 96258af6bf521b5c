//nolint:staticcheck // Endpoints are deprecated, and clients read them
package accounts

import (
	"context"
	"net/netip"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	"k8s.io/apimachinery/pkg/api/equality"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/intstr"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/registry"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/raftstore"
)

// serversPrefix begins a row for each server that listens, on a lease. Its address follows.
const serversPrefix = kube.Prefix + "servers/"

var service = kube.Name{Namespace: metav1.NamespaceDefault, Name: "kubernetes"}

// Announce makes an address an endpoint of the service, until ctx ends or the server has been without a majority for
// ttl.
func (a *Accounts) Announce(ctx context.Context, addr netip.AddrPort, ttl time.Duration) error {
	lease, err := a.Keys.Store.Grant(ctx, ttl)
	if err != nil {
		return err
	}

	defer func() {
		brief, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Second)
		defer cancel()
		_ = lease.Revoke(brief) // or it ends by itself
	}()

	if _, err := a.Keys.Store.Put(ctx, serversPrefix+addr.String(), nil, raftstore.OnLease(lease.ID())); err != nil {
		return err
	}

	select {
	case <-ctx.Done():
		return nil
	case <-lease.Done():
		return lease.Err()
	}
}

// ListAnnounced returns the addresses of the service's endpoints, as of the replica.
func ListAnnounced(ctx context.Context, store *raftstore.Store) (addrs []netip.Addr, _ error) {
	for kv, err := range store.Range(ctx, raftstore.Range{Prefix: serversPrefix}, raftstore.Local()) {
		if err != nil {
			return nil, err
		}
		if addr, err := netip.ParseAddrPort(kv.Key[len(serversPrefix):]); err == nil {
			addrs = append(addrs, addr.Addr())
		}
	}

	return addrs, nil
}

// KeepService is the controller of the service and its endpoints.
func (a *Accounts) KeepService(ctx context.Context) error {
	suffix := "/" + service.String()
	return followKeys(ctx, a.Keys.Store, schema.Services+service.String(), func(key string) (err error) {
		if strings.HasPrefix(key, serversPrefix) || strings.HasSuffix(key, suffix) {
			_, err = a.Keys.Store.Update(ctx, a.PutServiceTx)
		}
		return err
	})
}

// PutServiceTx leaves a service that exists as it is.
func (a *Accounts) PutServiceTx(tx *raftstore.Tx) error {
	var subsets []corev1.EndpointSubset
	for kv := range tx.Range(raftstore.Range{Prefix: serversPrefix}) {
		addr, err := netip.ParseAddrPort(kv.Key[len(serversPrefix):])
		if err != nil {
			continue
		}

		port := corev1.EndpointPort{Name: "https", Port: int32(addr.Port()), Protocol: corev1.ProtocolTCP}
		i := slices.IndexFunc(subsets, func(s corev1.EndpointSubset) bool { return s.Ports[0] == port })
		if i < 0 {
			i = len(subsets)
			subsets = append(subsets, corev1.EndpointSubset{Ports: []corev1.EndpointPort{port}})
		}

		subsets[i].Addresses = append(subsets[i].Addresses, corev1.EndpointAddress{IP: addr.Addr().String()})
	}

	isAnothers := false
	err := registry.EnsureTx(tx, a.Types.Kind("", "Service"), service, func(s *corev1.Service) bool {
		isAnothers = len(s.Spec.Selector) > 0
		s.Labels = map[string]string{"component": "apiserver", "provider": "kubernetes"}
		s.Spec = corev1.ServiceSpec{
			Type:                  corev1.ServiceTypeClusterIP,
			ClusterIP:             a.ClusterIP,
			SessionAffinity:       corev1.ServiceAffinityNone,
			InternalTrafficPolicy: new(corev1.ServiceInternalTrafficPolicyCluster),
			Ports: []corev1.ServicePort{
				{Name: "https", Protocol: corev1.ProtocolTCP, Port: a.Port, TargetPort: intstr.FromString("https")},
			},
		}

		return false
	})

	if err != nil || isAnothers {
		return err
	}

	err = registry.EnsureTx(tx, a.Types.Kind("", "Endpoints"), service, func(e *corev1.Endpoints) bool {
		had := e.Subsets
		e.Subsets = subsets
		if a.WritesSlice {
			metav1.SetMetaDataLabel(&e.ObjectMeta, discoveryv1.LabelSkipMirror, "true")
		}
		return !equality.Semantic.DeepEqual(had, subsets)
	})
	if err != nil || !a.WritesSlice {
		return err
	}

	return a.putSliceTx(tx, subsets)
}

// putSliceTx writes the EndpointSlice as kube-apiserver does. Such a server is alone, so there is at most one subset.
func (a *Accounts) putSliceTx(tx *raftstore.Tx, subsets []corev1.EndpointSubset) error {
	kind := a.Types.Kind(discoveryv1.GroupName, "EndpointSlice")
	return registry.EnsureTx(tx, kind, service, func(s *discoveryv1.EndpointSlice) bool {
		had := s.DeepCopy()
		metav1.SetMetaDataLabel(&s.ObjectMeta, discoveryv1.LabelServiceName, service.Name)
		s.AddressType, s.Ports, s.Endpoints = discoveryv1.AddressTypeIPv4, nil, nil

		for _, subset := range subsets {
			port := subset.Ports[0]
			s.Ports = []discoveryv1.EndpointPort{{Name: &port.Name, Port: &port.Port, Protocol: &port.Protocol}}

			for _, address := range subset.Addresses {
				if strings.Contains(address.IP, ":") {
					s.AddressType = discoveryv1.AddressTypeIPv6
				}
				s.Endpoints = append(s.Endpoints, discoveryv1.Endpoint{
					Addresses:  []string{address.IP},
					Conditions: discoveryv1.EndpointConditions{Ready: new(true)},
				})
			}
		}

		return !equality.Semantic.DeepEqual(had, s)
	})
}
