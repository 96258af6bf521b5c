package dataplane

import (
	"errors"
	"maps"
	"net/netip"
	"slices"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/netpolicy"
)

// knownGateway is a node's gateway. The tracker of policies has it as a pod, whose addresses no machine has. The pod is
// on no node, so no kernel applies its own policies to it.
type knownGateway struct {
	pod       clusterparts.Pod
	nodeAddrs []netip.Addr // from which the other programs of its machine reach pods
}

func describeGateway(i state.NodeInfo) (g knownGateway, exists bool) {
	addrs := i.Status.GatewayAddrs()
	if len(addrs) == 0 {
		return g, false
	}

	g.pod = clusterparts.Pod{
		Namespace: i.Status.Gateway.Namespace,
		Name:      "gateway@" + i.Name, // no real pod has such a name
		Labels:    i.Status.Gateway.Labels,
		Addrs:     addrs,
		Ready:     true,
	}

	// Nobody verifies a worker's addresses. Behind a tunnel, a false one costs the worker none of its traffic, and
	// would take its gateway through any IP block.
	if !i.Status.Worker || i.Status.Tunnel == "" {
		g.nodeAddrs = slices.Clone(i.Status.Addrs)
	}

	for _, prefix := range i.Status.Prefixes {
		g.nodeAddrs = append(g.nodeAddrs, prefix.Addr().Next()) // its source in a tunnel
	}

	return g, true
}

func (g knownGateway) equal(other knownGateway) bool {
	return g.pod.Namespace == other.pod.Namespace && maps.Equal(g.pod.Labels, other.pod.Labels) &&
		slices.Equal(g.pod.Addrs, other.pod.Addrs) && slices.Equal(g.nodeAddrs, other.nodeAddrs)
}

// feedGateway takes a row without a status for a node that is gone.
func (f *policyFeeder) feedGateway(i state.NodeInfo) (err error) {
	old, existed := f.gateways[i.Name]
	now, exists := describeGateway(i)
	if old.equal(now) {
		return nil
	}

	delete(f.gateways, i.Name)
	if exists {
		f.gateways[i.Name] = now
		err = errors.Join(f.countPods(now.pod.Namespace, +1), f.Policy.SetPod(now.pod))
	}

	if existed && old.pod.Key() != now.pod.Key() {
		err = errors.Join(err, f.Policy.DeletePod(old.pod.Key()))
	}
	if existed {
		err = errors.Join(err, f.countPods(old.pod.Namespace, -1))
	}

	f.gatewaysChanged = true
	return err
}

// extendBlocksToGateways feeds the policies with IP blocks again, once for all gateways that have changed.
func (f *policyFeeder) extendBlocksToGateways() (err error) {
	if !f.gatewaysChanged {
		return nil
	}

	f.gatewaysChanged = false
	for _, p := range f.policies {
		if hasIngressBlocks(p) {
			err = errors.Join(err, f.feedPolicy(p))
		}
	}

	return err
}

func hasIngressBlocks(p netpolicy.NetworkPolicy) bool {
	return slices.ContainsFunc(p.Ingress, func(rule netpolicy.Rule) bool {
		return slices.ContainsFunc(rule.Peers, func(peer netpolicy.Peer) bool { return peer.Block != nil })
	})
}

// admitGatewaysOfNodes returns p with a gateway admitted by each rule that admits an address of its node, so that such
// a rule has one meaning whichever way leads to the pod. It leaves p as it is.
func (f *policyFeeder) admitGatewaysOfNodes(p netpolicy.NetworkPolicy) netpolicy.NetworkPolicy {
	if len(f.gateways) == 0 || !hasIngressBlocks(p) {
		return p
	}

	nodes := slices.Sorted(maps.Keys(f.gateways))
	p.Ingress = slices.Clone(p.Ingress)
	for i, rule := range p.Ingress {
		isAdmitted := func(addr netip.Addr) bool {
			return slices.ContainsFunc(rule.Peers, func(peer netpolicy.Peer) bool { return blockHas(peer.Block, addr) })
		}

		var added []netpolicy.Peer
		for _, node := range nodes {
			g := f.gateways[node]
			for _, addr := range g.pod.Addrs {
				admitsNode := slices.ContainsFunc(g.nodeAddrs, func(a netip.Addr) bool {
					return a.Is4() == addr.Is4() && isAdmitted(a)
				})
				if admitsNode && !isAdmitted(addr) {
					block := &netpolicy.Block{CIDR: netip.PrefixFrom(addr, addr.BitLen())}
					added = append(added, netpolicy.Peer{Block: block})
				}
			}
		}

		p.Ingress[i].Peers = slices.Concat(rule.Peers, added)
	}

	return p
}

func blockHas(b *netpolicy.Block, addr netip.Addr) bool {
	contains := func(p netip.Prefix) bool { return p.Contains(addr) }
	return b != nil && contains(b.CIDR) && !slices.ContainsFunc(b.Except, contains)
}
