// Package storeoffer says how a member gossips the address of its store, and how the others make a peer of that. The
// packages cluster and glue share it, so it imports only the parts.
package storeoffer

import (
	"net/netip"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/membership"
	"github.com/clusterparts/clusterparts/raftstore"
)

// Name is the key of Attributes.Offers under which a member gossips the address of its store.
const Name = "store"

// Add adds the address of a store to the attributes that Members.Set passes to its function.
func Add(a *membership.Attributes, addr netip.AddrPort) {
	if a.Offers == nil {
		a.Offers = map[string]netip.AddrPort{}
	}
	a.Offers[Name] = addr
}

// MemberToPeer returns a member as the store's discovery sees it, and whether the member has a store.
func MemberToPeer(m membership.Member) (raftstore.Peer, bool) {
	addr, hasStore := m.Attributes.Offers[Name]
	return raftstore.Peer{
		Name:       m.Name,
		Boot:       m.Boot,
		Addr:       addr,
		Gone:       m.State == membership.Left,
		State:      raftstore.PeerState(m.State),
		Degraded:   m.Degraded,
		ViewAgrees: m.Agreed,
		Zone:       m.Attributes.Labels[clusterparts.LabelZone],
	}, hasStore
}

// DiscoveryStatus returns what gossip knows beyond its members.
func DiscoveryStatus(members *membership.Members) raftstore.DiscoveryStatus {
	silent, isComplete := members.SilentSeeds()
	if !isComplete {
		silent = append(silent, "the seeds that gossip has yet to look up")
	}
	return raftstore.DiscoveryStatus{SilentSeeds: silent, HasLeft: members.Self().State == membership.Left}
}
