package netpolicy

import (
	"net/netip"
	"slices"

	"github.com/clusterparts/clusterparts/internal/nft"
	"github.com/clusterparts/clusterparts/netpolicy/internal/rules"
)

// AnnotationWholeNodes, set to "true" on a ClusterPolicy, makes its Deny rules for Nodes cover the nodes' whole
// machines: also the further addresses from [Tracker.SetMachine]. In the tier Admin, such a rule also makes a node's
// Enforcer deny the policy's pods each address that is local to its kernel and that the node does not list, whatever
// other rules say. So a new address of their own machine is never open. Default: as in Kubernetes, Nodes match only
// Node.Addrs.
//
// A version that does not know the key stores the policy, and enforces it with the default.
const AnnotationWholeNodes = "clusterparts.github.io/whole-nodes"

// HasWholeNodes reports whether p has [AnnotationWholeNodes]. Any value but "false" counts, so that a mistake fails
// closed.
func (p ClusterPolicy) HasWholeNodes() bool {
	text, has := p.Annotations[AnnotationWholeNodes]
	return has && text != "false"
}

// closesMachine reports whether the pods of c are denied the unlisted addresses of their own machine.
func (c *policyClass) closesMachine() (closes bool) {
	if c.direction != dirEgress || c.tier != adminTier {
		return false
	}

	c.forEachRule(func(r *compiledRule) bool {
		closes = slices.ContainsFunc(r.selections, func(q peerSelection) bool { return q.wholeNodes })
		return !closes
	})
	return closes
}

// setClosing records whether a class in use closes its pods' machine.
func (t *elementIndex) setClosing(class contentID, closes bool) {
	element := nft.Element{Key: encodeID(class)}
	switch {
	case closes == t.closing[class]:
	case closes:
		t.closing[class] = true
		t.changes.addElement(rules.SetClosing, element)
	default:
		delete(t.closing, class)
		t.changes.deleteElement(rules.SetClosing, element)
	}
}

// updateListedAddresses updates the local addresses that are left to the policies of closing classes. Without such a
// class the table has none.
func (t *elementIndex) updateListedAddresses(old *snapshot) {
	isNeeded := len(t.closing) > 0 && !t.target.InsidePods()
	if isNeeded == (t.listed != nil) && (!isNeeded || old.nodes == t.state.nodes) {
		return
	}

	was := t.listed
	t.listed = nil
	if isNeeded {
		t.listed = t.state.listedAddressesAt(&t.target)
	}

	t.replaceNodeAddresses(was, t.listed)
}

// listedAddressesAt returns the addresses of the target's machine that rules for nodes match. The result is not nil.
func (s *snapshot) listedAddressesAt(t *rules.Target) map[netip.Addr]bool {
	listed := map[netip.Addr]bool{}
	add := func(n nodeInfo) {
		for _, a := range n.allAddrs() {
			// The kernel has no identity for such an address, so no rule for nodes would match it.
			if !slices.ContainsFunc(t.PodPrefixes, func(p netip.Prefix) bool { return p.Contains(a) }) {
				listed[a] = true
			}
		}
	}

	if t.Node != "" {
		own, _ := s.nodes.Get(stringKey(t.Node))
		add(own)
		return listed
	}

	for _, n := range s.nodes.All() {
		add(n)
	}
	return listed
}
