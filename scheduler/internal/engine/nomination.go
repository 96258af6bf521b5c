package engine

import (
	"maps"
	"math"
	"slices"
)

// AccountNomination reserves resources for a pod on its nominated node, and in its quotas. The pod counters do not
// count it yet.
func (e *Engine) AccountNomination(p *Pod, delta int32) {
	n := e.nodes[p.Nominated]
	if n == nil {
		n = &Node{Name: p.Nominated, slot: -1}
		e.nodes[n.Name] = n
	}

	if delta > 0 {
		if p.Spec.Share.Milli > 0 && p.Device == 0 {
			p.Device = n.defaultDevice(p.Spec.Share)
		}
		n.nominated = append(n.nominated, p)
		e.NominatedPods[p] = struct{}{}
		if e.nomineesByPriority[p.Spec.Priority] == nil {
			e.nomineesByPriority[p.Spec.Priority] = map[*Pod]struct{}{}
		}
		e.nomineesByPriority[p.Spec.Priority][p] = struct{}{}
	} else {
		i := slices.Index(n.nominated, p)
		n.nominated = slices.Delete(n.nominated, i, i+1)
		delete(e.NominatedPods, p)
		delete(e.nomineesByPriority[p.Spec.Priority], p)
		if len(e.nomineesByPriority[p.Spec.Priority]) == 0 {
			delete(e.nomineesByPriority, p.Spec.Priority)
		}
		e.Events.ImprovedNodes[n.Name] = struct{}{}
	}

	e.accountResources(n, Allocation{p.Template, p.Device}, delta)
	e.reserveQuota(p.Template, int64(delta))
	e.markNodeChanged(n, false)
	e.dropUnusedNode(n)
}

// NomineesOn returns the pods that are nominated to a node. The slice is valid until a nomination changes.
func (e *Engine) NomineesOn(name string) []*Pod {
	if n := e.nodes[name]; n != nil {
		return n.nominated
	}
	return nil
}

// NomineesBelow returns the nominated pods below a priority, in no particular order.
func (e *Engine) NomineesBelow(below int32) (pods []*Pod) {
	for priority, nominees := range e.nomineesByPriority {
		if priority < below {
			pods = slices.AppendSeq(pods, maps.Keys(nominees))
		}
	}
	return pods
}

// LowestNominee returns the lowest priority of a nominated pod, or math.MaxInt32 if there is none.
func (e *Engine) LowestNominee() int32 {
	lowest := int32(math.MaxInt32)
	for priority := range e.nomineesByPriority {
		lowest = min(lowest, priority)
	}
	return lowest
}

// IsAffectedFromAfar reports whether a change on one node can decide if a pod of the template fits on another.
func (e *Engine) IsAffectedFromAfar(tmpl Template) bool {
	if len(tmpl.Spec.Volumes) > 0 {
		return true // a pod on any node can use or bind a volume
	}

	return e.DependsOnOtherPods(tmpl) && slices.ContainsFunc(e.classFor(tmpl).counts, func(r domainCounts) bool {
		switch r.kind {
		case softSpread, preferredAffinity:
			return false // they rule out no node
		case requiredAntiAffinity, existingAntiAffinity:
			return !r.perNode
		default:
			return true // by the global minimum, or by the exception for the first pod of a group
		}
	})
}

// ReachEpoch changes whenever IsAffectedFromAfar may have changed for some template.
func (e *Engine) ReachEpoch() uint64 { return e.antiAffinityEpoch + e.layoutGeneration }

// reservationCounts holds numbers of preemptors, by index into a class's counts and then by domain. The filters count a
// nominated pod only on its own node, as kube-scheduler does. But a second preemptor must also fit beside those in the
// rest of its zone, or its victims stop for nothing.
type reservationCounts map[int]map[int32]int32

// countReservations counts the preemptors for the constraints of a template on which they can have an effect from afar.
func (e *Engine) countReservations(tmpl Template) reservationCounts {
	if len(e.NominatedPods) == 0 || !e.DependsOnOtherPods(tmpl) {
		return nil
	}

	reserved, c := reservationCounts{}, e.classFor(tmpl)
	for i := range c.counts {
		r := &c.counts[i]

		// The filters already count a preemptor on its own node. For affinity it matters only to the first pod of a
		// group, which may go anywhere until a preemptor has chosen the group's domain.
		separates := r.kind == hardSpread || r.kind == requiredAntiAffinity || r.kind == existingAntiAffinity
		choosesDomain := r.kind == requiredAffinity && c.firstOfGroup
		if !choosesDomain && (!separates || r.perNode) {
			continue
		}

		byDomain := map[int32]int32{}
		for p := range e.NominatedPods {
			if !p.HasPreempted || !r.countsPod(p) {
				continue
			}
			if n := e.nodes[p.Nominated]; n.Known && r.slotPods[n.slot] >= 0 {
				byDomain[n.domains[r.topology]]++
			}
		}
		if len(byDomain) > 0 {
			reserved[i] = byDomain
		}
	}
	return reserved
}

// fitsBesideReservations reports whether a node would pass the counted constraints if the preemptors had started.
func (e *Engine) fitsBesideReservations(tmpl Template, n *Node, reserved reservationCounts) bool {
	for i, byDomain := range reserved {
		c := e.classFor(tmpl).topologyState // these are copies
		r := c.counts[i]
		c.firstOfGroup = false
		r.domainPods = slices.Clone(r.domainPods)
		for d, pods := range byDomain {
			r.domainPods[d] += pods
		}
		if r.kind == hardSpread {
			r.globalMin = r.computeGlobalMin()
		}

		if _, ok := r.checkDomain(&c, n.domains[r.topology]); !ok {
			return false
		}
	}
	return true
}

// IsCounted reports whether inter-pod constraints count a pod.
func (p *Pod) IsCounted() bool { return len(p.Labels.counters)+len(p.Spec.ownerCounters) > 0 }

// isFullOfReservations reports whether the node would have a pod's requests, share and host ports free without its
// nominated pods.
func (n *Node) isFullOfReservations(sp *Spec) bool {
	if len(n.nominated) == 0 || slices.ContainsFunc(n.Pods, func(p *Pod) bool { return p.Spec.hasPortConflict(sp) }) {
		return false
	}

	without := Node{allocatable: n.allocatable, requested: slices.Clone(n.requested), devices: slices.Clone(n.devices)}
	for _, p := range n.nominated {
		for _, d := range p.Spec.Requests {
			without.requested[d.Resource] -= d.Amount
		}
		if p.Spec.Share.Milli > 0 {
			without.accountShare(p.Spec.Share, p.Device, -1)
		}
	}

	for _, d := range sp.Requests {
		if without.Free(d.Resource) < d.Amount {
			return false
		}
	}
	return sp.Share.Milli == 0 || without.shareFits(sp, without.Free(int(sp.Share.Resource)))
}

// FilterNodeForPod is FilterNode for one specific pod, which may use the resources reserved for itself and for
// nominated pods of lower priority.
func (e *Engine) FilterNodeForPod(p *Pod, n *Node) (r Refusal) {
	e.withoutLowerNominations(p, n, func() { r = e.FilterNode(p.Template, n) })
	return r
}

// FitsPlacement reports whether the pod fits on the node, and its share on the device. Device 0 stands for any: the pod
// asked for no share when it was planned.
func (e *Engine) FitsPlacement(p *Pod, n *Node, device int32) (ok bool) {
	e.withoutLowerNominations(p, n, func() {
		ok = e.FilterNode(p.Template, n) == Refusal{} &&
			(p.Spec.Share.Milli == 0 || device == 0 || n.deviceFits(p.Spec, device))
	})
	return ok
}

// withoutLowerNominations calls f while the node reserves nothing for p or for pods of lower priority.
func (e *Engine) withoutLowerNominations(p *Pod, n *Node, f func()) {
	e.refreshDerivedState()
	var suspended []*Pod
	for _, o := range slices.Clone(n.nominated) {
		if o == p || o.Spec.Priority < p.Spec.Priority {
			e.AccountNomination(o, -1)
			suspended = append(suspended, o)
		}
	}

	f()
	for _, o := range suspended {
		e.AccountNomination(o, 1)
	}
}

// IsWaitingForVictims reports whether p will fit on its nominated node once the victims there are gone.
func (e *Engine) IsWaitingForVictims(p *Pod) bool {
	fits, leaving := e.fitsOnceVacated(p)
	return fits && leaving > 0
}

// CanUseNomination reports whether p passes its quotas, and fits on its nominated node now or once the victims
// there are gone.
func (e *Engine) CanUseNomination(p *Pod) bool {
	fits, _ := e.fitsOnceVacated(p)
	return fits && e.ExceededQuotaFor(p) == ""
}

// fitsOnceVacated counts on the victims of all pods that are nominated to the node, since all their reservations
// count against p.
func (e *Engine) fitsOnceVacated(p *Pod) (fits bool, leaving int) {
	n := e.nodes[p.Nominated]
	if n == nil || !n.Known {
		return false, 0
	}

	highest := p.Spec.Priority
	for _, o := range n.nominated {
		highest = max(highest, o.Spec.Priority)
	}

	account := func(delta int32) (pods int) {
		for _, o := range n.Pods {
			if o.Terminating && !o.EvictionPlanned && o.Spec.Priority < highest {
				e.AccountPod(n, Allocation{o.Template, o.Device}, true, delta)
				pods++
			}
		}
		return pods
	}

	leaving = account(-1)
	defer account(1)
	return e.FilterNodeForPod(p, n) == Refusal{}, leaving
}
