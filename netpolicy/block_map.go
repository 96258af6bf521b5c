package netpolicy

import (
	"net/netip"
	"slices"
)

// blockMap maps an address to the CIDR blocks that contain it, by splitting the address space at every block boundary.
// It is immutable; nil is empty.
type blockMap struct {
	v4, v6 []addressSpan
}

// addressSpan is a range of addresses that ends where the next span begins.
type addressSpan struct {
	from  netip.Addr
	ident *identity
}

// emptyIdentity is the identity of non-pod addresses that no rule mentions.
var emptyIdentity = &identity{}

func (o *blockMap) identityOf(a netip.Addr) *identity {
	if o == nil {
		return emptyIdentity
	}

	spans := o.v4
	if a.Is6() {
		spans = o.v6
	}

	lo, hi := 0, len(spans) // search for the first span that begins after a
	for lo < hi {
		if mid := int(uint(lo+hi) >> 1); spans[mid].from.Compare(a) <= 0 {
			lo = mid + 1
		} else {
			hi = mid
		}
	}

	if lo == 0 {
		return emptyIdentity
	}

	return spans[lo-1].ident
}

// blockEdge is an address at which a block, or one of its exceptions, begins or has just ended.
type blockEdge struct {
	at    netip.Addr
	block contentID
	in    int // 1: into the block or out of an exception; -1: the other way
}

// sortedBlockEdges returns the edges of all blocks in use, by address.
func sortedBlockEdges(b *snapshotBuilder) (edges []blockEdge) {
	for _, g := range b.groups.All() {
		if g.v.block == nil {
			continue
		}

		cut := func(p netip.Prefix, in int) {
			edges = append(edges, blockEdge{p.Addr(), g.v.id, in})
			if next := lastAddrOfPrefix(p).Next(); next.IsValid() {
				edges = append(edges, blockEdge{next, g.v.id, -in})
			}
		}

		cut(g.v.block.CIDR, 1)
		for _, e := range outermostPrefixes(g.v.block.Except) {
			cut(e, -1)
		}
	}

	slices.SortFunc(edges, func(x, y blockEdge) int { return x.at.Compare(y.at) })
	return edges
}

// buildBlockMap sweeps over the boundaries of all blocks in use, tracking the blocks that cover the current address.
// Each step is linear in their number.
func buildBlockMap(b *snapshotBuilder) *blockMap {
	edges := sortedBlockEdges(b)
	depth := map[contentID]int{}
	var in []contentID // those with depth 1, sorted
	var o blockMap

	for i, e := range edges {
		if i > 0 && e.at.BitLen() != edges[i-1].at.BitLen() {
			// IPv6 begins; blocks that reach the last IPv4 address have no closing edge.
			clear(depth)
			in = nil
		}

		depth[e.block] += e.in
		if depth[e.block] == 0 {
			delete(depth, e.block)
		}

		at, was := slices.BinarySearch(in, e.block)
		switch now := depth[e.block] > 0; {
		case now && !was:
			in = slices.Insert(in, at, e.block)
		case !now && was:
			in = slices.Delete(in, at, at+1)
		}

		// A span begins after the last edge at an address.
		if i+1 < len(edges) && edges[i+1].at == e.at {
			continue
		}

		spans := &o.v4
		if e.at.Is6() {
			spans = &o.v6
		}

		x := emptyIdentity
		if len(in) > 0 {
			x = &identity{groups: slices.Clone(in)}
		}

		if n := len(*spans); n > 0 && slices.Equal((*spans)[n-1].ident.groups, x.groups) {
			continue // same identity as the previous span
		}
		if x != emptyIdentity {
			x = b.internIdentity(x)
		}
		*spans = append(*spans, addressSpan{e.at, x})
	}

	return &o
}

// familySpans returns the spans of IPv4 (0) or IPv6 (1).
func (o *blockMap) familySpans(family int) []addressSpan {
	if o == nil {
		return nil
	}
	return [...][]addressSpan{o.v4, o.v6}[family]
}

func (o *blockMap) releaseIdentities(b *snapshotBuilder) {
	if o == nil {
		return
	}
	for _, s := range slices.Concat(o.v4, o.v6) {
		if s.ident != emptyIdentity {
			b.releaseIdentity(s.ident)
		}
	}
}

// outermostPrefixes drops the prefixes that another one contains. The input must be sorted by netip.Prefix.Compare.
func outermostPrefixes(ps []netip.Prefix) []netip.Prefix {
	var out []netip.Prefix
	for _, p := range ps {
		if n := len(out); n == 0 || !out[n-1].Overlaps(p) {
			out = append(out, p)
		}
	}
	return out
}

// lastAddrOfPrefix returns the highest address in p.
func lastAddrOfPrefix(p netip.Prefix) netip.Addr {
	b := p.Addr().AsSlice()
	for i := p.Bits(); i < len(b)*8; i++ {
		b[i/8] |= 0x80 >> (i % 8)
	}
	a, _ := netip.AddrFromSlice(b)
	return a
}
