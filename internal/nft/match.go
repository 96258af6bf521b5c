package nft

import (
	"net"
	"net/netip"
)

// This file has the sequences of expressions that several tables share.

// IP protocol numbers.
const (
	ProtoICMP   = 1
	ProtoTCP    = 6
	ProtoUDP    = 17
	ProtoICMPv6 = 58
	ProtoSCTP   = 132
)

// MatchProto matches packets of a transport protocol. It uses R0.
func MatchProto(proto uint8) []Expr {
	return []Expr{LoadMeta(L4Proto, R0), Compare(Eq, R0, string([]byte{proto}))}
}

// MatchCtBits matches if any of bits is set in CtState, CtStatus or CtMark. It uses R0.
func MatchCtBits(key CtKey, bits uint32) []Expr {
	return []Expr{LoadCt(key, R0), MaskBits(R0, R0, U32(bits), U32(0)), Compare(Ne, R0, U32(0))}
}

// MatchNoCtBits is the opposite of MatchCtBits.
func MatchNoCtBits(key CtKey, bits uint32) []Expr {
	return []Expr{LoadCt(key, R0), MaskBits(R0, R0, U32(bits), U32(0)), Compare(Eq, R0, U32(0))}
}

// MatchLocal matches if an address is one of this host's. addrType is SrcAddrType or DstAddrType. It uses R0.
func MatchLocal(addrType func(Reg) Expr) []Expr {
	return []Expr{addrType(R0), Compare(Eq, R0, U32(AddrLocal))}
}

// MatchLoopback matches if IIfName or OIfName is lo. It uses R0 to R3.
func MatchLoopback(iface MetaKey) []Expr {
	return []Expr{LoadMeta(iface, R0), Compare(Eq, R0, string(Bytes(nil).IfName("lo")))}
}

// ComparePrefix matches if an address is in (Eq) or outside (Ne) a prefix. It uses R0 to R3.
func ComparePrefix(loadAddr func(Reg) Expr, op CmpOp, prefix netip.Prefix) []Expr {
	mask := net.CIDRMask(prefix.Bits(), prefix.Addr().BitLen())
	zeros := make([]byte, len(mask))
	return []Expr{
		loadAddr(R0),
		MaskBits(R0, R0, string(mask), string(zeros)),
		Compare(op, R0, string(prefix.Addr().AsSlice())),
	}
}

// LogRule sends the headers of at most 1,000 packets per second to LogGroup.
func LogRule(prefix string) Rule {
	return Rule{ID: "log", Exprs: []Expr{RateLimit(1000), LogPacket(LogGroup, prefix, 128)}}
}

// RevokedRuleID is the prefix of the IDs of rules that count packets of revoked flows.
const RevokedRuleID = "cut"

// RevokedFlowRules end the flows whose packets reach them: TCP packets are answered with a reset, others are dropped.
// They are for the flows that conntrack's MarkRevoked has marked.
func RevokedFlowRules() []Rule {
	return []Rule{
		{ID: RevokedRuleID + "-tcp", Exprs: append(MatchProto(ProtoTCP), Count, RejectTCPReset)},
		{ID: RevokedRuleID, Exprs: []Expr{Count, Drop}},
	}
}
