package netpolicy

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"github.com/clusterparts/clusterparts/internal/nft"
	"github.com/clusterparts/clusterparts/netpolicy/internal/rules"
)

// ErrUnknownNode is returned by Apply and Follow if the first policies have Nodes, but Config.Node is neither one of
// these nodes nor the node of a pod. The table is left as it was. If the input has no Node at all, a misspelt node
// cannot be told from a node without pods. In that case the Enforcer logs a warning, and Stats.Guarded is 0.
var ErrUnknownNode = errors.New("netpolicy: unknown node")

// checkNodeKnown checks only the first policies: a node that is deleted later must not freeze the rules of its pods.
func (e *Enforcer) checkNodeKnown(policies *Policies) error {
	s := snapshotOf(policies)
	e.mu.Lock()
	first := e.policies == nil
	e.mu.Unlock()

	if !first || e.cfg.Node == "" || len(e.cfg.Pods) > 0 || s.nodes.Has(stringKey(e.cfg.Node)) {
		return nil
	}

	for _, p := range s.pods.All() {
		if p.pod.Node == e.cfg.Node {
			return nil
		}
	}

	if s.nodes.Len() > 0 {
		return fmt.Errorf("%w: %q is none of the %d nodes, and no pod runs on it",
			ErrUnknownNode, e.cfg.Node, s.nodes.Len())
	}
	if s.pods.Len() > 0 {
		e.owner.Log.Warn("netpolicy: no pod runs on this node, so none is guarded",
			"node", e.cfg.Node, "pods", s.pods.Len())
	}

	return nil
}

// coverage counts what a table guards.
type coverage struct {
	pods, selected int
	addrs          [len(nft.IPFamilies)]int
	unreadLabels   map[*podInfo]struct{}
}

// countAddress counts an address of a guarded pod in (by = 1) or out (by = -1). A pod counts with its first address.
func (c *coverage) countAddress(a netip.Addr, p *podInfo, by int) {
	c.addrs[nft.FamilyOf(a).Index] += by
	if a != p.claimed[0] {
		return
	}
	c.pods += by
	c.countUnreadLabels(p, by)
	if isSelected(p) {
		c.selected += by
	}
}

// recordCoverage publishes what the last commit guards, and checks the host again if a family or a problem of the
// links came or went. The caller holds the table's lock.
func (e *Enforcer) recordCoverage() {
	c := elementsOf(e).coverage
	families := [...]bool{c.addrs[0] > 0, c.addrs[1] > 0}
	e.logUnreadLabels(c.unreadLabels)

	var bypass linkReport
	if e.local != nil {
		bypass = e.local.links.report
	}

	e.mu.Lock()
	e.stats.UnreadLabels = len(c.unreadLabels)
	changed := families != e.families || !slices.Equal(bypass.problems, e.linkProblems) ||
		(bypass.pods > 0) != (e.stats.Unprotected > 0)
	e.families, e.linkProblems = families, bypass.problems
	e.stats.Guarded, e.stats.Selected, e.stats.Unprotected = c.pods-bypass.pods, c.selected-bypass.selected, bypass.pods
	e.mu.Unlock()

	if changed {
		e.owner.CheckHost()
	}
}

// hostNeeds returns what the host must have for the pods that are guarded, and for those that PodPrefixes announces.
func (e *Enforcer) hostNeeds() nft.HostNeeds {
	e.mu.Lock()
	applied, families, t := e.applied, e.families, rules.Target(e.target)
	linkProblems := e.linkProblems
	e.mu.Unlock()

	for _, p := range t.PodPrefixes {
		families[nft.FamilyOf(p.Addr()).Index] = true
	}

	needs := nft.HostNeeds{
		Kernel:       nft.KernelVersion{5, 7},
		Ranges:       true,
		IPv4:         families[0],
		IPv6:         families[1],
		Forwarding:   !t.InsidePods(),
		BridgeFilter: !t.InsidePods(),
		LinkProblems: linkProblems,
	}

	if applied != nil || len(t.PodPrefixes) > 0 {
		needs.HasPodIn = func(network netip.Prefix) bool {
			return slices.ContainsFunc(t.PodPrefixes, network.Overlaps) ||
				applied != nil && snapshotOf(applied).hasGuardedPodIn(network, &t)
		}
	}

	return needs
}

func (s *snapshot) hasGuardedPodIn(network netip.Prefix, t *rules.Target) bool {
	for a, x := range s.addrs.All() {
		if network.Contains(netip.Addr(a)) && x.pod != nil && t.Guards(&x.pod.pod) {
			return true
		}
	}
	return false
}
