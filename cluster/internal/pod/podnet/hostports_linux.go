package podnet

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"github.com/clusterparts/clusterparts/internal/conntrack"
	"github.com/clusterparts/clusterparts/internal/nft"
	"github.com/clusterparts/clusterparts/internal/rtnetlink"
)

// planHostPorts leads connections to the machine's addresses on to pods. Loopback addresses are left out: the kernel
// would need route_localnet, which opens all of their listeners to the machine's neighbours.
func planHostPorts(ports []hostPort) []nft.Chain {
	var forward, hairpin []nft.Rule
	for i, h := range ports {
		f, pod := nft.FamilyOf(h.pod), string(h.pod.AsSlice())
		match := nft.Concat(f.Match(), nft.MatchProto(h.proto), []nft.Expr{
			nft.DstPort(nft.R0), nft.Compare(nft.Eq, nft.R0, string(binary.BigEndian.AppendUint16(nil, h.port))),
		}, nft.MatchLocal(nft.DstAddrType))

		loopback := netip.MustParsePrefix("::1/128")
		if h.pod.Is4() {
			loopback = netip.MustParsePrefix("127.0.0.0/8")
		}

		match = nft.Concat(match, comparePrefix(f.DstAddr, nft.Ne, loopback),
			comparePrefix(f.DstAddr, nft.Ne, hostPrefix(ResolverAddr(h.pod))))
		if h.at.IsValid() {
			match = append(match, comparePrefix(f.DstAddr, nft.Eq, hostPrefix(h.at))...)
		}

		match = append(match, nft.LoadData(nft.R0, pod),
			nft.LoadData(f.Words, string(binary.BigEndian.AppendUint16(nil, h.to))))
		forward = append(forward, nft.Rule{ID: fmt.Sprint("port-", i), Exprs: append(match, f.DNAT(nft.R0, f.Words))})
		if i == 0 || ports[i-1].pod != h.pod { // a pod that reaches itself would keep the reply to itself
			hairpin = append(hairpin, nft.Rule{ID: fmt.Sprint("pod-", i), Exprs: nft.Concat(f.Match(), []nft.Expr{
				f.SrcAddr(nft.R0),
				nft.Compare(nft.Eq, nft.R0, pod),
				f.DstAddr(nft.R0),
				nft.Compare(nft.Eq, nft.R0, pod),
				nft.Masquerade,
			})})
		}
	}

	return []nft.Chain{
		{Name: "host-ports", Type: nft.Nat, Hook: nft.Prerouting, Priority: nft.PriorityForward, Rules: forward},
		{Name: "host-ports-here", Type: nft.Nat, Hook: nft.Output, Priority: nft.PriorityForward, Rules: forward},
		{Name: "host-ports-hairpin", Type: nft.Nat, Hook: nft.Postrouting, Priority: nft.PrioritySNAT + 2, Rules: hairpin},
	}
}

// deleteStaleHostFlows deletes the UDP flows to host ports that have changed, since a client that keeps its port would
// follow its flow for ever. The caller holds kernelMu.
func (p *podNamespaces) deleteStaleHostFlows(now []hostPort, machine []rtnetlink.Addr) (err error) {
	ctx := context.Background()
	for _, h := range slices.Concat(p.forwarded, now) {
		wanted := slices.Contains(now, h)
		if h.proto != nft.ProtoUDP || wanted && slices.Contains(p.forwarded, h) {
			continue
		}

		flows, listErr := p.rules.Conntrack.Flows(ctx, conntrack.Filter{
			IPv6:  h.pod.Is6(),
			Proto: h.proto,
			Dst:   netip.AddrPortFrom(h.at, h.port),
		})

		err = errors.Join(err, listErr)
		for _, f := range flows {
			to, reached := f.Orig.Dst.Addr(), f.Reply.Src.Addr()
			isLocal := slices.ContainsFunc(machine, func(a rtnetlink.Addr) bool { return a.Local == to })
			if isLocal && (wanted && reached == to || !wanted && reached == h.pod) {
				err = errors.Join(err, p.rules.Conntrack.Delete(ctx, f))
			}
		}
	}

	if err == nil {
		p.forwarded = now
	}

	return err
}
