package podnet

import (
	"context"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"slices"

	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/internal/nft"
)

const (
	podRulesTable   = "clusterparts-pods"
	prioritySources = -300 // raw: before connection tracking
)

// podRules is what the table depends on, beside the settings.
type podRules struct {
	nodes     map[string]knownNode
	tunnels   map[string]tunnel
	hostPorts []hostPort
	guarded   guardedFamilies
	bridges   []bridge
}

// planPodRules returns the table of the pod network itself. Policy knows pods by their addresses, so a pod may send only from its
// own. With Masquerade, packets from pods to anything but pods and nodes leave under the machine's address.
func planPodRules(network *state.PodNetwork, in podRules) *nft.Plan {
	plan := &nft.Plan{Table: podRulesTable, Chains: []nft.Chain{{
		Name: "sources", Type: nft.Filter, Hook: nft.Prerouting, Priority: prioritySources,
		Rules: []nft.Rule{{ID: "forged", Exprs: []nft.Expr{
			nft.LoadMeta(nft.IIfName, nft.R0), nft.Compare(nft.Eq, nft.R0, podLinkPrefix),
			nft.ReversePath(nft.R0), nft.Compare(nft.Eq, nft.R0, nft.U32(0)), nft.Count, nft.Drop,
		}}},
	}}}
	if in.guarded != (guardedFamilies{}) {
		plan.Chains = append(plan.Chains, planForwardingGuard(network.Pods, in.guarded, in.bridges))
	}
	if len(in.hostPorts) > 0 {
		plan.Chains = append(plan.Chains, planHostPorts(in.hostPorts)...)
	}
	if network.VXLAN.Mode != "" {
		planTunnelRules(plan, network, in.nodes)
	}
	if network.Masquerade || network.VXLAN.Mode != "" {
		planMasquerade(plan, network, in)
	}
	return plan
}

// planMasquerade also covers the packets to a machine that is behind a tunnel, since only those to its pods go through that.
func planMasquerade(plan *nft.Plan, network *state.PodNetwork, in podRules) {
	var direct, tunnelled []netip.Addr
	for name, node := range in.nodes {
		if _, ok := in.tunnels[name]; ok {
			tunnelled = append(tunnelled, node.Addrs...)
		} else {
			direct = append(direct, node.Addrs...)
		}
	}
	leaving := nft.Chain{Name: "leaving", Type: nft.Nat, Hook: nft.Postrouting, Priority: nft.PrioritySNAT + 1} // after the proxy's
	for _, pods := range network.Pods {
		f := nft.FamilyOf(pods.Addr())
		set, match := addrSet("nodes", f, direct), nft.NotInSet
		if !network.Masquerade {
			set, match = addrSet("tunnelled", f, tunnelled), nft.InSet
		}
		plan.Sets = append(plan.Sets, set)
		leaving.Rules = append(leaving.Rules, nft.Rule{ID: "masquerade" + f.Suffix, Exprs: slices.Concat(
			f.Match(), comparePrefix(f.SrcAddr, nft.Eq, pods), comparePrefix(f.DstAddr, nft.Ne, pods),
			[]nft.Expr{f.DstAddr(nft.R0), match(set.Name, nft.R0), nft.Masquerade},
		)})
	}
	plan.Chains = append(plan.Chains, leaving)
}

// addrSet has those of the addresses that are of the family.
func addrSet(name string, f *nft.IPFamily, addrs []netip.Addr) nft.Set {
	keys := map[string]bool{}
	for _, addr := range addrs {
		if nft.FamilyOf(addr) == f {
			keys[string(nft.Bytes(nil).Addr(addr))] = true
		}
	}
	set := nft.Set{Name: name + f.Suffix, Key: []nft.Type{f.AddrType}}
	for _, key := range slices.Sorted(maps.Keys(keys)) {
		set.Elements = append(set.Elements, nft.Element{Key: key})
	}
	return set
}

func comparePrefix(loadAddr func(nft.Reg) nft.Expr, op nft.CmpOp, prefix netip.Prefix) []nft.Expr {
	mask := net.CIDRMask(prefix.Bits(), prefix.Addr().BitLen())
	zeros := make([]byte, len(mask))
	return []nft.Expr{
		loadAddr(nft.R0), nft.MaskBits(nft.R0, nft.R0, string(mask), string(zeros)), nft.Compare(op, nft.R0, string(prefix.Addr().AsSlice())),
	}
}

func (p *podNamespaces) updatePodRules(in podRules) error {
	want := planPodRules(p.network, in)
	return p.rules.Do(context.Background(), func(ctx context.Context) error {
		if p.plan != nil && nft.Diff(p.plan, want).Empty() && !p.rules.NeedsSync() {
			return nil
		}
		if _, err := p.rules.Update(ctx, nil, func() *nft.Plan { return want }); err != nil {
			return fmt.Errorf("writing the rules of the pod network: %w", err)
		}
		p.plan = want
		return nil
	})
}

func (p *podNamespaces) repairPodRules(ctx context.Context) error {
	return p.rules.Do(ctx, func(ctx context.Context) (err error) {
		if p.plan != nil {
			_, err = p.rules.Repair(ctx, p.plan)
		}
		return err
	})
}
