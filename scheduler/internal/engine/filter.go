package engine

import "slices"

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
	return slices.ContainsFunc(tmpl.Spec.constraints, isRequired) ||
		e.antiAffinityTerms > 0 && len(e.matchingAntiAffinity(tmpl.Labels)) > 0
}

// runFilters returns the first filter failure on a node, or the zero value if the pod fits. It skips inter-pod
// constraints.
func (e *Engine) runFilters(sp *Spec, n *Node) Refusal {
	if n.cordoned {
		return Refusal{FilterCordon, ""}
	}
	if len(sp.Volumes) > 0 && sp.VolumeRefusal != (Refusal{}) {
		return sp.VolumeRefusal
	}
	if e.staticResult(sp, n.slot)&PassesStatic == 0 {
		return n.Static.StaticRefusals(sp)[0]
	}

	if i := n.firstPortConflict(sp); i >= 0 {
		return Refusal{FilterPorts, sp.Ports[i].String()}
	}

	for _, d := range sp.Requests {
		switch {
		case n.Free(d.Resource) >= d.Amount:
		case amountAt(n.allocatable, d.Resource) < d.Amount && d.Resource != 0:
			return Refusal{FilterCapacity, e.resourceNames[d.Resource]}
		default:
			return Refusal{FilterResources, e.resourceNames[d.Resource]}
		}
	}

	if sh := sp.Share; sh.Milli > 0 && !n.shareFits(sp, n.Free(int(sh.Resource))) {
		return Refusal{FilterResources, sharePrefix + e.resourceNames[sh.Resource]}
	}

	if len(sp.Volumes) > 0 {
		return e.filterVolumes(sp, n)
	}
	return Refusal{}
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

// FitsWithoutClass reports whether a pod fits on a node, without building its equivalence class.
func (e *Engine) FitsWithoutClass(tmpl Template, n *Node) (device int32, ok bool) {
	e.refreshDerivedState()
	if e.filterWithoutFallback(tmpl, n) != (Refusal{}) {
		return 0, false
	}
	return n.DeviceFor(tmpl.Spec), true
}

// firstPortConflict returns the index of the spec's first host port that is in use on the node, or -1.
func (n *Node) firstPortConflict(sp *Spec) int {
	for i, h := range sp.Ports {
		if slices.ContainsFunc(n.Ports, h.conflictsWith) {
			return i
		}
	}
	return -1
}

// FilterFailure is a Refusal with, for resources, the requested and the free amount.
type FilterFailure struct {
	Refusal
	Need, Have int64
}

// FilterFailures returns all filter failures on a known node, in filter order.
func (e *Engine) FilterFailures(tmpl Template, n *Node) (all []FilterFailure) {
	sp := tmpl.Spec
	if sp.VolumeRefusal != (Refusal{}) {
		all = append(all, FilterFailure{Refusal: sp.VolumeRefusal})
	}

	for _, r := range n.Static.StaticRefusals(sp) {
		all = append(all, FilterFailure{Refusal: r})
	}

	for _, h := range sp.Ports {
		if slices.ContainsFunc(n.Ports, h.conflictsWith) {
			all = append(all, FilterFailure{Refusal: Refusal{FilterPorts, h.String()}})
		}
	}

	for _, d := range sp.Requests {
		if have := n.Free(d.Resource); have < d.Amount {
			f := FilterResources
			if d.Resource != 0 && n.allocatableOf(d.Resource) < d.Amount {
				f = FilterCapacity
			}
			all = append(all, FilterFailure{Refusal{f, e.resourceNames[d.Resource]}, d.Amount, have})
		}
	}

	if sh := sp.Share; sh.Milli > 0 && !n.shareFits(sp, n.Free(int(sh.Resource))) {
		o := FilterFailure{
			Refusal: Refusal{FilterResources, sharePrefix + e.resourceNames[sh.Resource]},
			Need:    int64(sh.Milli),
		}
		if l := n.freeShares(int(sh.Resource)); len(l) > 0 {
			o.Have = int64(l[0])
		}
		all = append(all, o)
	}

	if len(sp.Volumes) > 0 && sp.VolumeRefusal == (Refusal{}) {
		if r := e.filterVolumes(sp, n); r != (Refusal{}) {
			all = append(all, FilterFailure{Refusal: r})
		}
	}

	c := e.topologyStateFor(tmpl)
	for i := range c.counts {
		r := &c.counts[i]
		_, ok := r.checkDomain(c, n.domains[r.topology])
		if !ok || len(n.nominated) > 0 && !r.allowsWithNominated(c, n) {
			all = append(all, FilterFailure{Refusal: r.toRefusal(n)})
		}
	}

	return all
}
