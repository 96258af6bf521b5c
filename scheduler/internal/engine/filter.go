package engine

import (
	"math"
	"slices"
)

// FilterNode returns the first filter failure on a known node, or the zero value if the pod fits.
func (e *Engine) FilterNode(tmpl Template, n *Node) Refusal {
	r := e.filterWithoutFallback(tmpl, n)
	if r.Filter == FilterSpread && tmpl.Spec.fallback != nil {
		return e.filterWithoutFallback(tmpl.fallback(), n)
	}
	return r
}

func (e *Engine) filterWithoutFallback(tmpl Template, n *Node) Refusal {
	if r := e.runFilters(tmpl.Spec, n); r != (Refusal{}) || !e.mayBeRejectedForOtherPods(tmpl) {
		return r
	}
	if r := e.violatedConstraint(e.topologyStateFor(tmpl), n); r != nil {
		return r.toRefusal(n)
	}
	return Refusal{}
}

func (e *Engine) mayBeRejectedForOtherPods(tmpl Template) bool {
	isRequired := func(c podConstraint) bool { return c.kind != softSpread && c.kind != preferredAffinity }
	return slices.ContainsFunc(tmpl.Spec.constraints, isRequired) || len(e.matchingAntiAffinity(tmpl.Labels)) > 0
}

// runFilters returns the first filter failure on a node, or the zero value if the pod fits. It skips inter-pod
// constraints.
func (e *Engine) runFilters(sp *Spec, n *Node) (first Refusal) {
	if n.cordoned {
		return Refusal{FilterCordon, ""}
	}

	e.visitFailures(sp, n, func(f FilterFailure) bool {
		first = f.Refusal
		return false
	})
	return first
}

// visitFailures reports the failures of all filters but the inter-pod constraints, in order, while visit asks for more.
func (e *Engine) visitFailures(sp *Spec, n *Node, visit func(FilterFailure) (more bool)) {
	if sp.VolumeRefusal != (Refusal{}) && !visit(FilterFailure{Refusal: sp.VolumeRefusal}) {
		return
	}

	if e.staticResult(sp, n.slot)&PassesStatic == 0 {
		for _, r := range n.Static.StaticRefusals(sp) {
			if !visit(FilterFailure{Refusal: r}) {
				return
			}
		}
	}

	for _, h := range sp.Ports {
		if n.hasPort(h) && !visit(FilterFailure{Refusal: Refusal{FilterPorts, h.String()}}) {
			return
		}
	}

	for _, d := range sp.Requests {
		if have := n.Free(d.Resource); have < d.Amount {
			filter := FilterResources
			if d.Resource != 0 && n.allocatableOf(d.Resource) < d.Amount {
				filter = FilterCapacity
			}
			if !visit(FilterFailure{Refusal{filter, e.resourceNames[d.Resource]}, d.Amount, have}) {
				return
			}
		}
	}

	if sh := sp.Share; sh.Milli > 0 && !n.shareFits(sp, n.Free(int(sh.Resource))) {
		r := Refusal{FilterResources, sharePrefix + e.resourceNames[sh.Resource]}
		if !visit(FilterFailure{r, int64(sh.Milli), int64(append(n.freeShares(int(sh.Resource)), 0)[0])}) {
			return
		}
	}

	if len(sp.Volumes) > 0 && sp.VolumeRefusal == (Refusal{}) {
		if r := e.filterVolumes(sp, n); r != (Refusal{}) {
			visit(FilterFailure{Refusal: r})
		}
	}
}

func (e *Engine) fitsResourcesAndVolumes(sp *Spec, i int) bool {
	for _, d := range sp.Requests {
		if e.free[d.Resource][i] < d.Amount {
			return false
		}
	}
	return (sp.Share.Milli == 0 || e.slots[i].shareFits(sp, e.free[sp.Share.Resource][i])) &&
		(len(sp.Volumes) == 0 || sp.VolumeRefusal == Refusal{} && e.filterVolumes(sp, e.slots[i]) == Refusal{})
}

// hasPort reports whether a host port is in use on the node, or reserved.
func (n *Node) hasPort(h HostPort) bool { return slices.ContainsFunc(n.Ports, h.conflictsWith) }

func (n *Node) hasPortOf(sp *Spec) bool {
	return len(sp.Ports) > 0 && slices.ContainsFunc(sp.Ports, n.hasPort)
}

// FilterFailure is a Refusal with, for resources, the requested and the free amount.
type FilterFailure struct {
	Refusal
	Need, Have int64
}

// FilterFailures returns all filter failures on a known node, in filter order.
func (e *Engine) FilterFailures(tmpl Template, n *Node) (all []FilterFailure) {
	e.visitFailures(tmpl.Spec, n, func(f FilterFailure) bool {
		all = append(all, f)
		return true
	})

	c := e.topologyStateFor(tmpl)
	for i := range c.counts {
		if r := &c.counts[i]; !r.allowsNode(c, n) {
			all = append(all, FilterFailure{Refusal: r.toRefusal(n)})
		}
	}

	return all
}

// CountFitting returns how many pods of a spec fit on a known node, ignoring inter-pod constraints and volumes.
func (n *Node) CountFitting(sp *Spec) int64 {
	room := int64(math.MaxInt32)
	for _, d := range sp.Requests {
		room = min(room, n.Free(d.Resource)/d.Amount)
	}

	idle := n.Free(int(sp.Share.Resource))
	if room <= 0 || idle < 0 || n.hasPortOf(sp) || n.Static.CheckStatic(sp)&PassesStatic == 0 {
		return 0
	}
	if len(sp.Ports) > 0 {
		room = 1
	}

	if sh := sp.Share; sh.Milli > 0 {
		parts := idle * int64(WholeDevice/sh.Milli)
		for _, left := range n.freeShares(int(sh.Resource)) {
			parts += int64(left / sh.Milli)
		}
		room = min(room, parts)
	}
	return max(room, 0)
}
