package netpolicy

import (
	"cmp"
	"encoding/binary"
	"slices"
	"strconv"

	"github.com/clusterparts/clusterparts"
)

// portInterval is an inclusive range of the numbers protocol<<16 | port.
type portInterval struct{ lo, hi uint32 }

const lastPort = 1<<24 - 1

// wholePortSpace is every port of every protocol.
var wholePortSpace = []portInterval{{0, lastPort}}

// mergeIntervals sorts intervals and merges those that overlap or touch, in place.
func mergeIntervals(all []portInterval) []portInterval {
	slices.SortFunc(all, func(a, b portInterval) int { return cmp.Compare(a.lo, b.lo) })
	out := all[:0]
	for _, s := range all {
		if n := len(out); n > 0 && s.lo <= out[n-1].hi+1 {
			out[n-1].hi = max(out[n-1].hi, s.hi)
		} else {
			out = append(out, s)
		}
	}

	return out
}

// subtractIntervals returns a minus b. Both must be merged.
func subtractIntervals(a, b []portInterval) (out []portInterval) {
	for _, s := range a {
		for len(b) > 0 && b[0].hi < s.lo {
			b = b[1:]
		}

		for _, t := range b {
			if t.lo > s.hi {
				break
			}
			if t.lo > s.lo {
				out = append(out, portInterval{s.lo, t.lo - 1})
			}
			s.lo = t.hi + 1
		}

		if s.lo <= s.hi {
			out = append(out, s)
		}
	}

	return out
}

// portSetID identifies a set of ports in a portSetCache.
type portSetID int32

// The predefined sets.
const (
	noPorts  portSetID = 0
	allPorts portSetID = 1
)

// portSetCache interns port sets and memoizes operations on them. It leaves out port 0, to which nothing connects, so
// that 1 to 65535 equals a whole protocol.
type portSetCache struct {
	list    [][]portInterval
	ids     map[string]portSetID
	results map[[3]portSetID]portSetID // by operation and operands
}

// newPortSetCache returns a cache with noPorts and allPorts.
func newPortSetCache() *portSetCache {
	t := &portSetCache{ids: map[string]portSetID{}, results: map[[3]portSetID]portSetID{}}
	t.Intern(nil)
	t.Intern(wholePortSpace)
	return t
}

var portZero = []portInterval{{6 << 16, 6 << 16}, {17 << 16, 17 << 16}, {132 << 16, 132 << 16}}

// Intern returns the ID for merged intervals.
func (t *portSetCache) Intern(all []portInterval) portSetID {
	all = subtractIntervals(all, portZero)
	var text []byte
	for _, s := range all {
		text = binary.BigEndian.AppendUint32(binary.BigEndian.AppendUint32(text, s.lo), s.hi)
	}

	n, ok := t.ids[string(text)]
	if !ok {
		n = portSetID(len(t.list))
		t.list = append(t.list, all)
		t.ids[string(text)] = n
	}

	return n
}

func (t *portSetCache) memoizeOperation(op, a, b portSetID, work func(a, b []portInterval) []portInterval) portSetID {
	k := [...]portSetID{op, a, b}
	n, ok := t.results[k]
	if !ok {
		n = t.Intern(work(t.list[a], t.list[b]))
		t.results[k] = n
	}
	return n
}

// Difference returns the ports in a but not in b.
func (t *portSetCache) Difference(a, b portSetID) portSetID {
	switch {
	case a == b || a == noPorts || b == allPorts:
		return noPorts
	case b == noPorts:
		return a
	}
	return t.memoizeOperation(0, a, b, subtractIntervals)
}

// Intersection returns the ports in both a and b.
func (t *portSetCache) Intersection(a, b portSetID) portSetID {
	if b == allPorts {
		return a
	}
	return t.Difference(a, t.Difference(a, b))
}

// Union returns the ports in a or b.
func (t *portSetCache) Union(a, b portSetID) portSetID {
	switch {
	case a == b || b == noPorts || a == allPorts:
		return a
	case a == noPorts || b == allPorts:
		return b
	}
	return t.memoizeOperation(1, a, b, func(a, b []portInterval) []portInterval {
		return mergeIntervals(append(a[:len(a):len(a)], b...))
	})
}

// Intervals returns the merged intervals of a set.
func (t *portSetCache) Intervals(n portSetID) []portInterval { return t.list[n] }

// protocolNumbers lists the protocols that rules can name.
var protocolNumbers = map[clusterparts.Protocol]uint8{clusterparts.TCP: 6, clusterparts.UDP: 17, clusterparts.SCTP: 132}

// portIntervals returns the ports that r matches at a destination with these named ports.
func (r *compiledRule) portIntervals(named []namedPort) []portInterval {
	if r.anyPort {
		return wholePortSpace
	}

	var all []portInterval
	add := func(proto clusterparts.Protocol, lo, hi uint16) {
		n := uint32(protocolNumbers[proto]) << 16
		all = append(all, portInterval{lo: n | uint32(lo), hi: n | uint32(hi)})
	}

	for _, q := range r.ports {
		add(q.proto, q.lo, q.hi)
	}

	for _, n := range r.portNames {
		for _, q := range named {
			if n.refersTo(q) {
				add(q.proto, q.port, q.port)
			}
		}
	}

	return mergeIntervals(all)
}

// protocolOfNumber names an IP protocol. Unknown ones have the form "IP 47".
func protocolOfNumber(n uint8) clusterparts.Protocol {
	for p, m := range protocolNumbers {
		if m == n {
			return p
		}
	}

	switch n {
	case 1:
		return "ICMP"
	case 58:
		return "ICMPv6"
	}

	return clusterparts.Protocol("IP " + strconv.Itoa(int(n)))
}
