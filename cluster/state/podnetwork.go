package state

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/validation"
)

// NetworkMode says how pods get their addresses. All nodes of a cluster have the same mode.
type NetworkMode string

const (
	// Loopback gives each pod an address of the loopback network. It needs no privileges, and all nodes must be on one
	// machine. Policy is checked for connections to a service's address and for those through Running.Network; a
	// process can get around it.
	Loopback NetworkMode = "Loopback"
	// SharedAddress runs pods at their node's address, with a port of the node for each of their ports. It needs no
	// privileges and works across machines. Policy cannot tell such pods apart, so policies are refused.
	SharedAddress NetworkMode = "SharedAddress"
	// Namespaces gives each pod a network namespace with addresses of its own, and routes them between the nodes
	// without NAT. Services and policy are nftables rules. It needs Linux and root, and either nodes that share a link,
	// or PodNetwork.VXLAN, or a network that routes each node's prefixes to it.
	Namespaces NetworkMode = "Namespaces"
)

// VXLANMode says which of the packets between pods go through a tunnel.
type VXLANMode string

const (
	// VXLANCrossSubnet is for those to nodes that are not in one of the machine's networks.
	VXLANCrossSubnet VXLANMode = "CrossSubnet"
	// VXLANAlways is for all, where even the local network drops packets with the addresses of pods, as clouds do.
	VXLANAlways VXLANMode = "Always"
)

// VXLAN carries the packets of pods between the nodes' own addresses, without encryption. Two nodes use it if both have
// it with the same Port, so it can be turned on one node at a time.
type VXLAN struct {
	// Mode defaults to none.
	Mode VXLANMode `json:"mode,omitempty"`
	// Port is for UDP, on all addresses of the machine. Only the nodes are let in, and pods cannot use that port
	// outside the pod network, also not as a host port. Default 4789.
	Port uint16 `json:"port,omitempty"`
}

// PodNetwork describes the addresses of pods and services. Use the same on all nodes, except for MTU, DNS, NetNS and
// Network.
type PodNetwork struct {
	// Mode has the default that cluster.Config.PodNetwork describes.
	Mode NetworkMode
	// Pods are the ranges that nodes take their pods' addresses from, at most one per family; the first is the primary
	// one. Default: 127.64.0.0/12 for Loopback, 10.244.0.0/16 for Namespaces. SharedAddress has none.
	Pods []netip.Prefix
	// Services are the ranges of the services' virtual IPs, at most one per family. Default: for Namespaces
	// 10.96.0.0/16 and fd00:10:96::/112, in the families of Pods; otherwise 127.96.0.0/16, where each machine serves
	// them to its own programs.
	Services []netip.Prefix
	// NodeBits is the size of each node's share of Pods, in bits of the address: 3 to 16, and never changed. Default 8,
	// which is a /24 or a /120, and 253 pods a node.
	NodeBits int
	// Ports are the first and the last port that SharedAddress gives to pods. Default 20000 to 29999.
	Ports [2]uint16
	// Masquerade lets pods in Namespaces reach addresses outside the cluster under their node's address. Default: their
	// packets leave with their own address.
	Masquerade bool
	// VXLAN lets Namespaces span networks that do not route the pods' addresses. Default: none.
	VXLAN VXLAN
	// MTU is the size in bytes of the largest packet that the network between the nodes carries, for Namespaces: 1,280
	// to 65,535. New pods get that, less 50 or, on a machine with IPv6, 70 for VXLAN. Default: that of the link with
	// the node's address.
	MTU int
	// DNS lets pods resolve the cluster's names in Loopback and SharedAddress, as they always do in Namespaces. The
	// node answers them at port 53 of an address in 127.53.0.0/16, and asks the machine's resolvers for other names. It
	// needs Linux and root. While the node's program is down, its pods resolve no name. Default: pods use the machine's
	// resolver.
	DNS bool
	// NetNS is the path of the network namespace that stands for the machine in Namespaces mode. Config.Network must
	// listen in it. Default: the process's own.
	NetNS string
	// Network is where pods, probes, DNS and the proxy listen and dial. Default: Config.Network.
	Network clusterparts.Network
}

// Complete returns p with the defaults of its Mode, which is required here. It leaves Network as it is. The error joins
// a *clusterparts.FieldError for each invalid field.
func (p PodNetwork) Complete() (PodNetwork, error) {
	errs := validation.FieldErrors{Object: "PodNetwork"}
	p.defaultAndValidate(&errs)
	return p, errs.Err()
}

func (p *PodNetwork) defaultAndValidate(errs *validation.FieldErrors) {
	pods, services := "127.64.0.0/12", "127.96.0.0/16"
	switch p.Mode {
	case Namespaces:
		pods, services = "10.244.0.0/16", "10.96.0.0/16"
	case Loopback, SharedAddress:
	default:
		errs.Addf("Mode", "is %q; must be Loopback, SharedAddress or Namespaces", p.Mode)
	}

	if p.Mode != Namespaces && (p.Masquerade || p.NetNS != "" || p.VXLAN != VXLAN{} || p.MTU != 0) {
		errs.Addf("Mode", "is %s; Masquerade, VXLAN, MTU and NetNS need Namespaces", p.Mode)
	}

	if v := &p.VXLAN; v.Mode == VXLANCrossSubnet || v.Mode == VXLANAlways {
		v.Port = cmp.Or(v.Port, 4789)
	} else if *v != (VXLAN{}) {
		errs.Addf("VXLAN.Mode", "is %.40q; must be CrossSubnet or Always", v.Mode)
	}

	if p.MTU != 0 && (p.MTU < 1280 || p.MTU > 65535) {
		errs.Addf("MTU", "is %d; must be 1280 to 65535", p.MTU)
	}

	if p.Mode == Namespaces && len(p.Services) == 0 {
		for _, r := range p.Pods {
			own := netip.MustParsePrefix(services)
			if r.Addr().Is6() {
				own = netip.MustParsePrefix("fd00:10:96::/112")
			}
			if !slices.Contains(p.Services, own) {
				p.Services = append(p.Services, own)
			}
		}
	}

	if len(p.Services) == 0 {
		p.Services = []netip.Prefix{netip.MustParsePrefix(services)}
	}

	checkRanges(errs, "Services", p.Services, 2, nil)
	if p.Mode == SharedAddress {
		p.Ports = cmp.Or(p.Ports, [2]uint16{20000, 29999})
		if p.Ports[0] == 0 || p.Ports[0] > p.Ports[1] {
			errs.Addf("Ports", "is %v; must be a first and a last port", p.Ports)
		}
		if len(p.Pods) > 0 || p.NodeBits != 0 {
			errs.Add("Mode", "is SharedAddress; Pods and NodeBits need another mode")
		}
		return
	}

	if p.Ports != [2]uint16{} {
		errs.Addf("Mode", "is %s; Ports needs SharedAddress", p.Mode)
	}

	p.NodeBits = cmp.Or(p.NodeBits, 8)
	if p.NodeBits < 3 || p.NodeBits > 16 {
		errs.Addf("NodeBits", "is %d; must be 3 to 16", p.NodeBits)
	}
	if len(p.Pods) == 0 {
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
