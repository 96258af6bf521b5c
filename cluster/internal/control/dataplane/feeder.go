package dataplane

import (
	"errors"
	"maps"
	"unique"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/rows/events"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

// feeder passes the changes of the tables to whichever parts the node has, except those of policy. Follow calls
// the functions for the tables one at a time.
type feeder struct {
	*Planes

	synced bool
	pods   map[string]seenPod
	traits unique.Handle[podTraits] // the last, which the next pod is likely to have
	nodes  map[string]state.NodeInfo

	zoneCPU   map[string]int64 // in millicores, of the nodes whose pods can send traffic
	givenZone string           // the label that the operator has given this node, as far as the parts know
}

// seenPod is what is kept of a pod's last version. The Pod itself would take a hundred times as much.
type seenPod struct {
	placement uint64
	traits    unique.Handle[podTraits]
}

type podTraits struct {
	events.PodState
	hasAddrs, hasHostPorts bool
}

// rememberPod returns the traits of the previous version, or zero.
func (f *feeder) rememberPod(key string, p *workload.Pod) (old podTraits) {
	if seen, had := f.pods[key]; had {
		old = seen.traits.Value()
		old.Placement = seen.placement
	}

	traits := podTraits{old.Next(p), len(p.Status.Addrs) > 0, len(p.HostPorts) > 0}
	traits.Placement = 0
	if f.traits.Value() != traits {
		f.traits = unique.Make(traits)
	}

	f.pods[key] = seenPod{p.Status.Placement, f.traits}
	return old
}

func (f *feeder) tableInputs(w Watches) []clusterparts.Input {
	inputs := []clusterparts.Input{
		podInput(w.Pods, maps.Keys(f.pods), f.feedPod, f.withdrawPod),
		clusterparts.In(w.Nodes, f.feedNode, f.withdrawNode),
	}
	if f.Endpoints != nil {
		inputs = append(inputs,
			clusterparts.In(w.Services, f.feedService, f.withdrawService),
			clusterparts.In(w.Slices, f.Endpoints.SetSlice, f.Endpoints.DeleteSlice))
	}

	return inputs
}

// recordsEventsOf is false on a worker for all but itself: other rows come and go with its share.
func (f *feeder) recordsEventsOf(node string) bool {
	return f.synced && (!f.IsWorker || node == f.Node)
}

func (f *feeder) feedPod(key string, p *workload.Pod) error {
	old := f.rememberPod(key, p)
	if p.HostNetwork { // it listens on the machine's ports itself
		f.Routes.SetPod(key, nil)
	} else if len(p.HostPorts) > 0 || old.hasHostPorts {
		f.Routes.SetPod(key, p)
	}

	if f.recordsEventsOf(p.Status.Node) {
		f.Events.RecordPod(key, old.PodState, p)
	}

	switch {
	case len(p.Status.Addrs) > 0:
		return f.setNetworkPod(podForNetwork(p, f.Mode))
	case old.hasAddrs:
		return f.deleteNetworkPod(key)
	}

	return nil
}

func (f *feeder) withdrawPod(key string) error {
	if _, had := f.pods[key]; !had {
		return nil
	}
	delete(f.pods, key)
	f.Routes.SetPod(key, nil)
	if f.recordsEventsOf("") {
		f.Events.RecordPod(key, events.PodState{}, nil)
	}
	return f.deleteNetworkPod(key)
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

func (f *feeder) feedNode(i state.NodeInfo) (err error) {
	if f.recordsEventsOf(i.Name) {
		f.Events.RecordNode(f.nodes[i.Name], i)
	}

	f.countCPU(f.nodes[i.Name], -1)
	f.countCPU(i, +1)

	f.nodes[i.Name] = i
	f.SeeNode(i.Name, i.Status)
	f.Routes.SetNode(i.Name, i.Status)
	if f.Endpoints != nil {
		err = errors.Join(f.Endpoints.SetNode(i.ForNetwork()), f.feedOwnZone(i))
	}

	return err
}

func (f *feeder) withdrawNode(name string) (err error) {
	f.countCPU(f.nodes[name], -1)
	delete(f.nodes, name)
	if f.recordsEventsOf(name) {
		f.Events.Record(state.Event{Object: "node " + name, Reason: "Removed"})
	}

	f.SeeNode(name, state.NodeStatus{})
	f.Routes.SetNode(name, state.NodeStatus{})
	if f.Endpoints != nil {
		err = f.Endpoints.DeleteNode(name)
	}

	return err
}

func (f *feeder) syncTables(rev uint64) (err error) {
	f.synced = true
	f.Routes.Sync()
	if f.Endpoints != nil {
		f.Endpoints.SetZoneCapacity(f.zoneCPU)
		err = f.Endpoints.Sync(rev)
	}
	f.tablesFed.Set(rev)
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
	f.namesFed.Set(rev)
	return err
}
