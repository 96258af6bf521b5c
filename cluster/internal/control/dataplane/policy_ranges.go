package dataplane

import (
	"errors"
	"maps"
	"net/netip"
	"slices"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/netpolicy"
)

// A machine with too many addresses to list reports ranges for the rest. The tracker of policies knows only addresses
// of nodes, so the rules that deny whole nodes get those ranges as networks.

// machineRanges are the state.NodeAttributes.FurtherRanges of a node, with the labels that select it.
type machineRanges struct {
	labels clusterparts.Labels
	ranges []netip.Prefix
}

// noteRanges takes a row without a status for a node that is gone.
func (f *policyFeeder) noteRanges(i state.NodeInfo) {
	var now machineRanges
	if len(i.Status.FurtherRanges) > 0 {
		now = machineRanges{i.ForNetwork().Labels, i.Status.FurtherRanges}
	}

	if old := f.machines[i.Name]; slices.Equal(old.ranges, now.ranges) && maps.Equal(old.labels, now.labels) {
		return
	}

	delete(f.machines, i.Name)
	if now.ranges != nil {
		f.machines[i.Name] = now
	}
	f.machinesChanged = true
}

// extendDenialsToRanges feeds the policies for whole nodes again, once for all machines that have changed.
func (f *policyFeeder) extendDenialsToRanges() (err error) {
	if !f.machinesChanged {
		return nil
	}

	f.machinesChanged = false
	for _, p := range f.clusterPolicies {
		if p.HasWholeNodes() {
			err = errors.Join(err, f.feedClusterPolicy(p))
		}
	}

	return err
}

// denyRangesOfNodes returns p with the ranges of the nodes that each of its rules denies. It leaves p as it is.
func (f *policyFeeder) denyRangesOfNodes(p netpolicy.ClusterPolicy) netpolicy.ClusterPolicy {
	if len(f.machines) == 0 || !p.HasWholeNodes() {
		return p
	}

	p.Egress = slices.Clone(p.Egress)
	for i, rule := range p.Egress {
		if rule.Action == netpolicy.Deny {
			p.Egress[i].Peers = withNetworks(rule.Peers, f.listRangesOf(rule.Peers))
		}
	}

	return p
}

func (f *policyFeeder) listRangesOf(peers []netpolicy.ClusterPeer) (ranges []netip.Prefix) {
	for _, machine := range f.machines {
		selects := func(peer netpolicy.ClusterPeer) bool {
			return peer.Nodes != nil && peer.Nodes.Matches(machine.labels)
		}
		if slices.ContainsFunc(peers, selects) {
			ranges = append(ranges, machine.ranges...)
		}
	}
	return ranges
}

// withNetworks adds ranges to the peers of a rule that denies. It widens them until they fit into a valid rule.
func withNetworks(peers []netpolicy.ClusterPeer, ranges []netip.Prefix) []netpolicy.ClusterPeer {
	if len(ranges) == 0 {
		return peers
	}

	room := maxClusterItems - len(peers)
	if room <= 0 { // the rule fails closed
		v4, v6 := netip.PrefixFrom(netip.IPv4Unspecified(), 0), netip.PrefixFrom(netip.IPv6Unspecified(), 0)
		return []netpolicy.ClusterPeer{{Networks: []netip.Prefix{v4, v6}}}
	}

	peers = slices.Clone(peers)
	cover, _ := schema.Cover(ranges, room*maxClusterItems)
	for networks := range slices.Chunk(cover, maxClusterItems) {
		peers = append(peers, netpolicy.ClusterPeer{Networks: networks})
	}

	return peers
}
