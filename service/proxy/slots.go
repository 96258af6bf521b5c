package proxy

import (
	"cmp"
	"math"
	"net/netip"
	"slices"
)

// randomSlots assigns targets, sorted by address, to slots of which the kernel picks one at random. Slots keep their
// value in old where possible. See slotCounts for imbalance.
func randomSlots(old []netip.AddrPort, ts []target) (slots []netip.AddrPort, imbalance float64) {
	counts, imbalance := slotCounts(ts)
	return fillSlots(old, ts, counts), imbalance
}

// hashedSlots assigns targets to slots of which a hash of the client's address picks one. There are 256 to 16,384
// slots, so up to 160 targets of equal weight are within 1 % of their share. A change moves only the share of the
// targets that changed.
func hashedSlots(old []netip.AddrPort, ts []target) (slots []netip.AddrPort, imbalance float64) {
	n := hashedSlotCount(len(ts), len(old))
	counts, imbalance := largestRemainder(ts, totalWeight(ts), n)
	return fillSlots(resizeSlots(old, n), ts, counts), imbalance
}

// restoreSlots returns old, with the targets that have come back in the slots that they had. See displacedSlots.
func restoreSlots(old, displaced []netip.AddrPort, ts []target) []netip.AddrPort {
	if len(displaced) != len(old) {
		return old
	}

	restored := slices.Clone(old)
	for i, addr := range displaced {
		if _, isBack := findTarget(ts, addr); isBack {
			restored[i] = addr
		}
	}

	return restored
}

// displacedSlots returns, for each slot of old, the last endpoint that has lost the slot by leaving the targets and is
// not back. It returns nil if there is none. before is its previous result.
func displacedSlots(old, before []netip.AddrPort, ts []target) (displaced []netip.AddrPort) {
	for i, addr := range old {
		_, isTarget := findTarget(ts, addr)
		if isTarget && len(before) == len(old) && before[i].IsValid() {
			addr = before[i]
			_, isTarget = findTarget(ts, addr)
		}
		if isTarget {
			continue
		}

		if displaced == nil {
			displaced = make([]netip.AddrPort, len(old))
		}
		displaced[i] = addr
	}

	return displaced
}

func findTarget(ts []target, addr netip.AddrPort) (index int, isFound bool) {
	return slices.BinarySearchFunc(ts, addr, func(t target, a netip.AddrPort) int { return t.addr.Compare(a) })
}

// maxRandomSlots limits the slots of a frontend, and thereby the number of chains: there is one for each slot count in
// use. Only a frontend with more targets than this has more slots.
const maxRandomSlots = 4096

// toleratedImbalance is accepted if the weights cannot be met exactly with maxRandomSlots.
const toleratedImbalance = 0.01

// slotCounts returns the number of slots of each target, and the worst |share/ideal - 1|. That is 0 if the sum of the
// weights, divided by their greatest common divisor, is at most maxRandomSlots.
func slotCounts(ts []target) (counts []int, imbalance float64) {
	if len(ts) == 0 {
		return nil, 0
	}

	sum, g := 0, 0
	for _, t := range ts {
		sum += int(t.weight)
		g = gcd(g, int(t.weight))
	}

	most := max(maxRandomSlots, len(ts))
	if sum/g <= most {
		counts = make([]int, len(ts))
		for i, t := range ts {
			counts[i] = int(t.weight) / g
		}
		return counts, 0
	}

	imbalance = math.Inf(1)
	for n := 256; n <= most; n *= 2 {
		c, e := largestRemainder(ts, sum, n)
		if e < imbalance {
			counts, imbalance = c, e
		}
		if imbalance <= toleratedImbalance {
			return counts, imbalance
		}
	}

	if c, e := largestRemainder(ts, sum, most); e < imbalance {
		counts, imbalance = c, e
	}

	return counts, imbalance
}

func gcd(a, b int) int {
	for b != 0 {
		a, b = b, a%b
	}
	return a
}

// largestRemainder apportions n slots by weight, at least one to each target.
func largestRemainder(ts []target, sum, n int) (counts []int, imbalance float64) {
	if n < len(ts) {
		return nil, math.Inf(1)
	}

	counts = make([]int, len(ts))
	order := make([]int, len(ts))
	left := n
	for i, t := range ts {
		order[i] = i
		counts[i] = max(1, n*int(t.weight)/sum)
		left -= counts[i]
	}

	// over is by how much a target has more than its share, in units of 1/sum slots.
	over := func(i int) int { return counts[i]*sum - n*int(ts[i].weight) }
	slices.SortFunc(order, func(a, b int) int { return cmp.Or(cmp.Compare(over(a), over(b)), cmp.Compare(a, b)) })
	for i := 0; left > 0; i++ {
		counts[order[i%len(order)]]++
		left--
	}

	for i := len(order) - 1; left < 0; i = (i - 1 + len(order)) % len(order) { // light targets were rounded up to one
		if counts[order[i]] > 1 {
			counts[order[i]]--
			left++
		}
	}

	for i, t := range ts {
		ideal := float64(t.weight) / float64(sum)
		imbalance = max(imbalance, math.Abs(float64(counts[i])/float64(n)/ideal-1))
	}

	return counts, imbalance
}

// hashedSlotCount allows at least 100 slots for each target, up to 16,384 in total, so that none exceeds its share by
// more than 1 %. The count does not shrink, because that would move clients.
func hashedSlotCount(targets, had int) int {
	n := 256
	for n < 100*targets && n < 1<<14 || n < targets || n < had && n < 1<<14 {
		n *= 4
	}
	return n
}

func totalWeight(ts []target) (n int) {
	for _, t := range ts {
		n += int(t.weight)
	}
	return n
}

// resizeSlots scales old to n slots and preserves relative positions, because the kernel scales a hash to the list and
// does not take a remainder.
func resizeSlots(old []netip.AddrPort, n int) []netip.AddrPort {
	if len(old) == n || len(old) == 0 {
		return append(old, make([]netip.AddrPort, n-len(old))...)
	}
	out := make([]netip.AddrPort, n)
	for i := range out {
		out[i] = old[int64(i)*int64(len(old))/int64(n)]
	}
	return out
}

// fillSlots assigns the targets to slots, consuming counts. Slots keep their old value where possible: adding an
// endpoint of weight 1 writes one slot, and removing one moves the last slot into its place.
func fillSlots(old []netip.AddrPort, ts []target, counts []int) []netip.AddrPort {
	total := 0
	for _, n := range counts {
		total += n
	}

	out := make([]netip.AddrPort, total)
	for i := range min(len(old), total) {
		at, there := findTarget(ts, old[i])
		if there && counts[at] > 0 {
			counts[at]--
			out[i] = old[i]
		}
	}

	next := 0
	for i := range out {
		if out[i].IsValid() {
			continue
		}
		for counts[next] == 0 {
			next++
		}
		counts[next]--
		out[i] = ts[next].addr
	}

	return out
}
