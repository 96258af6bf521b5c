package cluster

import (
	"errors"
	"slices"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

// policyFeeder passes the changes of the tables to the tracker of policies. It runs beside the feeder, since each of them takes
// about half of the time that a node needs to load a large cluster.
type policyFeeder struct {
	*Node
	view *clusterView

	pods   map[string]*workload.Pod // as last seen
	podsIn map[string]int           // by namespace
}

func newPolicyFeeder(n *Node, v *clusterView) *policyFeeder {
	return &policyFeeder{Node: n, view: v, pods: map[string]*workload.Pod{}, podsIn: map[string]int{}}
}

func (f *policyFeeder) tableInputs() []clusterparts.Input {
	v := f.view
	return []clusterparts.Input{
		clusterparts.In(v.pods.Watch, f.feedPod, f.withdrawPod),
		clusterparts.In(v.nodes.Watch, f.feedNode, f.Policy.DeleteNode),
		clusterparts.In(v.namespaces.Watch, func(ns clusterparts.Namespace) error { return f.refreshNamespace(ns.Name) }, f.refreshNamespace),
		clusterparts.In(v.policies.Watch, f.Policy.SetPolicy, f.Policy.DeletePolicy),
		clusterparts.In(v.clusterPolicies.Watch, f.Policy.SetClusterPolicy, f.Policy.DeleteClusterPolicy),
	}
}

func (f *policyFeeder) feedPod(p *workload.Pod) (err error) {
	key := p.Key()
	old := f.pods[key]
	if f.pods[key] = p; old == nil {
		err = f.countNamespace(p.Namespace, 1)
	}
	switch {
	case len(p.Status.Addrs) > 0:
		return errors.Join(err, f.Policy.SetPod(podForNetwork(p, f.cfg.PodNetwork.Mode)))
	case old != nil && len(old.Status.Addrs) > 0:
		return f.Policy.DeletePod(key)
	}
	return err
}

func (f *policyFeeder) withdrawPod(key string) error {
	old := f.pods[key]
	if old == nil {
		return nil
	}
	delete(f.pods, key)
	return errors.Join(f.Policy.DeletePod(key), f.countNamespace(old.Namespace, -1))
}

func (f *policyFeeder) countNamespace(name string, pods int) error {
	f.podsIn[name] += pods
	switch f.podsIn[name] {
	case 0:
		delete(f.podsIn, name)
	case pods: // its first pod
	default:
		return nil
	}
	return f.refreshNamespace(name)
}

// refreshNamespace makes a namespace exist for policies as long as it has a row or a pod. Otherwise no selector of namespaces
// would match its pods.
func (f *policyFeeder) refreshNamespace(name string) error {
	switch row, ok := f.view.namespaces.Get(name); {
	case ok:
		return f.Policy.SetNamespace(row.Value)
	case f.podsIn[name] > 0:
		return f.Policy.SetNamespace(clusterparts.Namespace{Name: name, Labels: clusterparts.Labels{clusterparts.LabelNamespaceName: name}})
	}
	return f.Policy.DeleteNamespace(name)
}

func (f *policyFeeder) feedNode(i NodeInfo) (err error) {
	if f.Enforcer != nil && i.Name == f.cfg.Name { // a pod whose row has gone must not run on unguarded
		err = f.Enforcer.SetPodPrefixes(f.ctx, slices.Concat(f.parts.Enforcer.PodPrefixes, i.Status.Prefixes))
	}
	return errors.Join(err, f.Policy.SetNode(i.ForNetwork()))
}

func (f *policyFeeder) syncPolicies(rev uint64) error {
	defer f.view.policyFed.Set(rev)
	return f.Policy.Sync(rev)
}
