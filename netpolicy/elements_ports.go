package netpolicy

import (
	"github.com/clusterparts/clusterparts/internal/nft"
	"github.com/clusterparts/clusterparts/netpolicy/internal/rules"
)

// maxExpandedRange is the longest range that is stored as single ports, which the kernel looks up faster.
const maxExpandedRange = 4

// portElements returns the kernel's elements for port set n. Those for single ports have no End.
func portElements(n contentID, all []portInterval) (list []nft.Element) {
	key := func(port uint32) string {
		return string(nft.Bytes(nil).Mark(uint32(n)).Proto(uint8(port >> 16)).Port(uint16(port)))
	}

	add := func(lo, hi uint32) { // within one protocol, or spanning whole protocols
		if hi-lo >= maxExpandedRange {
			list = append(list, nft.Element{Key: key(lo), End: key(hi)})
			return
		}
		for ; lo <= hi; lo++ {
			list = append(list, nft.Element{Key: key(lo)})
		}
	}

	for _, s := range all {
		if first := s.lo | 0xffff; s.lo&0xffff != 0 && first < s.hi { // the rest of its first protocol
			add(s.lo, first)
			s.lo = first + 1
		}
		if last := s.hi &^ 0xffff; s.hi&0xffff != 0xffff && last > s.lo { // the beginning of its last one
			add(s.lo, last-1)
			s.lo = last
		}
		add(s.lo, s.hi)
	}

	return list
}

// setOfPortElement returns the name of the kernel set that an element of a sharedPortSet belongs to.
func setOfPortElement(e nft.Element) string {
	switch {
	case len(e.Key) == len(e.Data): // a bucket and its rate
		return rules.SetRates
	case e.Data != "":
		return rules.SetBuckets
	case e.End == "":
		return rules.SetPorts
	}
	return rules.SetRanges
}

// sharedPortSet is a reference-counted group of kernel elements: a port set, a limit list or a token bucket.
type sharedPortSet struct {
	text     string
	data     string // the encoded map value that allows these ports and passes none
	refs     int
	elements []nft.Element
	uses     []contentID // other sets that it holds references to
}

// internNonEmptyPorts is internPorts, but returns 0 for the empty set.
func (t *elementIndex) internNonEmptyPorts(all []portInterval) contentID {
	if len(all) == 0 {
		return 0
	}
	return t.internPorts(all)
}

// internPorts returns the ID of a port set, which it creates if necessary.
func (t *elementIndex) internPorts(all []portInterval) contentID {
	var h idHasher
	for _, s := range all {
		h.writeUint32(s.lo)
		h.writeUint32(s.hi)
	}

	n := contentID(0)
	switch {
	case len(all) == 0:
		n = rules.NoPort
	case all[0] == wholePortSpace[0]:
		n = rules.EveryPort
	}

	return t.internElements(string(h.b), n, func(n contentID) []nft.Element { return portElements(n, all) })
}

// internElements returns the ID of the sharedPortSet with this canonical text, which it creates if necessary. A new set
// gets the ID n, or a hash if n is 0.
func (t *elementIndex) internElements(
	text string, n contentID, elements func(contentID) []nft.Element, uses ...contentID,
) contentID {
	if n, ok := t.portIDs[text]; ok {
		return n
	}

	if n == 0 {
		h := idHasher{b: []byte(text)}
		for n = contentID(h.sumID()); t.ports[n] != nil; n = max(n+1, 3) {
		}
	}

	s := &sharedPortSet{text: text, data: encodeIDPair(0, n), elements: elements(n), uses: uses}
	for _, e := range s.elements {
		t.changes.addElement(setOfPortElement(e), e)
	}

	for _, u := range uses {
		t.countPortSetRef(u, 1)
	}

	t.portIDs[text], t.ports[n], t.idle[n] = n, s, true
	return n
}

// countPortSetRef adjusts a reference count. Unreferenced sets are left to sweepPortSets.
func (t *elementIndex) countPortSetRef(n contentID, by int) {
	t.ports[n].refs += by
	if t.ports[n].refs == 0 {
		t.idle[n] = true
	}
}

// sweepPortSets deletes the unreferenced port sets.
func (t *elementIndex) sweepPortSets() {
	for len(t.idle) > 0 {
		for n := range t.idle {
			delete(t.idle, n)
			s := t.ports[n]
			if s.refs > 0 {
				continue
			}

			for _, e := range s.elements {
				t.changes.deleteElement(setOfPortElement(e), e)
			}

			for _, u := range s.uses {
				t.countPortSetRef(u, -1)
			}

			delete(t.ports, n)
			delete(t.portIDs, s.text)
		}
	}
}
