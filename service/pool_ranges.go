package service

import (
	"encoding/binary"
	"fmt"
	"math"
	"math/bits"
	"math/rand/v2"
	"net/netip"
)

// maxBitmapSize is the size of the largest range that has a bitmap, which takes 2 MiB. Larger ranges rely on Pool.addrs
// alone, because a random address is almost always free.
const maxBitmapSize = 1 << 24

// addrRange is one prefix or AddrRange of a pool. It allocates units: addresses, or prefixes of one length, identified
// by their first address.
type addrRange struct {
	AddrRange
	prefix   netip.Prefix // zero for an AddrRange
	unitBits int          // host bits of a unit: 0 for addresses
	size     uint64       // number of units, at most math.MaxUint64
	retired  bool         // only explicit requests are served
	static   uint64
	used     *bitmap // by index of the unit; nil for a large range
}

// prepare derives the size, the static band and the bitmap from the other fields.
func (r *addrRange) prepare(reserve func(uint64) uint64) {
	r.size = math.MaxUint64
	if last := toU128(r.Last).minus(toU128(r.First)).shiftRight(r.unitBits); last.hi == 0 && last.lo < r.size {
		r.size = last.lo + 1
	}

	first, end := r.usableIndexes()
	r.static = min(reserve(r.size), end-min(first, end))
	if r.size <= maxBitmapSize {
		r.used = newBitmap(r.size)
	}
}

func (r *addrRange) String() string {
	if r.prefix.IsValid() {
		return r.prefix.String()
	}
	return r.AddrRange.String()
}

// allUsable reports whether every unit can be allocated. That holds for an AddrRange, for prefixes, and for networks of
// one or two addresses (RFC 3021, RFC 6164).
func (r *addrRange) allUsable() bool { return !r.prefix.IsValid() || r.unitBits > 0 || r.size <= 2 }

// usableIndexes returns the interval of units to allocate from. It excludes the network address and IPv4's broadcast
// address, and covers at most the first 2^64 units.
func (r *addrRange) usableIndexes() (first, end uint64) {
	switch {
	case r.allUsable():
		return 0, r.size
	case r.First.Is4():
		return 1, r.size - 1
	}
	return 1, r.size
}

func (r *addrRange) checkUsable(a netip.Addr) error {
	switch {
	case r.allUsable():
		return nil
	case a == r.First:
		return fmt.Errorf("service: %s is the first address of %s: %w", a, r.prefix, ErrOutside)
	case a.Is4() && a == r.Last:
		return fmt.Errorf("service: %s is the broadcast address of %s: %w", a, r.prefix, ErrOutside)
	}
	return nil
}

// indexOf returns the index of the unit that starts at a. addrAt is its inverse.
func (r *addrRange) indexOf(a netip.Addr) uint64 {
	return toU128(a).minus(toU128(r.First)).shiftRight(r.unitBits).lo
}

func (r *addrRange) addrAt(number uint64) netip.Addr {
	return toU128(r.First).plus(u128{lo: number}.shiftLeft(r.unitBits)).toAddr(r.First.Is4())
}

func (r *addrRange) findFreeUnit(p *Pool) (netip.Addr, bool) {
	first, end := r.usableIndexes()
	if r.retired || first >= end {
		return netip.Addr{}, false
	}

	nextFree := func(from, to uint64) (uint64, bool) {
		for i := from; i < to; i++ {
			if _, held := p.addrs[r.addrAt(i)]; !held {
				return i, true
			}
		}
		return 0, false
	}

	if r.used != nil {
		nextFree = r.used.nextFree
	}

	i, ok := findFreeIndex(p.rng, nextFree, first, r.static, end)
	return r.addrAt(i), ok
}

func (r *addrRange) markUsed(a netip.Addr) {
	if r.used != nil {
		r.used.markUsed(r.indexOf(a))
	}
}

func (r *addrRange) markFree(a netip.Addr) {
	if r.used != nil {
		r.used.markFree(r.indexOf(a))
	}
}

// u128 is an address as a number.
type u128 struct{ hi, lo uint64 }

func toU128(a netip.Addr) u128 {
	if a.Is4() {
		b := a.As4()
		return u128{0, uint64(binary.BigEndian.Uint32(b[:]))}
	}
	b := a.As16()
	return u128{binary.BigEndian.Uint64(b[:8]), binary.BigEndian.Uint64(b[8:])}
}

func (x u128) toAddr(ipv4 bool) netip.Addr {
	if ipv4 {
		var b [4]byte
		binary.BigEndian.PutUint32(b[:], uint32(x.lo))
		return netip.AddrFrom4(b)
	}
	var b [16]byte
	binary.BigEndian.PutUint64(b[:8], x.hi)
	binary.BigEndian.PutUint64(b[8:], x.lo)
	return netip.AddrFrom16(b)
}

func (x u128) plus(y u128) u128 {
	lo, carry := bits.Add64(x.lo, y.lo, 0)
	hi, _ := bits.Add64(x.hi, y.hi, carry)
	return u128{hi, lo}
}

func (x u128) minus(y u128) u128 {
	lo, borrow := bits.Sub64(x.lo, y.lo, 0)
	hi, _ := bits.Sub64(x.hi, y.hi, borrow)
	return u128{hi, lo}
}

// In Go a shift by 64 or more yields 0, and so does a shift by a negative count converted to unsigned.
func (x u128) shiftLeft(n int) u128 {
	return u128{x.hi<<n | x.lo<<uint(n-64) | x.lo>>uint(64-n), x.lo << n}
}

func (x u128) shiftRight(n int) u128 {
	return u128{x.hi >> n, x.lo>>n | x.hi>>uint(n-64) | x.hi<<uint(64-n)}
}

type portRange struct {
	first  uint16
	size   uint64
	static uint64
	used   *bitmap
	held   map[uint16]allocation
}

// findFreeIndex finds a free number in [first, end). It searches above the static band from a random start, and the
// band last.
func findFreeIndex(
	rng *rand.Rand, nextFree func(from, to uint64) (uint64, bool), first, static, end uint64,
) (uint64, bool) {
	low := min(first+static, end)
	if low < end {
		start := low + rng.Uint64N(end-low)
		if i, ok := nextFree(start, end); ok {
			return i, true
		}
		if i, ok := nextFree(low, start); ok {
			return i, true
		}
	}

	return nextFree(first, low)
}

// Ranges returns the pool's ranges under the given name, for the PoolConfig.Others of another pool. An AddrRange
// appears as the prefixes that it consists of.
func (p *Pool) Ranges(name string) []Range {
	var all []Range
	for _, r := range p.ranges {
		for _, prefix := range r.prefixes() {
			all = append(all, Range{name, prefix})
		}
	}
	return all
}
