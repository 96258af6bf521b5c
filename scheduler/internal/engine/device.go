package engine

import "slices"

// sharedDevice is a device of which pods use fractions.
type sharedDevice struct {
	resource, id int32
	free         int32 // in thousandths; negative if another scheduler has overcommitted it
	pods         int32
}

// Share is a request for thousandths of one device. Resource is a resource ID.
type Share struct{ Resource, Milli int32 }

const (
	// WholeDevice is one device in the unit of shares.
	WholeDevice = 1000
	sharePrefix = "part of "
)

func (n *Node) deviceByID(resource, id int32) *sharedDevice {
	for i := range n.devices {
		if p := &n.devices[i]; p.resource == resource && p.id == id {
			return p
		}
	}
	return nil
}

// tightestDevice returns the fullest shared device that fits the share, or nil.
func (n *Node) tightestDevice(sh Share) (best *sharedDevice) {
	for i := range n.devices {
		p := &n.devices[i]
		if p.resource == sh.Resource && p.free >= sh.Milli &&
			(best == nil || p.free < best.free || p.free == best.free && p.id < best.id) {
			best = p
		}
	}
	return best
}

// DeviceFor returns the tightest shared device that fits the spec's share, or else an idle one. It returns 0 if the
// spec has no share.
func (n *Node) DeviceFor(sp *Spec) int32 {
	if sp.Share.Milli == 0 {
		return 0
	}
	if p := n.tightestDevice(sp.Share); p != nil {
		return p.id
	}
	return n.deviceWithFree(sp.Share, WholeDevice)
}

// deviceWithFree returns the lowest ID of a device with exactly this much left. WholeDevice selects an idle device.
func (n *Node) deviceWithFree(sh Share, left int32) int32 {
	id := int32(0)
	for i := range n.devices {
		if p := &n.devices[i]; p.resource == sh.Resource && p.free == left && (id == 0 || p.id < id) {
			id = p.id
		}
	}

	if id > 0 {
		return id
	}

	id = 1
	for n.deviceByID(sh.Resource, id) != nil {
		id++
	}

	return id
}

// deviceFits reports whether the spec's share fits on a device. An ID that is not in use needs an idle device.
func (n *Node) deviceFits(sp *Spec, id int32) bool {
	free := n.Free(int(sp.Share.Resource)) - sp.RequestFor(int(sp.Share.Resource))
	if p := n.deviceByID(sp.Share.Resource, id); p != nil {
		return p.free >= sp.Share.Milli && free >= 0
	}
	return free > 0
}

// accountShare adds a share to a device (delta 1) or removes it (delta -1).
func (n *Node) accountShare(sh Share, id, delta int32) {
	p := n.deviceByID(sh.Resource, id)
	if p == nil {
		n.devices = append(n.devices, sharedDevice{resource: sh.Resource, id: id, free: WholeDevice})
		p = &n.devices[len(n.devices)-1]
		n.requested = growTo(n.requested, int(sh.Resource)+1)
		n.requested[sh.Resource]++
	}

	p.free -= delta * sh.Milli
	p.pods += delta
	if p.pods == 0 {
		*p = n.devices[len(n.devices)-1]
		n.devices = n.devices[:len(n.devices)-1]
		n.requested[sh.Resource]--
	}
}

// shareFits reports whether the node has room for the spec's share in addition to its whole devices. No share fits on a
// node whose devices are overcommitted.
func (n *Node) shareFits(sp *Spec, free int64) bool {
	free -= sp.RequestFor(int(sp.Share.Resource))
	return free > 0 || free == 0 && n.tightestDevice(sp.Share) != nil
}

// freeShares returns the free thousandths of each shared device of a resource, largest first.
func (n *Node) freeShares(resource int) (left []int32) {
	for _, p := range n.devices {
		if int(p.resource) == resource {
			left = append(left, max(p.free, 0))
		}
	}
	slices.SortFunc(left, func(a, b int32) int { return int(b - a) })
	return left
}

// devicesFreedBy returns the shared devices that become idle if all these pods leave the node.
func (n *Node) devicesFreedBy(pods []*Pod) []sharedDevice {
	if len(n.devices) == 0 {
		return nil
	}

	devices := slices.Clone(n.devices)
	for _, p := range pods {
		if i := indexOfDevice(devices, p); i >= 0 {
			devices[i].pods--
		}
	}

	return slices.DeleteFunc(devices, func(d sharedDevice) bool { return d.pods > 0 })
}

// indexOfDevice returns the index of the device that holds the pod's share, or -1.
func indexOfDevice(devices []sharedDevice, p *Pod) int {
	for i, d := range devices {
		if p.Spec.Share.Milli > 0 && d.resource == p.Spec.Share.Resource && d.id == p.Device {
			return i
		}
	}
	return -1
}
