package proxy

import (
	"cmp"
	"maps"
	"slices"

	"github.com/clusterparts/clusterparts/internal/nft"
)

// maxCheckedEndpoints limits the endpoints that a check of the host follows through other programs' firewalls.
const maxCheckedEndpoints = 1024

// trackLocalEndpoints counts the references to the endpoints on this node. It checks the host at once for the first
// endpoint, and for each new one at an address of the machine. The periodic check covers the other pods.
func (p *nftablesPlane) trackLocalEndpoints(old, new []*frontendLayout) {
	p.mu.Lock()
	added := p.countLocalEndpoints(new, 1)
	p.countLocalEndpoints(old, -1)
	p.mu.Unlock()

	isLocal := p.local.localAddrChecker()
	isOfMachine := func(e nft.HostEndpoint) bool { return isLocal(e.Addr.Addr()) }
	if len(added) > 0 && (!p.hasCheckedEndpoints || slices.ContainsFunc(added, isOfMachine)) {
		p.hasCheckedEndpoints = true
		p.owner.CheckHost()
	}
}

// countLocalEndpoints adds n references for each frontend, and returns the endpoints that had none. It requires p.mu.
func (p *nftablesPlane) countLocalEndpoints(layouts []*frontendLayout, n int) (added []nft.HostEndpoint) {
	for _, l := range layouts {
		if l == nil {
			continue
		}

		for _, t := range l.targets {
			if !t.local {
				continue
			}

			e := nft.HostEndpoint{Proto: ipProtocolNumber(l.proto), Addr: t.addr}
			if p.localEndpoints[e] == 0 {
				added = append(added, e)
			}
			addRefCount(p.localEndpoints, e, n)
		}
	}

	return added
}

func (p *nftablesPlane) listLocalEndpoints() []nft.HostEndpoint {
	p.mu.Lock()
	all := slices.Collect(maps.Keys(p.localEndpoints))
	p.mu.Unlock()

	slices.SortFunc(all, func(a, b nft.HostEndpoint) int {
		return cmp.Or(a.Addr.Compare(b.Addr), cmp.Compare(a.Proto, b.Proto))
	})
	return all[:min(len(all), maxCheckedEndpoints)]
}
