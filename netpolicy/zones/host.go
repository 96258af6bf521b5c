package zones

import (
	"slices"

	"github.com/clusterparts/clusterparts/internal/nft"
)

// trialFirewall has one of each feature, so that Open learns whether the kernel can enforce any firewall.
const trialFirewall = `
zone  trust  members
out   0      eth0
in    1      veth* 10.0.0.0/8 fd00::/8

from  to    action      what
out   in    accept      tcp/1 limit:1/s log
out   in    forward     tcp/2-3 to:10.0.0.1:2
out   in    forward     tcp/4 to:[fd00::1]:5
out   host  reject      all
in    out   accept      all
in    out   masquerade  all
`

// hostNeeds returns what the host must have for this firewall. One that only guards the host itself needs no
// forwarding. Rules apply to both families, so IPv6 counts as in use only if the firewall names an IPv6 address.
func (m *definition) hostNeeds() nft.HostNeeds {
	needs := nft.HostNeeds{Kernel: nft.KernelVersion{5, 7}, Ranges: true}
	var families [len(nft.IPFamilies)]bool
	for _, r := range m.Rules {
		needs.Forwarding = needs.Forwarding || r.From != Host && r.To != Host && r.Action == Accept
		if r.Target.IsValid() {
			families[nft.FamilyOf(r.Target.Addr()).Index] = true
		}
	}

	for _, z := range m.Zones {
		for _, p := range z.Prefixes {
			families[nft.FamilyOf(p.Addr()).Index] = true
		}
	}

	needs.IPv4, needs.IPv6 = families[0], families[1]
	needs.BridgeFilter = slices.ContainsFunc(m.Zones, func(z Zone) bool { return z.Pods != nil })
	return needs
}

func (e *Enforcer) currentHostNeeds() nft.HostNeeds {
	e.mu.Lock()
	defer e.mu.Unlock()
	return *e.needs
}
