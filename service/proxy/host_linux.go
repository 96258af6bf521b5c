package proxy

import (
	"net/netip"
	"slices"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/nft"
)

// leastKernel is the first that can reject packets in the prerouting hook.
var leastKernel = nft.KernelVersion{5, 9}

// buildTrialPlan returns a table with every kind of rule that services can add, so that a kernel that lacks a feature
// fails Open and not some later Set.
func buildTrialPlan(cfg *Config) *nft.Plan {
	var fs []frontend
	for _, a := range []netip.Addr{netip.MustParseAddr("192.0.2.1"), netip.MustParseAddr("2001:db8::1")} {
		for i, f := range []frontend{
			{affinity: time.Minute},
			{byClient: true},
			{published: true, sources: []netip.Prefix{netip.PrefixFrom(a, 24).Masked()}},
		} {
			f.frontendKey = frontendKey{proto: clusterparts.TCP, addr: netip.AddrPortFrom(a, uint16(i+1))}
			f.verdict = clusterparts.Serve
			f.targets = []target{
				{addr: netip.AddrPortFrom(a.Next(), 1), weight: 1, local: true},
				{addr: netip.AddrPortFrom(a.Next(), 2), weight: 3},
			}
			fs = append(fs, f)
		}
	}

	return buildRuleset(cfg.Table, cfg.tableSettings(), fs, noSlots).buildPlan()
}

// startHostChecks starts with the families of the configured ranges; checkNewFamilies adds those of services.
func (p *nftablesPlane) startHostChecks(cfg *Config) {
	for _, prefix := range slices.Concat(cfg.Inside, cfg.VIPs) {
		p.usedFamilies[familyIndex(prefix.Addr())].Store(true)
	}

	p.owner.WatchHost(func() nft.HostNeeds {
		return nft.HostNeeds{
			Kernel: leastKernel, IPv4: p.usedFamilies[0].Load(), IPv6: p.usedFamilies[1].Load(),
			Forwarding: true, BridgeFilter: true, Hairpin: true, Ranges: true,
			Endpoints: p.listLocalEndpoints(),
			HasPodIn: func(bridge netip.Prefix) bool {
				return len(cfg.Inside) == 0 || slices.ContainsFunc(cfg.Inside, bridge.Overlaps)
			},
		}
	})
}

// checkNewFamilies checks the host again if one of the frontends is the first of its family.
func (p *nftablesPlane) checkNewFamilies(fs []frontend) {
	added := false
	for i := range fs {
		added = !p.usedFamilies[familyIndex(fs[i].addr.Addr())].Swap(true) || added
	}
	if added && p.usedFamilies[1].Load() { // IPv4 alone is what Open checks by default
		p.owner.CheckHost()
	}
}

// isHostLiberal reports whether conntrack accepts segments that are out of window.
func (p *nftablesPlane) isHostLiberal() bool {
	value := p.owner.Sysctl("net.netfilter.nf_conntrack_tcp_be_liberal")
	return value != "" && value != "0"
}

// checkCloseWait implements Config.RaiseCloseWait. The kernel's default is no HostWarning, because nearly all hosts
// have it and few clients half-close.
func (p *nftablesPlane) checkCloseWait(mayRaise bool) {
	const name, byDefault, raised = "net.netfilter.nf_conntrack_tcp_timeout_close_wait", "60", "3600"
	const problem = "proxy: half-closed connections hang after a silent minute"
	if p.owner.Sysctl(name) != byDefault {
		return
	}

	if !mayRaise {
		p.owner.Log.Warn(problem, "fix", "set "+name+" to "+raised+", or Config.RaiseCloseWait")
		return
	}
	if err := p.owner.SetSysctl(name, raised); err != nil {
		p.owner.Log.Warn(problem, "error", err)
	}
}
