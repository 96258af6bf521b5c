package cluster

import (
	"errors"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

// feeder passes the changes of the tables to whichever parts the node has, except those of policy. Follow calls
// the functions for the tables one at a time.
type feeder struct {
	*Node
	view *clusterView

	synced bool
	pods   map[string]*workload.Pod // as last seen
	nodes  map[string]NodeInfo
}

func newFeeder(n *Node, v *clusterView) *feeder {
	return &feeder{Node: n, view: v, pods: map[string]*workload.Pod{}, nodes: map[string]NodeInfo{}}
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
	return inputs
}

func (f *feeder) feedPod(p *workload.Pod) error {
	key := p.Key()
	old := f.pods[key]
	f.pods[key] = p
	f.notePodChange(key, old, p)
	switch {
	case len(p.Status.Addrs) > 0:
		return f.setNetworkPod(podForNetwork(p, f.cfg.PodNetwork.Mode))
	case old != nil && len(old.Status.Addrs) > 0:
		return f.deleteNetworkPod(key)
	}
	return nil
}

func (f *feeder) withdrawPod(key string) error {
	old := f.pods[key]
	if old == nil {
		return nil
	}
	delete(f.pods, key)
	f.notePodChange(key, old, nil)
	return f.deleteNetworkPod(key)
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
	return err
}

func (f *feeder) deleteNetworkPod(key string) (err error) {
	if f.Endpoints != nil {
		err = f.Endpoints.DeletePod(key)
	}
	if f.Zone != nil {
		err = errors.Join(err, f.Zone.DeletePod(key))
	}
	return err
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
	if f.Endpoints != nil {
		err = f.Endpoints.SetNode(i.ForNetwork())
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
	return err
}

func (f *feeder) syncTables(rev uint64) (err error) {
	f.synced = true
	if f.namespaces != nil {
		f.namespaces.syncRoutes()
	}
	if f.Endpoints != nil {
		err = f.Endpoints.Sync(rev)
	}
	f.view.tablesFed.Set(rev)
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
