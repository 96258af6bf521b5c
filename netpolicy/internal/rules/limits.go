package rules

import (
	"github.com/clusterparts/clusterparts/internal/nft"
)

// Rate-limited policy rules. Ports that only such rules allow are not in SetPairs. They are looked up after nothing
// else has accepted the packet, so other flows pay nothing. Identity and class select a list of limited ports; list,
// protocol and port select a token bucket, one per policy rule; and the bucket's element in SetRates matches at the
// rule's rate.

// The sets for rate limits.
const (
	SetLimited = "limited" // identity, class -> list
	SetBuckets = "buckets" // list, protocol, port -> bucket
	SetRates   = "rates"   // bucket

	ruleLimited = "limited"
)

func limitSets() []nft.Set {
	mark := []nft.Type{nft.TypeMark}
	return []nft.Set{
		{Name: SetLimited, Key: []nft.Type{nft.TypeMark, nft.TypeMark}, Data: mark},
		{Name: SetBuckets, Key: []nft.Type{nft.TypeMark, nft.TypeProto, nft.TypePort}, Data: mark, Interval: true, AddFirst: true},
		{Name: SetRates, Key: mark, Limits: true},
	}
}

// rateLimitRules accept packets within a rate limit, and send the excess to the chain over. loadKey loads identity and
// class.
func rateLimitRules(loadKey []nft.Expr, id, over string) []nft.Rule {
	bucket := nft.Concat(loadKey, nft.MapGetIntoKey(SetLimited, rIdent, rPorts),
		[]nft.Expr{nft.LoadMeta(nft.L4Proto, rProto), nft.DstPort(rPort)},
		nft.MapGetIntoKey(SetBuckets, rPorts, rClass))
	return []nft.Rule{
		{ID: ruleAllowed + id + "-within", Exprs: appendExprs(bucket, nft.InSet(SetRates, rClass), nft.Count, nft.Return)},
		{ID: "beyond" + id, Exprs: appendExprs(bucket, denyUnlessChanged(over)...)},
	}
}
