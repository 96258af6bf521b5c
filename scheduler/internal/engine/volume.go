package engine

import "slices"

// attachedVolume is a volume that is attached to a node, or will be.
type attachedVolume struct {
	users         int32
	limitResource int32 // the attach limit that it counts against; 0: none
}

// accountVolume counts a volume once, however many of the node's pods use it. The pod added last decides which limit it
// counts against.
func (n *Node) accountVolume(a Attachment, delta int32) {
	if n.volumes == nil {
		n.volumes = map[string]attachedVolume{}
	}

	s := n.volumes[a.ID]
	count := func(by int64) {
		if s.users > 0 && s.limitResource > 0 {
			n.requested = growTo(n.requested, int(s.limitResource)+1)
			n.requested[s.limitResource] += by
		}
	}

	count(-1)
	s.users += delta
	if delta > 0 {
		s.limitResource = int32(a.LimitResource)
	}
	count(1)

	n.volumes[a.ID] = s
	if s.users == 0 {
		delete(n.volumes, a.ID)
	}
}

// filterVolumes checks ReadWriteOncePod conflicts, attach limits and volume topology.
func (e *Engine) filterVolumes(sp *Spec, n *Node) Refusal {
	for _, a := range sp.Volumes {
		if a.SinglePod && e.singlePodUsers[a.ID] > 0 {
			return Refusal{FilterInUse, a.ID}
		}
	}

	for i, a := range sp.Volumes {
		more := int64(0)
		for _, o := range sp.Volumes[:i+1] {
			more += BoolToInt(o.LimitResource == a.LimitResource && n.volumes[o.ID].users == 0)
		}
		if a.LimitResource > 0 && n.allocatableOf(a.LimitResource) > 0 && !n.isAttached(a.ID) &&
			n.Free(a.LimitResource) < more {
			return Refusal{FilterAttach, e.resourceNames[a.LimitResource]}
		}
	}

	return n.Static.CheckVolumes(sp)
}

// isAttached reports whether a pod on the node uses a volume. Nominated pods do not count.
func (n *Node) isAttached(id string) bool {
	users := n.volumes[id].users
	for _, p := range n.nominated {
		users -= int32(BoolToInt(slices.ContainsFunc(p.Spec.Volumes, func(a Attachment) bool { return a.ID == id })))
	}
	return users > 0
}
