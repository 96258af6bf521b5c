package discovery

import (
	"cmp"
	"context"
	"net/netip"
	"slices"

	"github.com/clusterparts/clusterparts"
)

// maxRouteLookups bounds the work of one ChooseSource for each list of targets.
const maxRouteLookups = 32

// beyondDefaultRoute are documentation addresses, which only a default route covers.
var beyondDefaultRoute = []netip.AddrPort{
	netip.MustParseAddrPort("203.0.113.1:9"),
	netip.MustParseAddrPort("[2001:db8:ffff::1]:9"),
}

// Routes finds the address that a wildcard listener should advertise. It connects UDP sockets, which sends nothing.
type Routes struct {
	Network      clusterparts.Network
	IPv4Only     bool
	Replacements Replacements
}

// ChooseSource returns the local address that leads to seeds or peers on other machines, else a seed that is an address
// of this machine, else the default route's address, else the zero value. Among equals current wins, then the first.
func (r Routes) ChooseSource(ctx context.Context, current netip.Addr, seeds, peers []netip.AddrPort) netip.Addr {
	sources, ownSeeds := r.lookupSources(ctx, current, seeds)
	if !slices.Contains(sources, current) {
		toPeers, _ := r.lookupSources(ctx, current, peers)
		sources = append(sources, toPeers...)
	}

	if len(sources) == 0 {
		sources = ownSeeds
	}
	if len(sources) == 0 {
		sources, _ = r.lookupSources(ctx, current, beyondDefaultRoute)
	}
	if slices.Contains(sources, current) {
		return current
	}

	return cmp.Or(sources...)
}

// lookupSources returns the source addresses towards remote targets, up to the first that equals current, and the
// targets that are local.
func (r Routes) lookupSources(
	ctx context.Context, current netip.Addr, targets []netip.AddrPort,
) (sources, local []netip.Addr) {
	for _, to := range targets[:min(len(targets), maxRouteLookups)] {
		if r.IPv4Only && !to.Addr().Is4() {
			continue
		}

		c, err := r.Network.DialContext(ctx, "udp", to.String())
		if err != nil {
			continue // no route
		}

		from := r.Replacements.Lasting(AddrPort(c.LocalAddr()).Addr())
		_ = c.Close()
		switch {
		case !from.IsValid() || from.IsUnspecified() || from.IsLoopback() || from.Zone() != "":
		case from == to.Addr():
			local = append(local, from)
		case from == current:
			return append(sources, from), local
		default:
			sources = append(sources, from)
		}
	}

	return sources, local
}
