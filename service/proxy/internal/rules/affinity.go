package rules

import (
	"slices"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts/internal/nft"
)

// MaxAffinityEntries limits the affinity map of each family, to some 100 MB of kernel memory.
const MaxAffinityEntries = 1 << 20

// AffinityFullRule is the ID of the rule that counts connections whose affinity could not be recorded.
const AffinityFullRule = "full"

// Registers for the key of the affinity map, and for its value: a zero and an endpoint ID.
const affinityKeyReg, affinityValueReg = nft.R8, nft.R12

// endpointIDType is the type of an endpoint ID. It starts with the protocol, because nft requires one in a rule that
// translates ports.
var endpointIDType = []nft.Type{nft.TypeProto, nft.TypeMark, nft.TypeMark}

// affinityDecoy is the decoy for a value of the affinity map. It is a single field, because nft before 1.1 aborts on
// several there.
var affinityDecoy = strings.Repeat("\x00", 16)

// loadAffinityKey loads the key of the affinity map, and ends the rule if the frontend has no session affinity.
// frontend loads the frontend's key at R0. The client's address is hashed to 64 bits, because nft aborts when it loads
// a rule that updates a map with a key of more than 16 bytes. Clients whose hashes collide merely share an endpoint.
func (f *Family) loadAffinityKey(frontend []nft.Expr) []nft.Expr {
	hash := func(to nft.Reg, seed uint32) []nft.Expr {
		return append([]nft.Expr{nft.JenkinsHash(nft.R0, f.AddrLen(), seed, 1<<32-1, nft.R5)},
			nft.Move(nft.R5, to, nft.Mark)...)
	}
	// Decoys for the frontend's ID, which follows the class.
	return nft.Concat([]nft.Expr{nft.Mark(affinityKeyReg + 2), nft.Mark(affinityKeyReg + 3)}, frontend,
		[]nft.Expr{nft.MapGet("keeps"+f.base().Suffix, nft.R0, affinityKeyReg+1), f.SrcAddr(nft.R0)},
		hash(affinityKeyReg+1, 1), hash(affinityKeyReg, 2))
}

// affinityLookupRules translate to the client's recorded endpoint, or delete the record if that endpoint is gone.
func (f *Family) affinityLookupRules() []nft.Rule {
	affinity := "affinity" + f.base().Suffix
	loadKey := nft.Concat(f.Match(), f.loadAffinityKey(f.loadFrontendKey(nft.R0)), []nft.Expr{
		nft.LoadData(affinityValueReg, affinityDecoy),
		nft.LoadMeta(nft.L4Proto, affinityValueReg+1),
		nft.Mark(affinityValueReg + 2),
		nft.Mark(affinityValueReg + 3),
	})

	return []nft.Rule{
		{ID: "again", Exprs: nft.Concat(loadKey, []nft.Expr{
			nft.MapGet(affinity, affinityKeyReg, affinityValueReg),
			nft.MapGet("seats"+f.Suffix, affinityValueReg+1, nft.R0),
			f.DNAT(nft.R0, f.Words),
		})},
		// An update would not change the value of an existing element.
		{ID: "stale", Exprs: append(slices.Clip(loadKey), nft.DeleteFromMap(affinity, affinityKeyReg, affinityValueReg))},
	}
}

// recordAffinityRule sends new connections to frontends with session affinity to the chain that records their endpoint.
func (f *Family) recordAffinityRule() nft.Rule {
	return nft.Rule{ID: "remember" + f.Suffix, Exprs: nft.Concat(f.Match(), f.loadOriginalKey(),
		[]nft.Expr{nft.MapGet("keeps"+f.Suffix, nft.R0, f.valueReg)}, nft.Move(f.valueReg, nft.R15, nft.Mark),
		[]nft.Expr{nft.VerdictMap("keepers", nft.R15)})}
}

// recordAffinityChain records the endpoint of a client's new connection, with the timeout d. AffinityFullRule counts
// the connections for which the map is full.
func (c Class) recordAffinityChain(d time.Duration) nft.Chain {
	write := func(members string) []nft.Expr {
		return nft.Concat(c.Match(), []nft.Expr{nft.LoadData(affinityValueReg, affinityDecoy)}, c.loadOriginalKey(),
			[]nft.Expr{
				c.DstAddr(c.Words + 2), nft.DstPort(2*c.Words + 2), nft.MapGet(members, nft.R0, affinityValueReg+1),
			}, c.loadAffinityKey(c.loadOriginalKey()), []nft.Expr{
				nft.UpdateMap("affinity"+c.Suffix, affinityKeyReg, affinityValueReg, d), nft.Return,
			})
	}

	return nft.Chain{Name: c.Name(), Rules: []nft.Rule{
		{ID: "write", Exprs: write("members" + c.Suffix)},
		{ID: "write-outside", Exprs: write("members" + c.Suffix + "out")},
		{ID: AffinityFullRule, Exprs: []nft.Expr{nft.Count}},
	}}
}
