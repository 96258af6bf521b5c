package service

import "math/bits"

// bitmap is a hierarchical bit set that finds the next clear bit in a few steps. Each level has one bit for each word
// of the level below, which is set if that word is full.
type bitmap struct {
	size   uint64
	used   uint64
	levels [][]uint64
}

func newBitmap(size uint64) *bitmap {
	b := &bitmap{size: size}
	for n := size; ; {
		words := (n + 63) / 64
		l := make([]uint64, words)
		if tail := n % 64; tail != 0 { // bits beyond the end count as used
			l[words-1] = ^uint64(0) << tail
		}

		b.levels = append(b.levels, l)
		if words <= 1 {
			return b
		}

		n = words
	}
}

func (b *bitmap) isUsed(i uint64) bool { return b.levels[0][i/64]&(1<<(i%64)) != 0 }

func (b *bitmap) markUsed(i uint64) {
	if b.isUsed(i) {
		return
	}

	b.used++
	for _, l := range b.levels {
		l[i/64] |= 1 << (i % 64)
		if l[i/64] != ^uint64(0) {
			return
		}
		i /= 64
	}
}

func (b *bitmap) markFree(i uint64) {
	if !b.isUsed(i) {
		return
	}

	b.used--
	for _, l := range b.levels {
		full := l[i/64] == ^uint64(0)
		l[i/64] &^= 1 << (i % 64)
		if !full {
			return
		}
		i /= 64
	}
}

// nextFree is the first number in [from, to) that is not in the set.
func (b *bitmap) nextFree(from, to uint64) (uint64, bool) {
	to = min(to, b.size)
	if from >= to {
		return 0, false
	}

	// Climb until a word has a clear bit at or after the position, then descend to the number itself.
	level, i := 0, from
	for {
		l := b.levels[level]
		if i/64 < uint64(len(l)) {
			if free := ^l[i/64] >> (i % 64); free != 0 {
				i += uint64(bits.TrailingZeros64(free))
				break
			}
		}

		level++
		if level == len(b.levels) {
			return 0, false
		}

		i = i/64 + 1
	}

	for level > 0 {
		level--
		i = i*64 + uint64(bits.TrailingZeros64(^b.levels[level][i]))
	}

	return i, i < to
}
