package podnet

import (
	"context"
	"encoding/binary"
	"fmt"
	"net/netip"
	"slices"

	"github.com/clusterparts/clusterparts/cluster/internal/base/ipam"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/internal/nft"
)

const (
	podRulesTable   = "clusterparts-pods"
	prioritySources = nft.PriorityRaw
)

// podRules is what the table depends on, beside the settings.
type podRules struct {
	direct     addrSet // of the machines that get packets under a pod's own address
	tunnelled  addrSet // of those whose pods are behind a tunnel
	tunnelEnds addrSet // that may send into VXLAN
	carried    bool
	hostPorts  []hostPort
	guarded    guardedFamilies
	bridges    []bridge
	gateway    []netip.Addr // of the node's own
}

// planPodRules returns the table of the pod network itself. With Masquerade, packets from pods to anything but pods and
// servers leave under the machine's address, and so do those to a server's node ports.
func planPodRules(network *state.PodNetwork, in *podRules) *nft.Plan {
	plan := &nft.Plan{Table: podRulesTable, Chains: []nft.Chain{planSilenceWithoutRoute(network.Pods)}}
	if in.guarded != (guardedFamilies{}) {
		plan.Chains = append(plan.Chains, planForwardingGuard(network.Pods, in.guarded, in.bridges))
	}

	if len(in.hostPorts) > 0 {
		plan.Chains = append(plan.Chains, planHostPorts(in.hostPorts)...)
	}
	if len(in.gateway) > 0 {
		plan.Chains = append(plan.Chains, planGatewaySource(network.Pods, in.gateway))
	}
	if network.VXLAN.Mode != "" {
		planTunnelRules(plan, network, &in.tunnelEnds)
	}

	if in.carried {
		planCarrierRules(plan, network)
	}

	if network.Masquerade || network.VXLAN.Mode != "" || in.carried {
		planMasquerade(plan, network, in)
	}

	return plan
}

// planSilenceWithoutRoute drops the machine's own answer "no route" to a packet for a pod. The machine has no routes
// for a moment whenever its interface is configured anew. That answer would fail a new connection, while after silence
// the client sends its packet again.
func planSilenceWithoutRoute(podRanges []netip.Prefix) nft.Chain {
	noRoute := [...]struct {
		proto       uint8
		typeAndCode string
		quotedDst   uint32 // the offset of the destination of the packet that is answered
	}{{nft.ProtoICMP, "\x03\x00", 8 + 16}, {nft.ProtoICMPv6, "\x01\x00", 8 + 24}}

	chain := nft.Chain{Name: "unrouted", Type: nft.Filter, Hook: nft.Output, Priority: prioritySources}
	for _, pods := range podRanges {
		family := nft.FamilyOf(pods.Addr())
		icmp := noRoute[family.Index]
		loadDst := func(to nft.Reg) nft.Expr {
			return nft.LoadPayload(nft.TransportHeader, icmp.quotedDst, uint32(pods.Addr().BitLen()/8), to)
		}

		isNoRoute := append(nft.MatchProto(icmp.proto),
			nft.LoadPayload(nft.TransportHeader, 0, 2, nft.R0), nft.Compare(nft.Eq, nft.R0, icmp.typeAndCode))
		match := nft.Concat(isNoRoute, comparePrefix(loadDst, nft.Eq, pods))
		chain.Rules = append(chain.Rules, nft.Rule{ID: "pod" + family.Suffix, Exprs: append(match, nft.Drop)})
	}

	return chain
}

// planMasquerade also covers the packets to a machine that is behind a tunnel, since only those to its pods go through
// that.
func planMasquerade(plan *nft.Plan, network *state.PodNetwork, in *podRules) {
	// After the proxy's.
	leaving := nft.Chain{Name: "leaving", Type: nft.Nat, Hook: nft.Postrouting, Priority: nft.PrioritySNAT + 1}
	for _, pods := range network.Pods {
		f := nft.FamilyOf(pods.Addr())
		direct := in.direct.inFamily("nodes", f)

		plan.Sets = append(plan.Sets, direct)
		match := []nft.Expr{f.DstAddr(nft.R0), nft.NotInSet(direct.Name, nft.R0)}
		if !network.Masquerade {
			tunnelled := in.tunnelled.inFamily("tunnelled", f)
			plan.Sets = append(plan.Sets, tunnelled)
			match = append(match, f.DstAddr(nft.R0), nft.InSet(tunnelled.Name, nft.R0))
		}

		// A server that answers in place of this node's resolver must know which pod asks.
		match = append(match, comparePrefix(f.DstAddr, nft.Ne, hostPrefix(ResolverAddr(pods.Addr())))...)

		leaving.Rules = append(leaving.Rules, nft.Rule{ID: "masquerade" + f.Suffix, Exprs: slices.Concat(
			f.Match(), comparePrefix(f.SrcAddr, nft.Eq, pods), comparePrefix(f.DstAddr, nft.Ne, pods), match,
			[]nft.Expr{nft.Masquerade},
		)})

		if network.Masquerade {
			leaving.Rules = append(leaving.Rules, planNodePortMasquerade(pods, direct.Name)...)
		}
	}

	plan.Chains = append(plan.Chains, leaving)
}

// planNodePortMasquerade makes a pod an outside client at the node ports of the machines in a set, as it is at those of
// all others. Under its own address, a service's external policy would not apply to the pod.
func planNodePortMasquerade(pods netip.Prefix, machines string) (rules []nft.Rule) {
	f := nft.FamilyOf(pods.Addr())
	fromPod := slices.Concat(f.Match(), comparePrefix(f.SrcAddr, nft.Eq, pods))
	toMachine := []nft.Expr{f.DstAddr(nft.R0), nft.InSet(machines, nft.R0)}
	toNodePort := []nft.Expr{
		nft.DstPort(nft.R0),
		nft.Compare(nft.Ge, nft.R0, string(binary.BigEndian.AppendUint16(nil, ipam.NodePorts[0]))),
		nft.Compare(nft.Le, nft.R0, string(binary.BigEndian.AppendUint16(nil, ipam.NodePorts[1]))),
	}

	for _, proto := range []uint8{nft.ProtoTCP, nft.ProtoUDP, nft.ProtoSCTP} {
		match := slices.Concat(fromPod, toMachine, nft.MatchProto(proto), toNodePort)
		id := fmt.Sprintf("node-ports%s-%d", f.Suffix, proto)
		rules = append(rules, nft.Rule{ID: id, Exprs: append(match, nft.Masquerade)})
	}

	return rules
}

var comparePrefix = nft.ComparePrefix

// planSourceCheck lets a pod send only from its own address.
func planSourceCheck() nft.Chain {
	return nft.Chain{
		Name: "sources", Type: nft.Filter, Hook: nft.Prerouting, Priority: prioritySources,
		Rules: []nft.Rule{{ID: "forged", Exprs: []nft.Expr{
			nft.LoadMeta(nft.IIfName, nft.R0), nft.Compare(nft.Eq, nft.R0, podLinkPrefix),
			nft.ReversePath(nft.R0), nft.Compare(nft.Eq, nft.R0, nft.U32(0)), nft.Count, nft.Drop,
		}}},
	}
}

func (p *podNamespaces) updatePodRules(in *podRules) error {
	want := planPodRules(p.network, in)
	if p.checksSources {
		want.Chains = append(want.Chains, planSourceCheck())
	}

	return p.rules.Do(context.Background(), func(ctx context.Context) error {
		var delta *nft.Delta
		if p.plan != nil {
			delta = nft.Diff(p.plan, want)
			if delta.Empty() && !p.rules.NeedsSync() {
				return nil
			}
		}

		if _, err := p.rules.Update(ctx, delta, func() *nft.Plan { return want }); err != nil {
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
