package netpolicy

import (
	"encoding/binary"
	"slices"

	"github.com/clusterparts/clusterparts/internal/nft"
	"github.com/clusterparts/clusterparts/netpolicy/internal/rules"
)

// The table says which groups each identity has, although no rule reads that. From it the next process learns what the
// pods were that have gone while none ran.

// describeIdentity brings the elements of an identity in rules.SetGroups up to date.
func (t *elementIndex) describeIdentity(n contentID) {
	var now *identity
	if x, ok := t.state.idents.Get(n); ok && !x.v.isImpliedByID() && (t.inPod == nil || t.inPod.mentions[n] > 0) {
		now = x.v
	}

	old := t.described[n]
	if old == now {
		return
	}

	if old != nil {
		for _, e := range old.groupElements() {
			t.changes.deleteElement(rules.SetGroups, e)
		}
		delete(t.described, n)
	}

	if now != nil {
		for _, e := range now.groupElements() {
			t.changes.addElement(rules.SetGroups, e)
		}
		t.described[n] = now
	}
}

// isImpliedByID reports whether x needs no element, because decodeGroups finds its only group by trying all.
func (x *identity) isImpliedByID() bool {
	return len(x.ports) == 0 && len(x.groups) <= 1 && x.id == contentID(x.contentHash())
}

// groupID lets a named port stand among the groups of an identity.
func (p namedPort) groupID() contentID {
	h := idHasher{}
	h.writePorts([]namedPort{p})
	return contentID(h.sumID())
}

// groupsAndPorts returns a new list.
func (x *identity) groupsAndPorts() []contentID {
	ids := slices.Clone(x.groups)
	for _, p := range x.ports {
		ids = append(ids, p.groupID())
	}
	return ids
}

func (x *identity) groupElements() (elements []nft.Element) {
	for ids := range slices.Chunk(x.groupsAndPorts(), rules.GroupsPerElement) {
		var data [4 * rules.GroupsPerElement]byte
		for i, n := range ids {
			binary.BigEndian.PutUint32(data[4*i:], uint32(n))
		}

		key := encodeID(x.id) + nft.U32(uint32(len(elements)))
		elements = append(elements, nft.Element{Key: key, Data: string(data[:])})
	}
	return elements
}

// decodeGroups returns the groups and ports by encoded identity. Identities without an element are found if s still has
// their group.
func decodeGroups(elements []nft.Element, s *snapshot) map[string][]contentID {
	groups := map[string][]contentID{}
	for _, e := range elements {
		ident := e.Key[:min(4, len(e.Key))]
		for word := range slices.Chunk([]byte(e.Data), 4) { // the data is padded to whole words
			if n := binary.BigEndian.Uint32(word); n != 0 {
				groups[ident] = append(groups[ident], contentID(n))
			}
		}
	}

	for n := range s.groups.All() {
		x := identity{groups: []contentID{n}}
		if ident := encodeID(contentID(x.contentHash())); groups[ident] == nil {
			groups[ident] = x.groups
		}
	}

	return groups
}
