package cluster

import (
	"maps"
	"net/netip"
	"runtime"
	"slices"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/control/worker/workerapi"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/podnet"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/internal/chans"
	"github.com/clusterparts/clusterparts/membership"
	"github.com/clusterparts/clusterparts/scheduler"
)

func (c *Config) initialAttributes() membership.Attributes {
	a := membership.Attributes{Labels: c.Labels, Resources: c.Resources}
	for _, t := range c.Taints {
		a.Taints = append(a.Taints, t.String())
	}
	return a
}

// SetAttributes changes the attributes that the node reports about itself, as membership.Members.Set does, also on a
// node without gossip. The node then updates its row. change edits a copy of the attributes, and may be called more
// than once.
//
// Errors: *clusterparts.FieldError; with gossip, the errors of Set.
func (n *Node) SetAttributes(change func(*membership.Attributes)) error {
	return n.wiring.setAttributes(change)
}

func (w *wiring) setAttributes(change func(*membership.Attributes)) error {
	if change == nil {
		return &clusterparts.FieldError{Object: "SetAttributes", Path: "change", Reason: "is nil"}
	}
	if w.Members != nil {
		return w.Members.Set(change)
	}

	for {
		old := w.attributes.Load()
		a := old.Clone()
		change(&a)

		if err := a.Validate(); err != nil {
			return err
		}
		if err := workerapi.CheckAttributes(w.describeNode(a)); err != nil {
			return err
		}

		if w.attributes.CompareAndSwap(old, new(a.Clone())) {
			chans.Signal(w.attributesChanged)
			return nil
		}
	}
}

func (w *wiring) ownAttributes() membership.Attributes {
	if w.Members != nil {
		return w.Members.Self().Attributes
	}
	return *w.attributes.Load()
}

func (w *wiring) currentAttributes() state.NodeAttributes { return w.describeNode(w.ownAttributes()) }

func (w *wiring) describeNode(a membership.Attributes) state.NodeAttributes {
	out := state.NodeAttributes{
		Addrs: w.machineAddrs(), Labels: withPlatformLabels(a.Labels), Resources: maps.Clone(a.Resources),
		Conditions: a.Conditions, Cordoned: a.Cordoned, Draining: a.Draining, Tunnel: w.network.Announcement(),
		System: describeSystem(), MetricsPort: w.findMetricsPort(),
	}
	out.FurtherAddrs = w.network.FurtherAddrs(out.Addrs)
	out.FurtherRanges = w.network.FurtherRanges()
	w.conditions.AddTo(&out)
	if drivers := w.csiDrivers.Load(); drivers != nil {
		out.CSIDrivers = *drivers
	}
	if withheld := w.withheld.Load(); withheld != nil && len(*withheld) > 0 {
		out.Withheld = *withheld
	}

	if _, isOwn := out.Labels[state.LabelControlPlane]; w.Store != nil && !isOwn {
		out.Labels[state.LabelControlPlane] = ""
	}

	for _, text := range a.Taints {
		if t, err := scheduler.ParseTaint(text); err == nil { // membership has validated it
			out.Taints = append(out.Taints, t)
		}
	}

	if addresses := int64(podnet.AddressesPerNode(w.cfg.PodNetwork)); addresses > 0 && w.agent != nil {
		if out.Resources == nil {
			out.Resources = map[string]int64{}
		}
		if pods, limited := out.Resources[scheduler.ResourcePods]; !limited || pods > addresses {
			out.Resources[scheduler.ResourcePods] = addresses
		}
	}

	return out
}

// withPlatformLabels adds those by which manifests select a system and an architecture, unless the application has set
// them.
func withPlatformLabels(own clusterparts.Labels) clusterparts.Labels {
	labels := clusterparts.Labels{
		"kubernetes.io/os": runtime.GOOS, "beta.kubernetes.io/os": runtime.GOOS,
		"kubernetes.io/arch": runtime.GOARCH, "beta.kubernetes.io/arch": runtime.GOARCH,
	}
	maps.Copy(labels, own)
	return labels
}

// machineAddrs returns the advertised address, and one of the other family if the machine has one.
func (w *wiring) machineAddrs() []netip.Addr {
	addrs := []netip.Addr{w.addr.Addr().WithZone("")}
	others := slices.Concat(w.ownAttributes().Addrs, w.network.SiblingAddrs(addrs[0]))
	if i := slices.IndexFunc(others, func(a netip.Addr) bool { return a.Is4() != addrs[0].Is4() }); i >= 0 {
		addrs = append(addrs, others[i])
	}
	return addrs
}

// SetCSIDrivers is that of an addonhost.Node.
func (w *wiring) SetCSIDrivers(drivers []state.NodeDriver) error {
	a := w.currentAttributes()
	a.CSIDrivers = slices.Clone(drivers)
	for i, d := range a.CSIDrivers {
		a.CSIDrivers[i].TopologyKeys = slices.Clone(d.TopologyKeys)
	}

	if err := a.ValidateCSIDrivers(); err != nil {
		return err
	}
	if w.IsWorker() { // or its server would refuse all its attributes
		if err := workerapi.CheckAttributes(a); err != nil {
			return err
		}
	}

	w.csiDrivers.Store(&a.CSIDrivers)
	chans.Signal(w.attributesChanged)
	return nil
}

// SetWithheld is that of an addonhost.Node.
func (w *wiring) SetWithheld(resource string, amount int64) error {
	if amount < 0 {
		return &clusterparts.FieldError{Object: "SetWithheld", Path: "amount", Reason: "is negative"}
	}

	for {
		old := w.withheld.Load()
		all := map[string]int64{}
		if old != nil {
			maps.Copy(all, *old)
		}
		if all[resource] == amount {
			return nil
		}

		all[resource] = amount
		if amount == 0 {
			delete(all, resource)
		}

		if w.IsWorker() { // or its server would refuse all its attributes
			a := w.currentAttributes()
			a.Withheld = all
			if err := workerapi.CheckAttributes(a); err != nil {
				return err
			}
		}

		if w.withheld.CompareAndSwap(old, &all) {
			chans.Signal(w.attributesChanged)
			return nil
		}
	}
}
