package netpolicy

import (
	"encoding/binary"
	"iter"
	"math/bits"
)

// bitset is a set of small numbers. Sets that are used together have the same length.
type bitset []uint64

// newBitset returns an empty set for numbers below n.
func newBitset(n int) bitset { return make(bitset, (n+63)/64) }

// Set puts i into the set.
func (b bitset) Set(i int) { b[i/64] |= 1 << (i % 64) }

// Clear removes i from the set.
func (b bitset) Clear(i int) { b[i/64] &^= 1 << (i % 64) }

// Has reports whether i is in the set.
func (b bitset) Has(i int) bool { return b[i/64]>>(i%64)&1 != 0 }

// Empty reports whether the set has no members.
func (b bitset) Empty() bool {
	for _, w := range b {
		if w != 0 {
			return false
		}
	}
	return true
}

// AddAll adds the members of c to b.
func (b bitset) AddAll(c bitset) {
	for i, w := range c {
		b[i] |= w
	}
}

// Complement returns the numbers below n that are not in the set.
func (b bitset) Complement(n int) bitset {
	rest := make(bitset, len(b))
	for i, w := range b {
		rest[i] = ^w
	}
	if n%64 != 0 {
		rest[len(rest)-1] &= 1<<(n%64) - 1
	}
	return rest
}

// Intersection returns the common members, or nil if there are none.
func (b bitset) Intersection(c bitset) (both bitset) {
	for i, w := range b {
		w &= c[i]
		if w != 0 {
			if both == nil {
				both = make(bitset, len(b))
			}
			both[i] = w
		}
	}

	return both
}

// RemoveAll removes the members of c from b.
func (b bitset) RemoveAll(c bitset) {
	for i, w := range c {
		b[i] &^= w
	}
}

// All yields the members in ascending order.
func (b bitset) All() iter.Seq[int] {
	return func(yield func(int) bool) {
		for i, w := range b {
			for ; w != 0; w &= w - 1 {
				if !yield(i*64 + bits.TrailingZeros64(w)) {
					return
				}
			}
		}
	}
}

// HasOnly reports whether i is the only member.
func (b bitset) HasOnly(i int) bool {
	for k, w := range b {
		if k == i/64 && w != 1<<(i%64) || k != i/64 && w != 0 {
			return false
		}
	}
	return true
}

// mapKey encodes the set together with a port set.
func (b bitset) mapKey(on portSetID) string {
	k := binary.LittleEndian.AppendUint32(make([]byte, 0, 4+8*len(b)), uint32(on))
	for _, w := range b {
		k = binary.LittleEndian.AppendUint64(k, w)
	}
	return string(k)
}
