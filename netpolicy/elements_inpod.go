package netpolicy

import (
	"net/netip"

	"github.com/clusterparts/clusterparts/internal/nft"
	"github.com/clusterparts/clusterparts/netpolicy/internal/rules"
)

// inPodIndex limits a table inside a pod to the peers that the pod's policies mention. A node may have a hundred such
// tables, and changes to unrelated pods must not touch them.
type inPodIndex struct {
	addrs    map[contentID]map[netip.Addr]bool // by identity
	mentions map[contentID]int                 // for each identity, the number of classes that mention it
}

func newInPodIndex(t rules.Target) *inPodIndex {
	if !t.InsidePods() {
		return nil
	}
	return &inPodIndex{map[contentID]map[netip.Addr]bool{}, map[contentID]int{}}
}

func identityElement(a netip.Addr, egress, ident contentID) (set string, e nft.Element) {
	return rules.SetIdentity + nft.FamilyOf(a).Suffix, nft.Element{
		Key:  encodeAddrKey(a),
		Data: encodeIDPair(egress, ident),
	}
}

// updateInPodPeer adds (by = 1) or removes (by = -1) an address.
func (t *elementIndex) updateInPodPeer(a netip.Addr, ident contentID, by int) {
	all := t.inPod.addrs[ident]
	switch {
	case by < 0:
		delete(all, a)
		if len(all) == 0 {
			delete(t.inPod.addrs, ident)
		}
	case all == nil:
		t.inPod.addrs[ident] = map[netip.Addr]bool{a: true}
	default:
		all[a] = true
	}

	if t.inPod.mentions[ident] > 0 {
		t.changes.addOrDelete(by)(identityElement(a, 0, ident))
	}
}

// countMention counts a class that starts (by = 1) or stops (by = -1) mentioning an identity.
func (t *elementIndex) countMention(ident contentID, by int) {
	was := t.inPod.mentions[ident]
	t.inPod.mentions[ident] = was + by
	if was+by == 0 {
		delete(t.inPod.mentions, ident)
	}
	if was == 0 || was+by == 0 {
		t.describeIdentity(ident)
		for a := range t.inPod.addrs[ident] {
			t.changes.addOrDelete(by)(identityElement(a, 0, ident))
		}
	}
}

// updateNodeAddresses updates the addresses of the pods' nodes, which always reach them. A node's own table does not
// need them, because it does not filter the output hook.
func (t *elementIndex) updateNodeAddresses(old *snapshot) {
	t.replaceNodeAddresses(old.nodeAddressesOf(t.target.Pods), t.state.nodeAddressesOf(t.target.Pods))
}

func (t *elementIndex) replaceNodeAddresses(was, is map[netip.Addr]bool) {
	for a := range was {
		if !is[a] {
			t.changes.deleteElement(rules.SetNode+nft.FamilyOf(a).Suffix, nft.Element{Key: encodeAddrKey(a)})
		}
	}

	for a := range is {
		if !was[a] {
			t.changes.addElement(rules.SetNode+nft.FamilyOf(a).Suffix, nft.Element{Key: encodeAddrKey(a)})
		}
	}
}

// nodeAddressesOf returns the addresses of the nodes that run these pods.
func (s *snapshot) nodeAddressesOf(pods []string) map[netip.Addr]bool {
	addrs := map[netip.Addr]bool{}
	for _, k := range pods {
		if p, ok := s.pods.Get(stringKey(k)); ok {
			n, _ := s.nodes.Get(stringKey(p.pod.Node))
			for _, a := range n.Addrs {
				addrs[a] = true
			}
		}
	}

	return addrs
}
