// Package links follows the links and routes of one network namespace, and asks its kernel by which link it reaches an
// address.
package links

import (
	"net/netip"
	"slices"
)

// Kind says how the machines behind a link reach each other.
type Kind uint8

// The kinds of links.
const (
	// Shared links lead to a network whose members reach each other without the node: a LAN, macvlan or ipvlan.
	Shared Kind = iota
	// Pair links have one other end: veths, netkits and taps.
	Pair
	// Bridge is a bridge of the node.
	Bridge
	// Tunnel links have no link layer, so their peers have no neighbour but the node.
	Tunnel
)

// Link is a link of the node.
type Link struct {
	Name    string
	Kind    Kind
	Master  string  // the bridge, bond or VRF whose port it is, and whose name the IP hooks see in its place
	NFCalls [2]bool // a bridge's options nf_call_iptables and nf_call_ip6tables

	// IsWanted is false for a link that a Map has only because pods may bypass the node on it: it has guests, or is a
	// bridge with ports that lead to other namespaces or to virtual machines.
	IsWanted bool
	// HasGuests says that a macvlan or ipvlan of another namespace, or of a virtual machine, is up on the link. It is
	// also set for the node's own macvlans and ipvlans on such a link.
	HasGuests bool

	portPeers []int // the namespaces to which a bridge's ports lead
	hasTaps   bool  // among its ports
}

// Route says whether the addresses of Dst are on a link, unless a longer prefix has them.
type Route struct {
	Dst  netip.Prefix
	Link string // empty unless they are reached without a gateway
}

// Map is the state of the wanted links at one moment, and on a node of those that may be a bypass. It is immutable. The
// zero Map has no links.
type Map struct {
	Links     map[uint32]*Link // by index
	HasBridge bool             // among them

	// Prefixes are the destinations of the links' routes to their neighbours, in all tables. Only the kernel knows
	// which route a packet takes, but no other address can be on one of the links. The value is true if one of a
	// prefix's links is wanted.
	Prefixes map[netip.Prefix]bool
	lengths  []int // of Prefixes

	groupUsers map[uint32]groupUsers // from which HasGuests was derived

	// Routes has the wanted links' direct routes and all routes within them, one for each prefix, sorted by
	// netip.Prefix.Compare.
	Routes []Route
}

// groupUsers has counts of the users of a link's multicast hardware addresses.
type groupUsers struct {
	allHosts int // of that of 224.0.0.1
	fewest   int // of the least used one
}

// Covers reports whether a is in one of Prefixes.
func (m *Map) Covers(a netip.Addr) bool {
	return slices.ContainsFunc(m.lengths, func(bits int) bool {
		prefix, _ := a.Prefix(bits) // the zero Prefix, for a length of the other family, is no key
		_, has := m.Prefixes[prefix]
		return has
	})
}
