package engine

import (
	"maps"
	"math"
	"slices"
)

// AccountNomination reserves resources for a pod on its nominated node, and in its quotas. The pod counters do not
// count it yet; for its effect on other nodes see reservation.go.
func (e *Engine) AccountNomination(p *Pod, delta int32) {
	n := e.nodeOrPlaceholder(p.Nominated)
	if delta > 0 {
		if p.Device == 0 {
			p.Device = n.DeviceFor(p.Spec)
		}
		n.nominated = append(n.nominated, p)
		e.NominatedPods[p] = struct{}{}
		e.noteNomination(p)
	} else {
		i := slices.Index(n.nominated, p)
		n.nominated = slices.Delete(n.nominated, i, i+1)
		delete(e.NominatedPods, p)
		e.Events.NoteImproved(n.Name)
	}

	fileUnder(e.nomineesByPriority, p.Spec.Priority, p, delta > 0)
	if gang := p.Spec.Gang; gang != "" {
		e.NomineesOfGang[gang] += int(delta)
		if e.NomineesOfGang[gang] == 0 {
			delete(e.NomineesOfGang, gang)
		}
	}

	e.accountReservation(p, n, delta)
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
	if tmpl.Spec.CompetesForVolumes() {
		return true // a pod on any node can use or bind a volume
	}

	return slices.ContainsFunc(e.topologyStateFor(tmpl).counts, func(r domainCounts) bool {
		switch r.kind {
		case softSpread, preferredAffinity:
			return false // they rule out no node
		case requiredAntiAffinity:
			return !r.perNode
		default:
			// That is by the global minimum, or the exception for a group's first pod. For members, see fitsLast.
			return tmpl.Spec.Gang == ""
		}
	})
}

// SpreadsInTurn reports whether a required spread over domains of several nodes counts the template's own pods. Each
// of them that starts or is nominated then changes where the next may go.
func (e *Engine) SpreadsInTurn(tmpl Template) bool {
	return slices.ContainsFunc(e.topologyStateFor(tmpl).counts, func(r domainCounts) bool { return r.admitsInTurn() })
}

func (r *domainCounts) admitsInTurn() bool {
	return r.kind == hardSpread && r.counter != nil && r.selfMatch && !r.perNode
}

// ReachEpoch changes whenever IsAffectedFromAfar may have changed for some template.
func (e *Engine) ReachEpoch() uint64 { return e.antiAffinityEpoch + e.layoutGeneration }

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

// FitsPlacement reports whether the pod fits on the node with the filters of a template, and its share on the device.
// Device 0 stands for any: the pod asked for no share when it was planned.
func (e *Engine) FitsPlacement(p *Pod, tmpl Template, n *Node, device int32) (ok bool) {
	check := func() {
		ok = e.FilterNode(tmpl, n) == Refusal{} &&
			(p.Spec.Share.Milli == 0 || device == 0 || n.deviceFits(p.Spec, device))
	}

	e.withoutLowerNominations(p, n, check)
	if !ok && p.Spec.CountsOnOthers { // those of lower priority may even out what the other reservations do to a spread
		e.withoutNominations(p, math.MinInt32, n, check)
	}
	return ok
}

// withoutLowerNominations calls f while the nominations of p and of pods of lower priority do not keep p off the node.
func (e *Engine) withoutLowerNominations(p *Pod, n *Node, f func()) {
	e.withoutNominations(p, p.Spec.Priority, n, f)
}

// withoutNominations is withoutLowerNominations for the pods below any priority.
func (e *Engine) withoutNominations(p *Pod, below int32, n *Node, f func()) {
	e.refreshDerivedState()
	var suspended []*Pod
	suspend := func(o *Pod) {
		e.AccountNomination(o, -1)
		suspended = append(suspended, o)
	}

	for _, o := range slices.Clone(n.nominated) {
		if o == p || o.Spec.Priority < below {
			suspend(o)
		}
	}

	if len(p.Spec.Volumes) > 0 || e.mayBeRejectedForOtherPods(p.Template) {
		if _, isElsewhere := e.NominatedPods[p]; isElsewhere {
			suspend(p)
		}
		for _, o := range e.NomineesBelow(below) {
			if o.ReachesOtherNodes() {
				suspend(o)
			}
		}
	}

	f()
	for _, o := range suspended {
		e.AccountNomination(o, 1)
	}
}

// IsWaiting reports whether p will fit on its nominated node once the victims there are gone, or once the preemptors in
// the other domains of its spread have started.
func (e *Engine) IsWaiting(p *Pod) bool {
	fits, leaving := e.fitsOnceVacated(p, false)
	if fits {
		return leaving > 0
	}
	return e.CanUseNomination(p, true)
}

// CanUseNomination reports whether p passes its quotas, and fits on its nominated node now or once the victims there
// are gone. With afterOthers, its spreads need only hold once the other preemptors have started.
func (e *Engine) CanUseNomination(p *Pod, afterOthers bool) bool {
	fits, _ := e.fitsOnceVacated(p, afterOthers)
	return fits && e.ExceededQuotaFor(p) == ""
}

// HasLeavingPods reports whether a pod below a priority is terminating on the node.
func (n *Node) HasLeavingPods(below int32) bool {
	return slices.ContainsFunc(n.Pods, func(p *Pod) bool { return p.Terminating && p.Spec.Priority < below })
}

// fitsOnceVacated counts on the victims of all pods that are nominated to the node, since all their reservations
// count against p.
func (e *Engine) fitsOnceVacated(p *Pod, afterOthers bool) (fits bool, leaving int) {
	n := e.nodes[p.Nominated]
	if n == nil || !n.Known {
		return false, 0
	}

	highest := p.Spec.Priority
	for _, o := range n.nominated {
		highest = max(highest, o.Spec.Priority)
	}

	// One of them may have started in the room of p's victims, and left p the room of its own.
	for _, o := range n.Pods {
		if p.HasPreempted && !o.Terminating {
			highest = max(highest, o.Spec.Priority)
		}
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
	if afterOthers {
		return e.FitsInTurn(p, n), leaving
	}
	return e.FilterNodeForPod(p, n) == Refusal{}, leaving
}

// FitsInTurn reports whether FilterNodeForPod passes now, or will once the other preemptors have started.
func (e *Engine) FitsInTurn(p *Pod, n *Node) (fits bool) {
	e.withoutLowerNominations(p, n, func() {
		filter := e.FilterNode(p.Template, n).Filter
		fits = filter == "" || (filter == FilterSpread || filter == FilterAffinity) && e.fitsLast(p.Template, n)
	})
	return fits
}

// AwaitsResources reports whether a pod has a reservation, and its node is too full to serve it now.
func (e *Engine) AwaitsResources(p *Pod) bool {
	if _, isNominated := e.NominatedPods[p]; !isNominated {
		return false
	}

	n := e.nodes[p.Nominated]
	return slices.ContainsFunc(p.Spec.Requests, func(d Request) bool {
		free := n.Free(d.Resource)
		for _, o := range n.nominated {
			free += BoolToInt(o.Spec.Priority < p.Spec.Priority) * o.Spec.RequestFor(d.Resource)
		}
		return free < 0
	})
}
