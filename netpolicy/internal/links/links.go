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
}

// Route says whether the addresses of Dst are on a link, unless a longer prefix has them.
type Route struct {
	Dst  netip.Prefix
	Link string // empty unless they are reached without a gateway
}

// Map is the state of the wanted links at one moment. It is immutable. The zero Map has no links.
type Map struct {
	Links     map[uint32]*Link // by index
	HasBridge bool             // among them

	// Prefixes are the destinations of the links' routes to their neighbours, in all tables. Only the kernel knows
	// which route a packet takes, but no other address can be on one of the links.
	Prefixes map[netip.Prefix]bool
	lengths  []int // of Prefixes

	// Routes has the links' direct routes and all routes within them, one for each prefix, sorted by
	// netip.Prefix.Compare.
	Routes []Route
}

// Covers reports whether a is in one of Prefixes.
func (m *Map) Covers(a netip.Addr) bool {
	return slices.ContainsFunc(m.lengths, func(bits int) bool {
		prefix, err := a.Prefix(bits)
		return err == nil && m.Prefixes[prefix]
	})
}
