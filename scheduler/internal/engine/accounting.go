package engine

import "slices"

// Allocation is what one pod uses on a node.
type Allocation struct {
	Template
	Device int32
}

// AddPod adds a bound pod to its node, which need not be known.
func (e *Engine) AddPod(p *Pod) {
	n := e.nodeOrPlaceholder(p.Node)
	if !n.Known {
		e.LostPods[p] = struct{}{}
	}

	if p.Device == 0 { // the binding did not name a device
		p.Device = n.DeviceFor(p.Spec)
	}

	p.Node = n.Name // share the string's memory
	n.AppendPod(p)
	e.AccountPod(n, Allocation{p.Template, p.Device}, p.Terminating, 1)
}

// AppendPod adds a pod to n.Pods. AccountPod accounts for its resources separately.
func (n *Node) AppendPod(p *Pod) {
	p.indexOnNode = int32(len(n.Pods))
	n.Pods = append(n.Pods, p)
}

// RemovePod removes a bound pod from its node.
func (e *Engine) RemovePod(p *Pod) {
	delete(e.LostPods, p)
	n := e.nodes[p.Node]
	last := len(n.Pods) - 1
	n.Pods[p.indexOnNode] = n.Pods[last]
	n.Pods[p.indexOnNode].indexOnNode = p.indexOnNode
	n.Pods[last] = nil
	n.Pods = n.Pods[:last]
	e.AccountPod(n, Allocation{p.Template, p.Device}, p.Terminating, -1)
	e.Events.NoteImproved(n.Name)
	e.dropUnusedNode(n)
}

// nodeOrPlaceholder returns the node of a name, and adds a placeholder if there is none.
func (e *Engine) nodeOrPlaceholder(name string) *Node {
	n := e.nodes[name]
	if n == nil {
		n = &Node{Name: name, slot: -1}
		e.nodes[name] = n
	}
	return n
}

// dropUnusedNode deletes a placeholder that no pod refers to.
func (e *Engine) dropUnusedNode(n *Node) {
	if !n.Known && len(n.Pods)+len(n.nominated) == 0 {
		delete(e.nodes, n.Name)
	}
}

// AccountPod charges a pod to a node, to its quota and to the pod counters. It does not change n.Pods.
func (e *Engine) AccountPod(n *Node, alloc Allocation, terminating bool, delta int32) {
	e.accountResources(n, alloc, delta)
	e.accountQuota(alloc.Template, int64(delta))
	for _, a := range alloc.Spec.Volumes {
		e.Events.ClusterChanged = e.Events.ClusterChanged || delta < 0 // the volume may be free for another node
		if a.SinglePod {
			e.singlePodUsers[a.ID] += delta
		}
	}

	for _, c := range alloc.Labels.counters {
		if !c.skipTerminating || !terminating {
			n.addPodCount(c, delta)
			e.Events.ClusterChanged = true
		}
	}

	for _, c := range alloc.Spec.ownerCounters {
		n.addPodCount(c, delta)
		e.Events.ClusterChanged = true
	}

	if c := alloc.Spec.members; c != nil && !terminating {
		n.addPodCount(c, delta)
	}
	e.markNodeChanged(n, false)
}

// accountResources charges a pod's requests, device share, volumes and host ports to a node.
func (e *Engine) accountResources(n *Node, alloc Allocation, delta int32) {
	for _, d := range alloc.Spec.Requests {
		n.requested = growTo(n.requested, d.Resource+1)
		switch {
		case delta > 0:
			n.requested[d.Resource] = min(n.requested[d.Resource]+d.Amount, maxRequested)
		case n.requested[d.Resource] < maxRequested:
			n.requested[d.Resource] -= d.Amount
		default:
			n.requested[d.Resource] = n.sumRequests(d.Resource)
		}
	}

	if alloc.Spec.Share.Milli > 0 {
		n.accountShare(alloc.Spec.Share, alloc.Device, delta)
	}

	for _, a := range alloc.Spec.Volumes {
		n.accountVolume(a, delta)
	}

	if delta > 0 {
		n.Ports = append(n.Ports, alloc.Spec.Ports...)
	} else if len(alloc.Spec.Ports) > 0 {
		n.releasePorts(alloc.Spec.Ports)
	}
}

// releasePorts removes one use of each port. Pods that another scheduler has bound may share one.
func (n *Node) releasePorts(ports []HostPort) {
	uses := map[HostPort]int{}
	for _, h := range ports {
		uses[h]++
	}

	n.Ports = slices.DeleteFunc(n.Ports, func(h HostPort) bool {
		if uses[h] == 0 {
			return false
		}
		uses[h]--
		return true
	})
}

// sumRequests recomputes the requested amount of a resource, after the running sum has saturated.
func (n *Node) sumRequests(resource int) (sum int64) {
	for _, l := range [][]*Pod{n.Pods, n.nominated} {
		for _, p := range l {
			sum = min(sum+p.Spec.RequestFor(resource), maxRequested)
		}
	}
	for i := range n.devices {
		sum += BoolToInt(int(n.devices[i].resource) == resource)
	}
	return sum
}
