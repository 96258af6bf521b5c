package engine

import "slices"

// AccountNomination reserves resources for a pod on its nominated node. The pod counters do not count it yet.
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
	} else {
		i := slices.Index(n.nominated, p)
		n.nominated = slices.Delete(n.nominated, i, i+1)
		delete(e.NominatedPods, p)
		e.Events.ImprovedNodes[n.Name] = struct{}{}
	}

	e.accountResources(n, Allocation{p.Template, p.Device}, delta)
	e.markNodeChanged(n, false)
	e.dropUnusedNode(n)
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

// IsWaitingForVictims reports whether p will fit on its nominated node once the terminating pods of lower priority are
// gone.
func (e *Engine) IsWaitingForVictims(p *Pod) bool {
	n := e.nodes[p.Nominated]
	if n == nil || !n.Known {
		return false
	}

	var leaving []*Pod
	for _, o := range n.Pods {
		if o.Terminating && !o.EvictionPlanned && o.Spec.Priority < p.Spec.Priority {
			e.AccountPod(n, Allocation{o.Template, o.Device}, true, -1)
			leaving = append(leaving, o)
		}
	}

	takes := e.FilterNodeForPod(p, n) == Refusal{}
	for _, o := range leaving {
		e.AccountPod(n, Allocation{o.Template, o.Device}, true, 1)
	}

	return takes && len(leaving) > 0
}
