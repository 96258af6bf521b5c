// Package links finds out through which link a node reaches an address, and what else is behind that link. It follows
// the links and routes of one network namespace.
package links

import (
	"net/netip"
	"slices"
	"time"
)

// Kind says who is behind a link.
type Kind uint8

// The kinds of links.
const (
	// Shared links lead to a network whose members reach each other without the node: a LAN, macvlan or ipvlan.
	Shared Kind = iota
	// Opaque links are veths and taps with a network, which may end in one guest or in a switch.
	Opaque
	// Private links lead to one network namespace or virtual machine.
	Private
	// Bridge is a bridge of the node.
	Bridge
	// Tunnel links have no link layer, so their peers have no neighbour but the node.
	Tunnel
	// Unreachable stands for a route that rejects the unused addresses of a network. Its Link has no name.
	Unreachable
)

// Link is a link of the node, as the way to some addresses.
type Link struct {
	Name string
	Kind Kind

	// Of a Bridge:
	Ports    *Ports
	Gateway  bool    // a route to another network leads through it
	Filtered [2]bool // by family: bridged packets pass the IP hooks
}

// Ports says what is behind those ports of a bridge that are up.
type Ports struct {
	Guests [][]netip.Addr      // for each veth that ends in a namespace, the addresses there, except link-local ones
	Addrs  map[netip.Addr]bool // those of all Guests
	Blank  int                 // such veths without an address; they are not among Guests
	Opaque int                 // all others, which may lead anywhere: a tap serves a VPN as well as a virtual machine

	// BlankSince is when the oldest Blank port was first read as such. It is zero if that was the first Read.
	BlankSince time.Time
}

// Route says whether the addresses of Dst are on a link, unless a longer prefix has them.
type Route struct {
	Dst  netip.Prefix
	Link string // empty unless they are reached without a gateway
}

// Map is the state of a node's links at one moment. It is immutable. The zero Map has no links.
type Map struct {
	byPrefix map[netip.Prefix]*Link
	lengths  []int // of the prefixes, the longest first

	// Routes has the direct routes and all routes within them, one for each prefix, sorted by netip.Prefix.Compare.
	Routes []Route

	// Volatile means that the Map depends on something that changes without an event: addresses in other namespaces,
	// or the sysctls of bridges.
	Volatile bool
}

// To returns the link that has a as a neighbour, or nil.
func (m *Map) To(a netip.Addr) *Link {
	for _, bits := range m.lengths {
		prefix, err := a.Prefix(bits)
		if link := m.byPrefix[prefix]; err == nil && link != nil {
			return link
		}
	}
	return nil
}

// add keeps the first link of a prefix.
func (m *Map) add(prefix netip.Prefix, link *Link) {
	if m.byPrefix[prefix] != nil {
		return
	}

	m.byPrefix[prefix] = link
	if !slices.Contains(m.lengths, prefix.Bits()) {
		m.lengths = append(m.lengths, prefix.Bits())
		slices.Sort(m.lengths)
		slices.Reverse(m.lengths)
	}
}
