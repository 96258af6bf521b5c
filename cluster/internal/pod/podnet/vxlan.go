package podnet

import (
	"crypto/sha256"
	"net/netip"
	"slices"

	"github.com/clusterparts/clusterparts/cluster/state"
)

// tunnel leads to the pods of one node.
type tunnel struct {
	local  netip.Addr // zero if the node's address is not the machine's own, as behind a cloud's NAT
	remote netip.Addr
}

// planTunnel returns the one from self to another node, if they need one. machine has the addresses of self with their
// networks. Both ends come to the same result, so that an answer takes the way of its question.
func planTunnel(self, node knownNode, machine []netip.Prefix) (_ tunnel, ok bool) {
	if self.VXLAN.Mode == "" || node.VXLAN.Mode == "" || node.VXLAN.Port != self.VXLAN.Port {
		return tunnel{}, false
	}

	isDirect := func(prefix netip.Prefix) bool {
		gateway := addrInFamily(node.Addrs, prefix.Addr().Is4())
		return addrInFamily(self.Addrs, prefix.Addr().Is4()).IsValid() &&
			slices.ContainsFunc(machine, func(p netip.Prefix) bool { return p.Contains(gateway) })
	}

	if self.VXLAN.Mode != state.VXLANAlways && node.VXLAN.Mode != state.VXLANAlways && all(node.Prefixes, isDirect) {
		return tunnel{}, false
	}

	for _, is4 := range []bool{true, false} { // IPv4 wins: its header is shorter
		t := (tunnel{addrInFamily(self.Addrs, is4), addrInFamily(node.Addrs, is4)})
		if t.local.IsValid() && t.remote.IsValid() {
			if !slices.ContainsFunc(machine, func(p netip.Prefix) bool { return p.Addr() == t.local }) {
				t.local = netip.Addr{}
			}
			return t, true
		}
	}

	return tunnel{}, false
}

func all[T any](values []T, holds func(T) bool) bool {
	return !slices.ContainsFunc(values, func(v T) bool { return !holds(v) })
}

// addrInFamily returns the zero value if there is none.
func addrInFamily(addrs []netip.Addr, is4 bool) netip.Addr {
	if i := slices.IndexFunc(addrs, func(a netip.Addr) bool { return a.Is4() == is4 }); i >= 0 {
		return addrs[i]
	}
	return netip.Addr{}
}

// tunnelMAC follows from a node's name, so that nobody has to announce it.
func tunnelMAC(node string) [6]byte {
	sum := sha256.Sum256([]byte(node))
	sum[0] = sum[0]&^1 | 2 // not multicast, and locally administered
	return [6]byte(sum[:])
}

// tunnelGateway only selects a tunnelMAC. For IPv6 it is link-local, since the kernel refuses any other that some route
// covers.
func tunnelGateway(node string, prefix netip.Prefix) netip.Addr {
	if prefix.Addr().Is4() {
		return addrOfSlot(prefix, 1)
	}
	addr, mac := [16]byte{0xfe, 0x80}, tunnelMAC(node)
	copy(addr[10:], mac[:])
	return netip.AddrFrom16(addr)
}

// podMTU leaves room for the tunnel's headers. Where that would be too little for IPv6, the tunnel's packets are
// fragmented instead.
func podMTU(network *state.PodNetwork, carrier *Carrier, uplink uint32, own []netip.Addr) uint32 {
	const headers4, headers6, leastForIPv6 = 50, 70, 1280
	if network.MTU != 0 {
		uplink = uint32(network.MTU)
	}

	switch {
	case carrier.exists():
		return max(uplink, leastForIPv6+carrier.Overhead) - carrier.Overhead
	case network.VXLAN.Mode == "":
		return uplink
	case addrInFamily(own, false).IsValid():
		return max(uplink, leastForIPv6+headers6) - headers6
	}

	return max(uplink, leastForIPv6+headers4) - headers4
}
