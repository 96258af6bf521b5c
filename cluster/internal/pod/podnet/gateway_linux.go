package podnet

import (
	"context"
	"net"
	"net/netip"
	"slices"

	"github.com/clusterparts/clusterparts/internal/nft"
)

// gatewayMark is on the packets that are to leave with the gateway's address. It has none of the bits that kube-proxy,
// Calico, Cilium or Tailscale use.
const gatewayMark = 0x63

// planGatewaySource gives the marked connections the gateway's address. The machine does not have that address: any
// program could bind it, whereas a mark needs a capability, and a rule that lets pods reach the gateway's namespace
// would open every server of the machine.
func planGatewaySource(podRanges []netip.Prefix, addrs []netip.Addr) nft.Chain {
	// Before all other translations.
	chain := nft.Chain{Name: "gateway", Type: nft.Nat, Hook: nft.Postrouting, Priority: nft.PrioritySNAT - 1}
	for _, pods := range podRanges {
		addr := addrInFamily(addrs, pods.Addr().Is4())
		if !addr.IsValid() {
			continue
		}

		f, source := nft.FamilyOf(addr), string(addr.AsSlice())
		forged := []nft.Expr{f.SrcAddr(nft.R0), nft.Compare(nft.Eq, nft.R0, source), nft.Count, nft.Drop}
		isMarked := []nft.Expr{nft.LoadMeta(nft.MetaMark, nft.R0), nft.Compare(nft.Eq, nft.R0, nft.U32(gatewayMark))}
		translate := []nft.Expr{nft.LoadData(nft.R0, source), f.SNATAddr(nft.R0)}

		chain.Rules = append(chain.Rules,
			// IPv6 lets any program send from an address that the machine lacks.
			nft.Rule{ID: "forged" + f.Suffix, Exprs: slices.Concat(f.Match(), forged)},
			nft.Rule{ID: "marked" + f.Suffix, Exprs: slices.Concat(
				f.Match(), isMarked, comparePrefix(f.DstAddr, nft.Eq, pods), translate,
			)})
	}

	return chain
}

func (p *podNamespaces) dialAsGateway(ctx context.Context, network string, to netip.AddrPort) (net.Conn, error) {
	return p.machine.DialMarked(ctx, network, to, gatewayMark)
}
