package main

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	v1 "k8s.io/api/core/v1"
	discovery "k8s.io/api/discovery/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/client-go/kubernetes"
	discoveryclient "k8s.io/client-go/kubernetes/typed/discovery/v1"
	listers "k8s.io/client-go/listers/core/v1"
	"k8s.io/client-go/tools/cache"
	"k8s.io/client-go/tools/record"
	"k8s.io/endpointslice"
	"k8s.io/endpointslice/topologycache"
	"k8s.io/endpointslice/util"
	"k8s.io/klog/v2"
	defaults "k8s.io/kubernetes/pkg/apis/core/v1"
	proxies "k8s.io/kubernetes/pkg/proxy"
)

const controller = "endpointslice-controller.k8s.io"

// storeService returns a service as the API server would store it.
func (w *world) storeService(s *v1.Service) *v1.Service {
	s = s.DeepCopy()
	defaults.SetObjectDefaults_Service(s)

	sp := &s.Spec
	if len(sp.ClusterIPs) == 0 {
		sp.ClusterIPs = []string{sp.ClusterIP}
	}
	if len(sp.IPFamilies) > 0 {
		return s
	}

	// Mirrors defaultOnReadIPFamilies of k8s.io/kubernetes/pkg/registry/core/service/storage; importing it would pull
	// in the whole API server.
	both := []v1.IPFamily{v1.IPv4Protocol, v1.IPv6Protocol}
	if w.primary == v1.IPv6Protocol {
		slices.Reverse(both)
	}

	switch {
	case sp.ClusterIP != v1.ClusterIPNone:
		for _, ip := range sp.ClusterIPs {
			f := v1.IPv4Protocol
			if strings.Contains(ip, ":") {
				f = v1.IPv6Protocol
			}
			sp.IPFamilies = append(sp.IPFamilies, f)
		}
	case sp.Selector == nil:
		sp.IPFamilies = both
	default:
		sp.IPFamilies = both[:1]
	}

	return s
}

func (w *world) storePod(p *v1.Pod) {
	p = p.DeepCopy()
	defaults.SetObjectDefaults_Pod(p)
	w.pods[p.Namespace+"/"+p.Name] = p
}

// reconcile does what the endpoint slice controller does, for each service.
func (w *world) reconcile() error {
	known := cache.NewIndexer(cache.MetaNamespaceKeyFunc, cache.Indexers{})
	var nodes []*v1.Node
	for _, n := range w.nodes {
		nodes = append(nodes, n)
		if err := known.Add(n); err != nil {
			return err
		}
	}

	topology := topologycache.NewTopologyCache()
	topology.SetNodes(klog.Background(), nodes)

	r := endpointslice.NewReconciler(written{world: w}, listers.NewNodeLister(known), w.max,
		util.NewEndpointSliceTracker(), topology,
		&record.FakeRecorder{}, controller, endpointslice.WithPreferSameTrafficDistributionEnabled(true))
	for _, s := range w.services {
		if s.Spec.Selector == nil {
			continue
		}

		var pods []*v1.Pod
		for _, p := range w.pods {
			if p.Namespace == s.Namespace && labels.SelectorFromSet(s.Spec.Selector).Matches(labels.Set(p.Labels)) {
				pods = append(pods, p)
			}
		}

		var there []*discovery.EndpointSlice
		for _, sl := range w.slices {
			if sl.Labels[discovery.LabelServiceName] == s.Name {
				there = append(there, sl)
			}
		}

		err := r.Reconcile(klog.Background(), s, pods, there, time.Time{})
		if err != nil && !strings.Contains(err.Error(), "Not Found") {
			return err // a pod on an unknown node is skipped until the node appears
		}
	}

	return nil
}

// written is a fake API server that stores only endpoint slices.
type written struct {
	kubernetes.Interface
	discoveryclient.DiscoveryV1Interface
	discoveryclient.EndpointSliceInterface
	*world
}

func (c written) DiscoveryV1() discoveryclient.DiscoveryV1Interface            { return c }
func (c written) EndpointSlices(string) discoveryclient.EndpointSliceInterface { return c }

func (c written) Create(
	ctx context.Context, s *discovery.EndpointSlice, _ metav1.CreateOptions,
) (*discovery.EndpointSlice, error) {
	s.Name = fmt.Sprint(s.GenerateName, c.writes)
	return c.Update(ctx, s, metav1.UpdateOptions{})
}

func (c written) Update(
	_ context.Context, s *discovery.EndpointSlice, _ metav1.UpdateOptions,
) (*discovery.EndpointSlice, error) {
	c.world.writes++
	c.world.slices[s.Name] = s.DeepCopy()
	return s, nil
}

func (c written) Delete(_ context.Context, name string, _ metav1.DeleteOptions) error {
	c.world.writes++
	delete(c.world.slices, name)
	return nil
}

// uses returns kube-proxy's routing decisions on several nodes.
func (w *world) uses() map[string][]string {
	all := map[string][]string{}
	for _, node := range []string{"n0", "n2"} {
		topology := map[string]string{}
		if n := w.nodes[node]; n != nil {
			topology = n.Labels
		}

		for _, family := range []v1.IPFamily{v1.IPv4Protocol, v1.IPv6Protocol} {
			services, endpoints := proxies.ServicePortMap{}, proxies.EndpointsMap{}
			changedServices := proxies.NewServiceChangeTracker(family, nil, nil)
			changedEndpoints := proxies.NewEndpointsChangeTracker(family, node, nil, nil)

			for _, s := range w.services {
				changedServices.Update(nil, s)
			}

			for _, s := range slices.Concat(slices.Collect(maps.Values(w.slices)), w.byHand) {
				changedEndpoints.EndpointSliceUpdate(s, false)
			}

			services.Update(changedServices)
			endpoints.Update(changedEndpoints)
			for name, port := range services {
				all[fmt.Sprintf("%s %s %s %s", node, name.NamespacedName, name.Port, family)] = choice(endpoints[name],
					port, node, topology)
			}
		}
	}

	return all
}

// choice mirrors how syncProxyRules of k8s.io/kubernetes/pkg/proxy/nftables routes traffic to the cluster IP and, if
// the service has other addresses, external and internal traffic to those. Each is sent to endpoints, dropped or
// rejected.
func choice(all []proxies.Endpoint, port proxies.ServicePort, node string, topology map[string]string) []string {
	cluster, local, _, anywhere := proxies.CategorizeEndpoints(all, port, node, topology)
	to := func(onlyLocal bool) string {
		use := cluster
		if onlyLocal {
			use = local
		}

		switch {
		case !anywhere:
			return "reject"
		case len(use) == 0:
			return "drop"
		}

		var at []string
		for _, e := range use {
			at = append(at, e.String())
		}

		slices.Sort(at)
		return strings.Join(at, " ")
	}

	if !port.ExternallyAccessible() {
		return []string{to(port.InternalPolicyLocal())}
	}

	return []string{to(port.InternalPolicyLocal()), to(port.ExternalPolicyLocal()), to(false)}
}
