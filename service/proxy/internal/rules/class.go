package rules

import (
	"fmt"
	"time"

	"github.com/clusterparts/clusterparts/internal/nft"
)

// Class identifies a chain that many frontends of a family share.
type Class struct {
	*Family
	N uint32
}

// The flags in Class.N. Its low bits are a number of slots or seconds.
const (
	ByClient        = 1 << 30 // a hash of the client's address selects the slot
	MixedPorts      = 1 << 27 // the first slots have different ports, so only slot 0 is inline
	Sticky          = 1 << 28 // session affinity: the client's recorded endpoint is tried first
	RecordsAffinity = 1 << 29 // not a frontend's class, but the chain that records affinity for that many seconds
	CountMask       = 1<<familyShift - 1
	familyShift     = 20
)

// Class returns a class of the family. n is a number of slots or seconds, combined with flags.
func (f *Family) Class(n uint32) Class { return Class{f, n} }

// InlineSlots returns how many slots at most are stored in the services map, for a class with the flags in n.
func InlineSlots(n uint32) uint32 {
	if n&MixedPorts != 0 {
		return 1
	}
	return 3
}

// ClassOf is the inverse of ID.
func ClassOf(id uint32) (family, n uint32) { return id >> familyShift & 31, id &^ (31 << familyShift) }

// Name returns the name of the class's chain.
func (c Class) Name() string {
	kind := "mod"
	switch {
	case c.N&ByClient != 0:
		kind = "client"
	case c.N&RecordsAffinity != 0:
		kind = "keep"
	}

	if c.N&MixedPorts != 0 {
		kind = "mixed-" + kind
	}
	if c.N&Sticky != 0 {
		kind = "sticky-" + kind
	}

	return fmt.Sprintf("%s%s-%d", kind, c.Suffix, c.N&CountMask)
}

// ID returns the number that stands for the class in maps.
func (c Class) ID() uint32 { return c.Number<<familyShift | c.N }

// VerdictMapName names the verdict map that leads to the class's chain. There are two, because every chain in a map
// must be valid in every hook that uses the map.
func (c Class) VerdictMapName() string {
	if c.N&RecordsAffinity != 0 {
		return "keepers"
	}
	return "classes"
}

// Element returns the class's element in its verdict map.
func (c Class) Element() nft.Element {
	return nft.Element{Key: nft.U32(c.ID()), Verdict: nft.Goto(c.Name())}
}

// Chain returns the class's chain.
func (c Class) Chain() nft.Chain {
	n := c.N & CountMask
	if c.N&RecordsAffinity != 0 {
		return c.recordAffinityChain(time.Duration(n) * time.Second)
	}

	draw := func(to nft.Reg, of uint32) []nft.Expr { return []nft.Expr{nft.RandomBelow(of, to)} }
	if c.N&ByClient != 0 {
		draw = func(to nft.Reg, _ uint32) []nft.Expr {
			return []nft.Expr{c.SrcAddr(nft.R8), nft.JenkinsHash(nft.R8, c.AddrLen(), 0, n, to)}
		}
	}

	var rules []nft.Rule
	if c.N&Sticky != 0 {
		rules = c.affinityLookupRules()
	}

	in := InlineSlots(c.N)
	if n > in {
		drawn := draw(nft.R15, n)
		for i := range in {
			drawn = append(drawn, nft.Compare(nft.Ne, nft.R15, nft.U32(i)))
		}

		rules = append(rules, nft.Rule{
			ID: "slot",
			Exprs: nft.Concat(c.Match(), drawn, nft.Move(nft.R15, c.Words+2, nft.Mark), c.loadFrontendKey(nft.R0),
				[]nft.Expr{
					nft.MapGet("slots"+c.Suffix, nft.R0, c.valueReg),
					c.DNAT(c.valueReg, c.valueReg+c.Words),
				}),
		})
	}

	for i := min(n, in) - 1; i > 0; i-- { // after drawing an inline slot, choose among these
		rules = append(rules, nft.Rule{
			ID: [...]string{1: "second", 2: "third"}[i],
			Exprs: nft.Concat(c.Match(), draw(nft.R0, i+1),
				[]nft.Expr{nft.Compare(nft.Eq, nft.R0, nft.U32(i))}, c.dnatToInlineSlot(nft.Reg(i))),
		})
	}

	return nft.Chain{Name: c.Name(), Rules: append(rules,
		nft.Rule{ID: "first", Exprs: append(c.Match(), c.dnatToInlineSlot(0)...)},
		nft.Rule{ID: "retry", Exprs: append(c.Match(), c.dnatToInlineSlot(0)...)},
		nft.Rule{ID: "drop", Exprs: []nft.Expr{nft.Count, nft.Drop}})}
}

// dnatToInlineSlot translates to the endpoint in an inline slot.
func (f *Family) dnatToInlineSlot(slot nft.Reg) []nft.Expr {
	port := f.valueReg + 1
	addr := port + 1 + slot*f.Words

	// nft lists the rule only if a port and an address were loaded before the map overwrites them. See nft.Move.
	decoys, key := []nft.Expr{nft.DstPort(port)}, addr
	if key+f.Words+1 > nft.R15 {
		decoys, key = append(decoys, f.DstAddr(addr)), nft.R0
	}

	return nft.Concat(nft.DecoyProtoMatch(nft.R1), decoys, f.loadFrontendKey(key), []nft.Expr{
		nft.MapGet("services"+f.Suffix, key, f.valueReg), f.DNAT(addr, port),
	})
}
