package cluster

import (
	"errors"
	"slices"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

// feeder passes the changes of the tables to whichever parts the node has. Follow calls the functions for the tables one at a time.
type feeder struct {
	*Node
	view *clusterView

	synced bool
	pods   map[string]*workload.Pod // as last seen
	nodes  map[string]NodeInfo
	podsIn map[string]int // by namespace
}

func newFeeder(n *Node, v *clusterView) *feeder {
	return &feeder{Node: n, view: v, pods: map[string]*workload.Pod{}, nodes: map[string]NodeInfo{}, podsIn: map[string]int{}}
}

func (f *feeder) tableInputs() []clusterparts.Input {
	v := f.view
	inputs := []clusterparts.Input{
		clusterparts.In(v.pods.Watch, f.feedPod, f.withdrawPod),
		clusterparts.In(v.nodes.Watch, f.feedNode, f.withdrawNode),
	}
	if f.agent != nil {
		inputs = append(inputs, clusterparts.In(v.claims.Watch, f.agent.observeClaim, nil))
	}
	if f.Endpoints != nil {
		setService := func(s clusterparts.Service) error {
			return f.Endpoints.SetService(serviceForNetwork(s, f.cfg.PodNetwork.Mode))
		}
		inputs = append(inputs,
			clusterparts.In(v.services.Watch, setService, f.Endpoints.DeleteService),
			clusterparts.In(v.slices.Watch, f.Endpoints.SetSlice, f.Endpoints.DeleteSlice))
	}
	if f.Policy != nil {
		inputs = append(inputs,
			clusterparts.In(v.namespaces.Watch, func(ns clusterparts.Namespace) error { return f.refreshNamespace(ns.Name) }, f.refreshNamespace),
			clusterparts.In(v.policies.Watch, f.Policy.SetPolicy, f.Policy.DeletePolicy),
			clusterparts.In(v.clusterPolicies.Watch, f.Policy.SetClusterPolicy, f.Policy.DeleteClusterPolicy))
	}
	return inputs
}

func (f *feeder) feedPod(p *workload.Pod) error {
	key := p.Key()
	old := f.pods[key]
	f.pods[key] = p
	f.notePodChange(key, old, p)
	var err error
	if old == nil {
		err = f.countNamespace(p.Namespace, 1)
	}
	switch {
	case len(p.Status.Addrs) > 0:
		return errors.Join(err, f.setNetworkPod(podForNetwork(p, f.cfg.PodNetwork.Mode)))
	case old != nil && len(old.Status.Addrs) > 0:
		return f.deleteNetworkPod(key)
	}
	return err
}

func (f *feeder) withdrawPod(key string) error {
	old := f.pods[key]
	if old == nil {
		return nil
	}
	delete(f.pods, key)
	f.notePodChange(key, old, nil)
	return errors.Join(f.deleteNetworkPod(key), f.countNamespace(old.Namespace, -1))
}

func (f *feeder) notePodChange(key string, old, p *workload.Pod) {
	if f.synced {
		f.events.recordPodChange(key, old, p)
	}
	if name := f.cfg.Name; f.agent != nil && (old != nil && old.Status.Node == name || p != nil && p.Status.Node == name) {
		f.agent.reconsiderPod(key)
	}
}

func (f *feeder) setNetworkPod(p clusterparts.Pod) (err error) {
	if f.Endpoints != nil {
		err = f.Endpoints.SetPod(p)
	}
	if f.Zone != nil {
		err = errors.Join(err, f.Zone.SetPod(p))
	}
	if f.Policy != nil {
		err = errors.Join(err, f.Policy.SetPod(p))
	}
	return err
}

func (f *feeder) deleteNetworkPod(key string) (err error) {
	if f.Endpoints != nil {
		err = f.Endpoints.DeletePod(key)
	}
	if f.Zone != nil {
		err = errors.Join(err, f.Zone.DeletePod(key))
	}
	if f.Policy != nil {
		err = errors.Join(err, f.Policy.DeletePod(key))
	}
	return err
}

func (f *feeder) countNamespace(name string, pods int) error {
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
func (f *feeder) refreshNamespace(name string) error {
	switch row, ok := f.view.namespaces.Get(name); {
	case f.Policy == nil:
		return nil
	case ok:
		return f.Policy.SetNamespace(row.Value)
	case f.podsIn[name] > 0:
		return f.Policy.SetNamespace(clusterparts.Namespace{Name: name, Labels: clusterparts.Labels{clusterparts.LabelNamespaceName: name}})
	}
	return f.Policy.DeleteNamespace(name)
}

func (f *feeder) feedNode(i NodeInfo) (err error) {
	if f.synced {
		f.events.recordNodeChange(f.nodes[i.Name], i)
	}
	f.nodes[i.Name] = i
	f.hub.setNodeUp(i.Name, i.Status.State == Up)
	if i.Name == f.cfg.Name {
		f.heartbeat.observeOwnRow(i.Status)
	}
	if f.namespaces != nil {
		f.namespaces.setNodeRoutes(i.Name, i.Status.Prefixes, i.Status.Addrs)
	}
	if f.Enforcer != nil && i.Name == f.cfg.Name { // a pod whose row has gone must not run on unguarded
		err = f.Enforcer.SetPodPrefixes(f.ctx, slices.Concat(f.parts.Enforcer.PodPrefixes, i.Status.Prefixes))
	}
	if f.Endpoints != nil {
		err = errors.Join(err, f.Endpoints.SetNode(i.ForNetwork()))
	}
	if f.Policy != nil {
		err = errors.Join(err, f.Policy.SetNode(i.ForNetwork()))
	}
	return err
}

func (f *feeder) withdrawNode(name string) (err error) {
	delete(f.nodes, name)
	f.events.recordEvent(Event{Object: "node " + name, Reason: "Removed"})
	f.hub.setNodeUp(name, false)
	if f.namespaces != nil {
		f.namespaces.setNodeRoutes(name, nil, nil)
	}
	if f.Endpoints != nil {
		err = f.Endpoints.DeleteNode(name)
	}
	if f.Policy != nil {
		err = errors.Join(err, f.Policy.DeleteNode(name))
	}
	return err
}

func (f *feeder) syncTrackers(rev uint64) (err error) {
	f.synced = true
	if f.namespaces != nil {
		f.namespaces.syncRoutes()
	}
	if f.Endpoints != nil {
		err = f.Endpoints.Sync(rev)
	}
	if f.Policy != nil {
		err = errors.Join(err, f.Policy.Sync(rev))
	}
	f.view.trackersFed.Set(rev)
	return err
}

// The remaining functions follow the tracker of endpoints, on another goroutine.

func (f *feeder) setServiceNames(s clusterparts.Service) error {
	if f.Zone == nil {
		return f.Dialer.SetService(s)
	}
	return errors.Join(f.Dialer.SetService(s), f.Zone.SetService(s))
}

func (f *feeder) deleteServiceNames(key string) error {
	if f.Zone == nil {
		return f.Dialer.DeleteService(key)
	}
	return errors.Join(f.Dialer.DeleteService(key), f.Zone.DeleteService(key))
}

func (f *feeder) syncNames(rev uint64) error {
	err := f.Dialer.Sync(rev)
	if f.Zone != nil {
		err = errors.Join(err, f.Zone.Sync(rev))
	}
	f.view.namesFed.Set(rev)
	return err
}
