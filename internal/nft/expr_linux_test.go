package nft

import (
	"encoding/binary"
	"strings"
	"testing"
	"time"
)

// Each expression has the digest and the text that it has in the first release, whose encoder shares no code with
// google/nftables. With another digest, an upgraded process would not recognise the rules that it finds in the kernel.
func TestExpressionsAsReleased(t *testing.T) {
	if binary.NativeEndian.Uint16([]byte{1, 0}) != 1 {
		t.Skip("the digests are those of a little-endian machine")
	}

	for _, c := range []struct {
		expr         Expr
		digest, text string
	}{
		{IPv4.SrcAddr(R1), "67fdb18e9c03", "ip saddr -> r1"},
		{IPv4.DstAddr(R1), "002a4b961e66", "ip daddr -> r1"},
		{IPv6.SrcAddr(R2), "1a3bbbe55bf2", "ip6 saddr -> r2"},
		{IPv6.DstAddr(R2), "1bc4c23c3c47", "ip6 daddr -> r2"},
		{SrcPort(R0), "49f31b92f796", "sport -> r0"},
		{DstPort(R15), "1281a2f2cf49", "dport -> r15"},
		{LoadMeta(L4Proto, R3), "9c7c786e2bf2", "meta l4proto -> r3"},
		{LoadMeta(OIfName, R3), "8cc97449f514", "meta oifname -> r3"},
		{SetMeta(Priority, R3), "216320574a7d", "r3 -> meta priority"},
		{LoadCt(CtState, R0), "f7ba4fb2d0bf", "ct state -> r0"},
		{LoadCt(CtDstPort, R0), "f251da17eff1", "ct original dport -> r0"},
		{LoadCt(CtDst4, R0), "6d778d8cb8f7", "ct original daddr -> r0"},
		{LoadCt(CtDst6, R0), "ad805739b18c", "ct original daddr -> r0"},
		{SetCt(CtMark, R0), "c96557eb4e03", "r0 -> ct mark"},
		{Compare(Ne, R4, "abcd"), "678640ad2d25", "r4 != 0x61626364"},
		{Compare(Ge, R4, "abcd"), "810e91ba16d2", "r4 >= 0x61626364"},
		{Compare(Ge, R4, U16(80)), "0ac852c47d71", "r4 >= 0x0050"},
		{MaskBits(R4, R5, "abcd", "efgh"), "95ddef8e51c1", "r4 & 0x61626364 ^ 0x65666768 -> r5"},
		{MaskBits(R4, R5, "abcd", "abcd"), "9dce1877173d", "r4 & 0x61626364 ^ 0x61626364 -> r5"},
		{LoadData(R6, "abc"), "cc534d251fc6", "0x616263 -> r6"},
		{LoadData(R7, "abc"), "a9c5c263f1e7", "0x616263 -> r7"},
		{ToNetworkOrder(R4), "1a121163fe2a", "network order r4"},
		{Accept, "eed83d9b3238", "accept"},
		{Drop, "171474428131", "drop"},
		{Return, "70a391b5c110", "return"},
		{Jump("x"), "9cf6d7f7fa94", "jump x"},
		{Goto("x"), "c77fbe703ad2", "goto x"},
		{InSet("s", R2), "7041895e85eb", "r2 in s"},
		{NotInSet("s", R2), "9c0dab9da7c6", "r2 not in s"},
		{MapGet("s", R2, R3), "9111c91c7ed4", "s[r2] -> r3"},
		{VerdictMap("s", R2), "68a636220b8a", "s[r2] -> verdict"},
		{UpdateMap("s", R0, R4, time.Minute), "16763db254e0", "update s[r0 : r4] timeout 1m0s"},
		{DeleteFromMap("s", R0, R4), "441475c43c47", "delete s[r0]"},
		{RandomBelow(7, R2), "1d8e31af1a91", "numgen random mod 7 -> r2"},
		{JenkinsHash(R0, 4, 0, 7, R5), "c599dc504c25", "jhash r0/4 seed 0 mod 7 -> r5"},
		{JenkinsHash(R0, 16, 1, 7, R5), "3d0f61d34b2b", "jhash r0/16 seed 1 mod 7 -> r5"},
		{IPv4.DNAT(R8, R9), "0ae169c4bd52", "dnat ip r8:r9"},
		{IPv6.DNATAddr(R8), "40c5c55e440d", "dnat ip6 r8"},
		{Masquerade, "3a97783028f8", "masquerade"},
		{Count, "a511b7a8ff9f", "counter"},
		{RateLimit(9), "e8d929abb48f", "limit 9/1s burst 9"},
		{LogPacket(300, "abc", 64), "124cad8665f2", "log group 300 \"abc\""},
		{RejectUnreachable, "ad2f0864b502", "reject port-unreachable"},
		{RejectProhibited, "e6347ae7dc62", "reject admin-prohibited"},
		{RejectTCPReset, "7a7b624abf06", "reject tcp reset"},
		{SrcAddrType(R1), "458bc984815f", "fib saddr type -> r1"},
		{DstAddrType(R1), "2a2149570dce", "fib daddr type -> r1"},
		{ReversePath(R1), "fcfaf00c2c45", "fib saddr.iif oif -> r1"},
	} {
		for range 2 { // the second time from the cache
			rule := Rule{Exprs: []Expr{c.expr}}
			if digest, text := rule.exprDigest(), FormatExpr(c.expr); digest != c.digest || text != c.text {
				t.Errorf("got %s %q, want %s %q", digest, text, c.digest, c.text)
			}
		}
	}
}

func TestEncodingCacheIsBounded(t *testing.T) {
	for n := range uint32(maxCachedEncodings + 1) {
		digestInput(RateLimit(n))
	}
	if n := len(encodingCache.byValue); n > maxCachedEncodings {
		t.Errorf("%d encodings are cached", n)
	}
}

// A rule that cannot be encoded fails the whole change. It is not sent without the faulty expression.
func TestKernelEncodingError(t *testing.T) {
	c := openConn(t, newHost(t), Config{})
	mustSync(t, c, samplePlan(1))
	d := &Delta{AddRules: []RuleAdd{{Chain: "in", Rule: Rule{ID: "bad", Exprs: []Expr{&Numgen{Type: 99}, Accept}}}}}
	if err := c.Apply(t.Context(), d, nil); err == nil || !strings.Contains(err.Error(), "encoding") {
		t.Errorf("got %v, want an encoding error", err)
	}
	expectTable(t, c, samplePlan(1))
}
