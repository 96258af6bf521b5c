package bootstrap

import (
	"net/netip"
	"slices"

	"github.com/clusterparts/clusterparts/raftstore/internal/autopilot"
)

// listAwaitedSeeds returns the addresses in Join that have yet to answer before this node may propose a cluster.
func (b *Bootstrapper) listAwaitedSeeds(recent []autopilot.PeerStatus) (silent []string) {
	if !b.AwaitsAllSeeds {
		return nil
	}

	own := b.RPC.Advertise()
	hasAnswered := func(addr string) bool { return addr == own || b.isHeard(b.RPC.ClientAt(addr).Peer(), recent) }
	for _, seed := range b.Join {
		silent = append(silent, listAwaitedAddrs(b.RPC.ExpandSeed(seed), b.RPC.Addr(), hasAnswered)...)
	}

	slices.Sort(silent)
	return silent
}

// listAwaitedAddrs is listAwaitedSeeds for the addresses of one seed. A name such as localhost has an address of each
// IP family for a node that listens on only one, so it is enough that all addresses of one family have answered.
func listAwaitedAddrs(addrs []string, listening netip.AddrPort, hasAnswered func(string) bool) (silent []string) {
	byFamily := map[bool][]string{}
	for _, addr := range addrs {
		parsed, _ := netip.ParseAddrPort(addr) // zero for a name that is not resolved yet
		ip := parsed.Addr().Unmap()

		// Many machines resolve their own name to a loopback address.
		isOwnName := ip.IsLoopback() && !listening.Addr().IsLoopback() && parsed.Port() == listening.Port()
		if !isOwnName {
			byFamily[ip.Is4()] = append(byFamily[ip.Is4()], addr)
		}
	}

	for _, family := range byFamily {
		awaited := slices.DeleteFunc(family, hasAnswered)
		if len(awaited) == 0 {
			return nil
		}
		silent = append(silent, awaited...)
	}

	return silent
}
