package membership

import "math"

// dedupWindowSize is how many later messages of its sender may overtake a message before it counts as a duplicate.
const dedupWindowSize = 1024

// dedupWindows detects duplicates by sender and sequence number. Gossip delivers each message many times, in any order.
type dedupWindows map[string]*dedupWindow

// dedupWindow is a sliding bitmap of the sequence numbers below next, which is the highest one seen plus one.
type dedupWindow struct {
	next uint64
	bits [dedupWindowSize / 64]uint64
}

func (w *dedupWindow) locateBit(n uint64) (word *uint64, mask uint64) {
	return &w.bits[n/64%(dedupWindowSize/64)], 1 << (n % 64)
}

// markIfNew records a message, and reports whether it is new. Numbers below the window count as duplicates. So do
// numbers that no sender reaches by counting, which could overflow next.
func (s dedupWindows) markIfNew(sender string, n uint64) bool {
	if n > math.MaxInt64 {
		return false
	}

	w := s[sender]
	if w == nil {
		w = &dedupWindow{}
		s[sender] = w
	}

	if n+dedupWindowSize < w.next {
		return false
	}

	for ; w.next <= n; w.next++ {
		if n-w.next >= dedupWindowSize { // far ahead: the whole window is obsolete
			w.next = n - dedupWindowSize + 1
			w.bits = [dedupWindowSize / 64]uint64{}
		}
		word, mask := w.locateBit(w.next)
		*word &^= mask
	}

	word, mask := w.locateBit(n)
	if *word&mask != 0 {
		return false
	}

	*word |= mask
	return true
}
