package rules

import "github.com/clusterparts/clusterparts/internal/nft"

// MarkRemoved is the bit of the conntrack mark for a flow whose endpoint was removed.
const MarkRemoved = nft.MarkMasquerade

// priorityReset is after connection tracking and before translation, so a reset has the addresses that its receiver
// knows.
const priorityReset = nft.PriorityDNAT - 10

// The flags of TCP.
const (
	flagSYN = 0x02
	flagRST = 0x04
)

// compareFlags compares the TCP flags that mask selects with zero. It uses R0.
func compareFlags(mask byte, op nft.CmpOp) []nft.Expr {
	const flagsOffset = 13
	return append(nft.MatchProto(nft.ProtoTCP),
		nft.LoadPayload(nft.TransportHeader, flagsOffset, 1, nft.R0),
		nft.MaskBits(nft.R0, nft.R0, string([]byte{mask}), "\x00"),
		nft.Compare(op, nft.R0, "\x00"))
}

// resetChains answer the packets of marked flows with a reset. That reset passes, and so does the SYN that provokes a
// packet from an idle client.
func resetChains() []nft.Chain {
	rules := []nft.Rule{{ID: "reset", Exprs: nft.Concat(
		nft.MatchCtBits(nft.CtMark, MarkRemoved), compareFlags(flagSYN|flagRST, nft.Eq), []nft.Expr{nft.RejectTCPReset},
	)}}

	return []nft.Chain{
		{Name: "removed", Type: nft.Filter, Hook: nft.Prerouting, Priority: priorityReset, Rules: rules},
		{Name: "removed-here", Type: nft.Filter, Hook: nft.Output, Priority: priorityReset, Rules: rules},
	}
}
