package dataplane

import (
	"context"
	"errors"
	"maps"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

// policyFeeder passes the changes of the tables to the tracker of policies. It runs beside the feeder, so that a node
// loads a large cluster on two cores.
type policyFeeder struct {
	*Planes

	hasAddrs   map[string]bool // by pod
	podsIn     map[string]int  // by namespace
	namespaces map[string]clusterparts.Namespace
}

func (f *policyFeeder) tableInputs(ctx context.Context, w Watches) []clusterparts.Input {
	return []clusterparts.Input{
		podInput(w.Pods, maps.Keys(f.hasAddrs), f.feedPod, f.withdrawPod),
		clusterparts.In(w.Nodes, func(i state.NodeInfo) error { return f.feedNode(ctx, i) }, f.Policy.DeleteNode),
		clusterparts.In(w.Namespaces, f.feedNamespace, f.withdrawNamespace),
		clusterparts.In(w.Policies, f.Policy.SetPolicy, f.Policy.DeletePolicy),
		clusterparts.In(w.ClusterPolicies, f.Policy.SetClusterPolicy, f.Policy.DeleteClusterPolicy),
	}
}

func (f *policyFeeder) feedPod(key string, p *workload.Pod) (err error) {
	hadAddrs, had := f.hasAddrs[key]
	f.hasAddrs[key] = len(p.Status.Addrs) > 0
	if !had {
		f.podsIn[p.Namespace]++
		if f.podsIn[p.Namespace] == 1 {
			err = f.refreshNamespace(p.Namespace)
		}
	}

	switch {
	case len(p.Status.Addrs) > 0:
		return errors.Join(err, f.Policy.SetPod(podForNetwork(p, f.Mode)))
	case hadAddrs:
		return f.Policy.DeletePod(key)
	}

	return err
}

func (f *policyFeeder) withdrawPod(key string) error {
	err := f.Policy.DeletePod(key)
	if _, had := f.hasAddrs[key]; !had {
		return err
	}

	delete(f.hasAddrs, key)
	namespace, _, _ := strings.Cut(key, "/")
	f.podsIn[namespace]--

	if f.podsIn[namespace] == 0 {
		delete(f.podsIn, namespace)
		return errors.Join(err, f.refreshNamespace(namespace))
	}

	return err
}

func (f *policyFeeder) feedNamespace(ns clusterparts.Namespace) error {
	f.namespaces[ns.Name] = ns
	return f.refreshNamespace(ns.Name)
}

func (f *policyFeeder) withdrawNamespace(name string) error {
	delete(f.namespaces, name)
	return f.refreshNamespace(name)
}

// refreshNamespace makes a namespace exist for policies as long as it has a row or a pod. Otherwise no selector of
// namespaces would match its pods.
func (f *policyFeeder) refreshNamespace(name string) error {
	switch row, ok := f.namespaces[name]; {
	case ok:
		return f.Policy.SetNamespace(row)
	case f.podsIn[name] > 0:
		return f.Policy.SetNamespace(clusterparts.Namespace{
			Name:   name,
			Labels: clusterparts.Labels{clusterparts.LabelNamespaceName: name},
		})
	}

	return f.Policy.DeleteNamespace(name)
}

func (f *policyFeeder) feedNode(ctx context.Context, i state.NodeInfo) (err error) {
	if f.Enforcer != nil && i.Name == f.Node { // a pod whose row has gone must not run on unguarded
		err = f.Enforcer.SetPodPrefixes(ctx, slices.Concat(f.PodPrefixes, i.Status.Prefixes))
	}
	return errors.Join(err, f.Policy.SetNode(i.ForNetwork()))
}

func (f *policyFeeder) syncPolicies(rev uint64) error {
	defer f.policyFed.Set(rev)
	return f.Policy.Sync(rev)
}
