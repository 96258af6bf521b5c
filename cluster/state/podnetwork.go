package state

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/base/ipam"
	"github.com/clusterparts/clusterparts/internal/validation"
)

// NetworkMode says how pods get their addresses. All nodes of a cluster have the same mode.
type NetworkMode string

const (
	// Loopback gives each pod an address of the loopback network. This mode needs no privileges, and all nodes must be
	// on one machine. Except in cluster.Local, that machine must have all of 127.0.0.0/8, which macOS does not. Network
	// policies are checked for connections to a service's address and for connections through Running.Network. A
	// process can bypass the policies, so one that they restrict needs a waiver: see workload.GuardNetworkPolicy.
	Loopback NetworkMode = "Loopback"
	// SharedAddress runs pods at their node's address, and maps each port of a pod to a port of the node. This mode
	// needs no privileges and works across machines. Network policies cannot tell such pods apart, so policies are
	// refused.
	SharedAddress NetworkMode = "SharedAddress"
	// Namespaces gives each pod a network namespace with addresses of its own, and routes those addresses between the
	// nodes without NAT. Services and network policies are nftables rules. This mode needs Linux and root. The nodes
	// must share a link, or use PodNetwork.VXLAN, or be on a network that routes each node's prefixes to that node.
	Namespaces NetworkMode = "Namespaces"
)

// VXLANMode says which of the packets between pods go through a tunnel.
type VXLANMode string

const (
	// VXLANCrossSubnet tunnels the packets to nodes that are not in one of the machine's own subnets.
	VXLANCrossSubnet VXLANMode = "CrossSubnet"
	// VXLANAlways tunnels all packets. Use VXLANAlways if even the local network drops packets with the addresses of
	// pods, as clouds do.
	VXLANAlways VXLANMode = "Always"
)

// VXLAN configures a tunnel that carries the pods' packets between the nodes' own addresses, without encryption. Two
// nodes use the tunnel if both have enabled it with the same Port, so it can be turned on one node at a time.
type VXLAN struct {
	// Mode chooses the packets that are tunnelled. Default: none.
	Mode VXLANMode `json:"mode,omitempty"`
	// Port is the tunnel's UDP port, on all addresses of the machine. Only packets from the cluster's nodes are
	// accepted on it. Pods cannot use this port outside the pod network, not even as a host port. Default 4789.
	Port uint16 `json:"port,omitempty"`
}

// PodNetwork describes the addresses of pods and services. Use the same PodNetwork on all nodes; only MTU, DNS, NetNS
// and Network may differ.
type PodNetwork struct {
	// Mode says how pods get their addresses. cluster.Config.PodNetwork describes the default.
	Mode NetworkMode
	// Pods are the ranges that nodes take their pods' addresses from, at most one per family; the first range has the
	// primary family. Default: 127.64.0.0/12 for Loopback, 10.244.0.0/16 for Namespaces. SharedAddress has none.
	Pods []netip.Prefix
	// Services are the ranges of the services' virtual IPs, at most one per family. Default for Namespaces:
	// 10.96.0.0/16 and fd00:10:96::/112, in the families of Pods. Default for the other modes: 127.96.0.0/16, which
	// each machine serves to its own programs. A machine that has only 127.0.0.1 serves each service at a port of that
	// address, which a process finds in its variables.
	Services []netip.Prefix
	// NodeBits is the size of each node's share of Pods, in bits of the address: 3 to 16. NodeBits must never change.
	// Default 8, which is a /24 or a /120, and allows 253 pods on a node.
	NodeBits int
	// Ports are the first and the last port that a node gives to pods: with SharedAddress for all their ports, and
	// with Namespaces for host ports of 0. Keep the range apart from the node ports, 30000 to 32767, and from the
	// kernel's ephemeral ports. Default 20000 to 29999.
	Ports [2]uint16
	// Masquerade lets pods in the mode Namespaces reach addresses outside the cluster, with their node's address as the
	// source. Default: the packets leave with the pod's own address.
	Masquerade bool
	// VXLAN lets the mode Namespaces span networks that do not route the pods' addresses. Default: no tunnel.
	VXLAN VXLAN
	// MTU is the size in bytes of the largest packet that the network between the nodes carries, for the mode
	// Namespaces: 1,280 to 65,535. New pods get this MTU. With VXLAN they get 50 bytes less, or 70 bytes less on a
	// machine with IPv6. Default: the MTU of the link that has the node's address.
	MTU int
	// DNS lets pods resolve the cluster's names in the modes Loopback and SharedAddress, as pods always do in
	// Namespaces. The node answers the queries at port 53 of an address in 127.53.0.0/16, and forwards other names to
	// the machine's resolvers. DNS needs Linux and root. While the node's program is down, the node's pods cannot
	// resolve any name. Default: pods use the machine's resolver.
	DNS bool
	// NetNS is the path of the network namespace that acts as the machine's network in the mode Namespaces.
	// Config.Network must listen in that namespace. Default: the namespace of the process.
	NetNS string
	// Network is where pods, probes, DNS and the proxy listen and dial. Default: Config.Network.
	Network clusterparts.Network
}

// Complete returns p with the defaults of its Mode, which must be set. Complete leaves Network unchanged. The error
// joins a *clusterparts.FieldError for each invalid field.
func (p PodNetwork) Complete() (PodNetwork, error) {
	errs := validation.FieldErrors{Object: "PodNetwork"}
	p.defaultAndValidate(&errs)
	return p, errs.Err()
}

func (p *PodNetwork) defaultAndValidate(errs *validation.FieldErrors) {
	if p.Mode != Loopback && p.Mode != SharedAddress && p.Mode != Namespaces {
		errs.Addf("Mode", "is %q; must be Loopback, SharedAddress or Namespaces", p.Mode)
	}

	p.completeRouting(errs)

	if len(p.Services) == 0 {
		p.Services = p.defaultServices()
	}
	checkRanges(errs, "Services", p.Services, 2, nil)

	if p.Mode == SharedAddress {
		p.completePorts(errs)
	} else {
		p.completePodRanges(errs)
	}
}

// completeRouting is for the fields that only the mode Namespaces has.
func (p *PodNetwork) completeRouting(errs *validation.FieldErrors) {
	if p.Mode != Namespaces && (p.Masquerade || p.NetNS != "" || p.VXLAN != VXLAN{} || p.MTU != 0) {
		errs.Addf("Mode", "is %s; Masquerade, VXLAN, MTU and NetNS need Namespaces", p.Mode)
	}

	errs.MakeAbsolute("NetNS", &p.NetNS)

	if v := &p.VXLAN; v.Mode == VXLANCrossSubnet || v.Mode == VXLANAlways {
		v.Port = cmp.Or(v.Port, 4789)
	} else if *v != (VXLAN{}) {
		errs.Addf("VXLAN.Mode", "is %.40q; must be CrossSubnet or Always", v.Mode)
	}

	if p.MTU != 0 && (p.MTU < 1280 || p.MTU > 65535) {
		errs.Addf("MTU", "is %d; must be 1280 to 65535", p.MTU)
	}
}

func (p *PodNetwork) defaultServices() (ranges []netip.Prefix) {
	if p.Mode != Namespaces {
		return []netip.Prefix{netip.MustParsePrefix("127.96.0.0/16")}
	}

	ipv4 := netip.MustParsePrefix("10.96.0.0/16")
	if len(p.Pods) == 0 {
		return []netip.Prefix{ipv4}
	}

	for _, pods := range p.Pods {
		services := ipv4
		if pods.Addr().Is6() {
			services = netip.MustParsePrefix("fd00:10:96::/112")
		}
		if !slices.Contains(ranges, services) {
			ranges = append(ranges, services)
		}
	}

	return ranges
}

// completePorts is for the mode SharedAddress, in which pods get ports.
func (p *PodNetwork) completePorts(errs *validation.FieldErrors) {
	p.Ports = cmp.Or(p.Ports, ipam.DefaultPodPorts)
	if p.Ports[0] == 0 || p.Ports[0] > p.Ports[1] {
		errs.Addf("Ports", "is %v; must be a first and a last port", p.Ports)
	}
	if len(p.Pods) > 0 || p.NodeBits != 0 {
		errs.Add("Mode", "is SharedAddress; Pods and NodeBits need another mode")
	}
}

// completePodRanges is for the modes in which pods get addresses.
func (p *PodNetwork) completePodRanges(errs *validation.FieldErrors) {
	switch {
	// stored: v0.3.0
	case p.Ports == [2]uint16{}: // it stays so, since a worker of an earlier version refuses any other value
	case p.Mode != Namespaces:
		errs.Addf("Mode", "is %s; Ports needs SharedAddress or Namespaces", p.Mode)
	case p.Ports[0] == 0 || p.Ports[0] > p.Ports[1] || ipam.HasNodePorts(p.Ports):
		errs.Addf("Ports", "is %v; must be a first and a last port, without the node ports 30000 to 32767", p.Ports)
	}

	p.NodeBits = cmp.Or(p.NodeBits, 8)
	if p.NodeBits < 3 || p.NodeBits > 16 {
		errs.Addf("NodeBits", "is %d; must be 3 to 16", p.NodeBits)
	}

	if len(p.Pods) == 0 {
		pods := "127.64.0.0/12"
		if p.Mode == Namespaces {
			pods = "10.244.0.0/16"
		}
		p.Pods = []netip.Prefix{netip.MustParsePrefix(pods)}
	}
	checkRanges(errs, "Pods", p.Pods, p.NodeBits, p.Services)
}

func checkRanges(
	errs *validation.FieldErrors, field string, ranges []netip.Prefix, minHostBits int, others []netip.Prefix,
) {
	for i, r := range ranges {
		switch path := fmt.Sprintf("%s[%d]", field, i); {
		case !r.IsValid() || r != r.Masked() || r.Addr().Is4In6():
			errs.Addf(path, "is %v; must be a network without host bits", r)
		case r.Addr().BitLen()-r.Bits() < minHostBits:
			errs.Addf(path, "is %v; must have at least %d bits for addresses", r, minHostBits)
		case slices.ContainsFunc(ranges[:i], func(o netip.Prefix) bool { return o.Addr().Is4() == r.Addr().Is4() }):
			errs.Addf(path, "is %v; there must be at most one range per family", r)
		case slices.ContainsFunc(others, r.Overlaps):
			errs.Addf(path, "is %v; must not overlap with %v", r, others)
		}
	}
}
