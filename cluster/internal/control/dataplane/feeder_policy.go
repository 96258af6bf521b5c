package dataplane

import (
	"context"
	"errors"
	"maps"
	"net/netip"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/netpolicy"
)

// policyFeeder passes the changes of the tables to the tracker of policies. It runs beside the feeder, so that a node
// loads a large cluster on two cores.
type policyFeeder struct {
	*Planes

	hasAddrs   map[string]bool // by pod
	podsIn     map[string]int  // by namespace
	namespaces map[string]clusterparts.Namespace

	gateways        map[string]knownGateway // by node
	gatewaysChanged bool                    // since the last revision
	localhost       localhostPorts

	machines        map[string]machineRanges // by node; only those with ranges
	machinesChanged bool                     // since the last revision

	// These are the arguments of the next SeePolicies.
	changedAddrs []netip.Addr
	changedAll   bool

	// The policies with egress rules or IP blocks are kept as they were written, since the labels of the resolver's
	// namespace may change, and so may the gateways.
	resolver        standIn
	policies        map[string]netpolicy.NetworkPolicy
	clusterPolicies map[string]netpolicy.ClusterPolicy
}

func newPolicyFeeder(p *Planes, podCount int) *policyFeeder {
	return &policyFeeder{
		Planes:          p,
		changedAll:      true,
		hasAddrs:        make(map[string]bool, podCount),
		podsIn:          map[string]int{},
		namespaces:      map[string]clusterparts.Namespace{},
		gateways:        map[string]knownGateway{},
		machines:        map[string]machineRanges{},
		localhost:       localhostPorts{pods: map[string]identifiedPod{}, exposures: map[string]localhostExposure{}},
		resolver:        resolverStandIn(p.Resolvers),
		policies:        map[string]netpolicy.NetworkPolicy{},
		clusterPolicies: map[string]netpolicy.ClusterPolicy{},
	}
}

func (f *policyFeeder) tableInputs(ctx context.Context, w Watches) []clusterparts.Input {
	return []clusterparts.Input{
		podInput(w.Pods, maps.Keys(f.hasAddrs), f.feedPod, f.withdrawPod),
		clusterparts.In(w.Nodes, func(i state.NodeInfo) error { return f.feedNode(ctx, i) }, f.withdrawNode),
		clusterparts.In(w.Namespaces, f.feedNamespace, f.withdrawNamespace),
		clusterparts.In(w.Policies, f.feedPolicy, f.withdrawPolicy),
		clusterparts.In(w.ClusterPolicies, f.feedClusterPolicy, f.withdrawClusterPolicy),
	}
}

func (f *policyFeeder) feedPod(key string, p *workload.Pod) (err error) {
	f.localhost.setPod(key, p, f.Node)
	f.noteChangedAddrs(p.Status.Addrs)

	hadAddrs, had := f.hasAddrs[key]
	f.hasAddrs[key] = len(p.Status.Addrs) > 0
	if !had {
		err = f.countPods(p.Namespace, +1)
	}

	switch {
	case len(p.Status.Addrs) > 0:
		return errors.Join(err, f.Policy.SetPod(podForNetwork(p, f.Mode)))
	case hadAddrs:
		return f.Policy.DeletePod(key)
	}

	return err
}

func (f *policyFeeder) noteChangedAddrs(addrs []netip.Addr) {
	if !f.changedAll {
		f.changedAddrs = append(f.changedAddrs, addrs...)
	}
}

func (f *policyFeeder) withdrawPod(key string) error {
	f.localhost.deletePod(key)

	err := f.Policy.DeletePod(key)
	if _, had := f.hasAddrs[key]; !had {
		return err
	}

	delete(f.hasAddrs, key)
	namespace, _, _ := strings.Cut(key, "/")
	return errors.Join(err, f.countPods(namespace, -1))
}

func (f *policyFeeder) countPods(namespace string, delta int) error {
	before := f.podsIn[namespace]
	f.podsIn[namespace] = before + delta
	if before+delta == 0 {
		delete(f.podsIn, namespace)
	}

	if before > 0 && before+delta > 0 {
		return nil
	}
	return f.refreshNamespace(namespace)
}

func (f *policyFeeder) feedNamespace(ns clusterparts.Namespace) error {
	f.changedAll = true
	f.namespaces[ns.Name] = ns
	return errors.Join(f.refreshNamespace(ns.Name), f.relabelResolver(ns))
}

func (f *policyFeeder) withdrawNamespace(name string) error {
	f.changedAll = true
	delete(f.namespaces, name)
	return errors.Join(f.refreshNamespace(name), f.relabelResolver(implicitNamespace(name)))
}

// implicitNamespace returns a namespace that has no row.
func implicitNamespace(name string) clusterparts.Namespace {
	return clusterparts.Namespace{Name: name, Labels: clusterparts.Labels{clusterparts.LabelNamespaceName: name}}
}

// refreshNamespace makes a namespace exist for policies as long as it has a row or a pod. Otherwise no selector of
// namespaces would match its pods.
func (f *policyFeeder) refreshNamespace(name string) error {
	switch row, ok := f.namespaces[name]; {
	case ok:
		return f.Policy.SetNamespace(row)
	case f.podsIn[name] > 0:
		return f.Policy.SetNamespace(implicitNamespace(name))
	}

	return f.Policy.DeleteNamespace(name)
}

// relabelResolver feeds the policies again if ns is the resolver's namespace, and has other labels now.
func (f *policyFeeder) relabelResolver(ns clusterparts.Namespace) (err error) {
	if old := f.resolver.namespace; ns.Name != old.Name || maps.Equal(ns.Labels, old.Labels) {
		return nil
	}

	f.resolver.namespace = ns
	for _, p := range f.policies {
		err = errors.Join(err, f.feedPolicy(p))
	}
	for _, p := range f.clusterPolicies {
		err = errors.Join(err, f.feedClusterPolicy(p))
	}

	return err
}

func (f *policyFeeder) feedPolicy(p netpolicy.NetworkPolicy) error {
	f.changedAll = true
	if len(p.Egress) == 0 && !hasIngressBlocks(p) {
		delete(f.policies, p.Key())
		return f.Policy.SetPolicy(p)
	}

	f.policies[p.Key()] = p
	return f.Policy.SetPolicy(f.admitGatewaysOfNodes(f.resolver.extendPolicy(p)))
}

func (f *policyFeeder) withdrawPolicy(key string) error {
	f.changedAll = true
	delete(f.policies, key)
	return f.Policy.DeletePolicy(key)
}

func (f *policyFeeder) feedClusterPolicy(p netpolicy.ClusterPolicy) error {
	f.changedAll = true
	f.localhost.setPolicy(p)

	if len(p.Egress) == 0 {
		delete(f.clusterPolicies, p.Key())
		return f.Policy.SetClusterPolicy(p)
	}

	f.clusterPolicies[p.Key()] = p
	return f.Policy.SetClusterPolicy(f.denyRangesOfNodes(f.resolver.extendClusterPolicy(p)))
}

func (f *policyFeeder) withdrawClusterPolicy(key string) error {
	f.changedAll = true
	f.localhost.deletePolicy(key)
	delete(f.clusterPolicies, key)
	return f.Policy.DeleteClusterPolicy(key)
}

func (f *policyFeeder) feedNode(ctx context.Context, i state.NodeInfo) (err error) {
	if f.Enforcer != nil && i.Name == f.Node { // a pod whose row has gone must not run on unguarded
		err = f.Enforcer.SetPodPrefixes(ctx, slices.Concat(f.PodPrefixes, i.Status.Prefixes))
	}

	f.noteRanges(i)

	node, further := i.ForNetwork(), f.listFurtherAddrs(i)
	f.noteChangedAddrs(node.Addrs)
	f.noteChangedAddrs(further)
	return errors.Join(err, f.Policy.SetMachine(node, further), f.feedGateway(i))
}

// listFurtherAddrs adds the addresses that the pod network gives a machine to those that its node reports.
func (f *policyFeeder) listFurtherAddrs(i state.NodeInfo) []netip.Addr {
	addrs := slices.Clone(i.Status.FurtherAddrs)
	if f.Mode != state.Namespaces {
		return addrs
	}

	for _, prefix := range i.Status.Prefixes {
		addrs = append(addrs, prefix.Addr().Next())
	}
	if i.Name == f.Node { // no rule could accept DNS at an address that is not listed
		addrs = append(addrs, f.Resolvers...)
	}

	return addrs
}

func (f *policyFeeder) withdrawNode(name string) error {
	f.changedAll = true
	f.noteRanges(state.NodeInfo{Name: name})
	return errors.Join(f.Policy.DeleteNode(name), f.feedGateway(state.NodeInfo{Name: name}))
}

func (f *policyFeeder) syncPolicies(rev uint64) error {
	defer f.policyFed.Set(rev)

	f.changedAll = f.changedAll || f.gatewaysChanged
	f.reportLocalhostPorts()
	err := errors.Join(f.extendBlocksToGateways(), f.extendDenialsToRanges(), f.Policy.Sync(rev))
	f.SeeGateway(f.gateways[f.Node].pod.Addrs)
	if f.SeePolicies != nil {
		f.SeePolicies(f.changedAddrs, f.changedAll)
	}
	f.changedAddrs, f.changedAll = nil, false

	return err
}
