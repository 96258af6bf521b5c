package engine

import (
	"math"
	"slices"
)

// NodeSnapshot is a copy of a node's free resources at one moment.
type NodeSnapshot struct {
	Name    string
	static  StaticFilter
	free    []int64 // by resource ID
	ports   []HostPort
	devices []sharedDevice
}

// Snapshot copies the state of a known node.
func (n *Node) Snapshot() NodeSnapshot {
	v := NodeSnapshot{
		Name:    n.Name,
		static:  n.Static,
		free:    make([]int64, len(n.allocatable)),
		ports:   slices.Clone(n.Ports),
		devices: slices.Clone(n.devices),
	}
	for d := range v.free {
		v.free[d] = n.Free(d)
	}

	return v
}

// CountFitting returns how many pods of a spec fit on the node, ignoring inter-pod constraints and volumes.
func (v *NodeSnapshot) CountFitting(sp *Spec) int64 {
	if v.static.CheckStatic(sp)&PassesStatic == 0 || slices.ContainsFunc(sp.Ports, func(h HostPort) bool {
		return slices.ContainsFunc(v.ports, h.conflictsWith)
	}) {
		return 0
	}

	n := int64(math.MaxInt32)
	if len(sp.Ports) > 0 {
		n = 1
	}

	for _, d := range sp.Requests {
		n = min(n, amountAt(v.free, d.Resource)/d.Amount)
	}

	if sh := sp.Share; sh.Milli > 0 {
		idle := amountAt(v.free, int(sh.Resource))
		if idle < 0 {
			return 0
		}

		parts := idle * int64(WholeDevice/sh.Milli)
		for _, p := range v.devices {
			if p.resource == sh.Resource {
				parts += int64(max(p.free, 0) / sh.Milli)
			}
		}

		n = min(n, parts)
	}

	return max(n, 0)
}

// countFitting is [NodeSnapshot.CountFitting] for the current state of a known node.
func (n *Node) countFitting(sp *Spec) int64 {
	if len(sp.Ports) > 0 || sp.Share.Milli > 0 {
		v := n.Snapshot()
		return v.CountFitting(sp)
	}

	room := int64(math.MaxInt32)
	for _, d := range sp.Requests {
		room = min(room, n.Free(d.Resource)/d.Amount)
		if room <= 0 {
			return 0
		}
	}

	if n.Static.CheckStatic(sp)&PassesStatic == 0 {
		return 0
	}

	return room
}
