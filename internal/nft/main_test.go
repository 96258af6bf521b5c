package nft

import (
	"net/netip"
	"testing"

	"github.com/clusterparts/clusterparts/internal/testing/nstest"
)

func TestMain(m *testing.M) { nstest.Main(m) }

func serviceKey(a string, port uint16) string {
	return string(Bytes(nil).Addr(netip.MustParseAddr(a)).Proto(6).Port(port))
}

// samplePlan is a plan with one of everything, and n elements.
func samplePlan(n int) *Plan {
	p := &Plan{Table: "test",
		Sets: []Set{
			{Name: "services", Key: []Type{TypeIPv4, TypeProto, TypePort}, Data: []Type{TypeMark}},
			{Name: "classes", Key: []Type{TypeMark}, Data: []Type{TypeVerdict}, Elements: []Element{{Key: U32(3), Verdict: Goto("mod-3")}}},
			{Name: "nets", Key: []Type{TypeIPv4}, Data: []Type{TypeMark}, Interval: true, Elements: []Element{
				{Key: "\x0a\x00\x00\x00", End: "\x0a\x00\xff\xff", Data: U32(1)},
				{Key: "\x0a\x01\x00\x00", End: "\x0a\x01\x00\x7f", Data: U32(2)},
				{Key: "\x0a\x01\x00\x80", End: "\x0a\x01\x00\xff", Data: U32(3)},
				{Key: "\x0b\x01\x00\x05", Data: U32(2)},
				{Key: "\xff\x00\x00\x00", End: "\xff\xff\xff\xff", Data: U32(2)},
			}},
			{Name: "nets6", Key: []Type{TypeIPv6}, Interval: true, Elements: []Element{
				{
					Key: string(Bytes(nil).Addr(netip.MustParseAddr("fd00::"))),
					End: string(Bytes(nil).Addr(netip.MustParseAddr("fd00::ffff"))),
				},
			}},
			{Name: "ranges", Key: []Type{TypeProto, TypePort}, Interval: true, Elements: []Element{
				{Key: string(Bytes(nil).Proto(6).Port(80)), End: string(Bytes(nil).Proto(6).Port(90))},
				{Key: string(Bytes(nil).Proto(17).Port(53))},
			}},
			{Name: "ifaces", Key: []Type{TypeIfName}, Elements: []Element{{Key: string(Bytes(nil).IfName("eth0"))}}},
			{Name: "hits", Key: []Type{TypeIPv4, TypeProto, TypePort}, Counter: true, Elements: []Element{{Key: serviceKey("10.96.0.1", 80)}}},
			{Name: "rates", Key: []Type{TypeMark}, Limits: true, Elements: []Element{{Key: U32(1), Data: U32(10)}, {Key: U32(2), Data: U32(1 << 20)}, {Key: U32(3), Data: U32(1<<32 - 1)}}},
			{Name: "names", Key: []Type{TypeIPv4}, Timeouts: true, Elements: []Element{{Key: "\x01\x02\x03\x04", Timeout: 3600e9}}},
			{Name: "seen", Key: []Type{TypeIPv4}, Timeouts: true, Timeout: 60e9, Dynamic: true, Size: 100},
			{Name: "affinity", Key: []Type{TypeIPv4, TypePort}, Data: []Type{TypeIPv4, TypePort}, Timeouts: true, Dynamic: true, Size: 100},
		},
		Chains: []Chain{
			{Name: "nat-out", Type: Nat, Hook: Output, Priority: PriorityDNAT, Rules: []Rule{
				{
					ID: "dispatch",
					Exprs: append(append(IPv4.Match(), IPv4.DstAddr(R0), LoadMeta(L4Proto, R1), DstPort(R2),
						InSet("hits", R0)), append(MapGetIntoKey("services", R0, R4), VerdictMap("classes", R4))...),
				},
				{ID: "nets", Exprs: append(append(IPv4.Match(), IPv4.DstAddr(R0)), append(MapGetIntoKey("nets", R0, R1), Compare(Eq, R1, U32(9)), Count, Drop)...)},
				{ID: "redirect", Exprs: append(IPv4.Match(), LoadMeta(L4Proto, R0), Compare(Eq, R0, "\x06"), LoadData(R0, U16(8080)), IPv4.DstAddr(R1), IPv4.DNAT(R1, R0))},
			}},
			{Name: "nat-post", Type: Nat, Hook: Postrouting, Priority: PrioritySNAT, Rules: []Rule{
				{ID: "masquerade", Exprs: append(IPv6.Match(), LoadCt(CtDst6, R0), InSet("nets6", R0), Masquerade)},
				{ID: "snat", Exprs: append(IPv4.Match(), SrcAddrType(R0), Compare(Ne, R0, U32(AddrLocal)), Masquerade)},
			}},
			{Name: "in", Type: Filter, Hook: Input, Priority: -5, DropByDefault: true, Rules: []Rule{
				{ID: "state", Exprs: append(MatchCtBits(CtState, StateEstablished), Accept)},
				{ID: "mark", Exprs: []Expr{LoadCt(CtMark, R0), MaskBits(R0, R0, U32(^MarkPolicyRevoked), U32(MarkPolicyRevoked)), SetCt(CtMark, R0), SetMeta(MetaMark, R0)}},
				{ID: "see", Exprs: append(IPv4.Match(), IPv4.SrcAddr(R0), InSet("seen", R0))},
				{ID: "remember", Exprs: append(IPv4.Match(), IPv4.SrcAddr(R0), SrcPort(R1), UpdateMap("affinity", R0, R0, 5e9))},
				{ID: "rest", Exprs: []Expr{Count, RateLimit(5), LogPacket(5, "x", 64), RejectUnreachable}},
				{ID: "ranges", Exprs: []Expr{LoadMeta(L4Proto, R0), DstPort(R1), NotInSet("ranges", R0), Jump("mod-3")}},
				{ID: "iface", Exprs: []Expr{LoadMeta(IIfName, R0), InSet("ifaces", R0), RejectProhibited}},
				{ID: "reset", Exprs: []Expr{LoadMeta(L4Proto, R0), Compare(Eq, R0, "\x06"), RejectTCPReset}},
			}},
			{Name: "mod-3", Rules: []Rule{
				{ID: "pick", Exprs: []Expr{RandomBelow(3, R3), JenkinsHash(R3, 4, 1, 7, R4), LoadData(R8, "\x0a\x00\x00\x01"), LoadData(R9, U16(80)), Count}},
				{ID: "back", Exprs: []Expr{Return}},
			}},
		}}

	for i := range n {
		p.Sets[0].Elements = append(p.Sets[0].Elements, Element{
			Key:  serviceKey(netip.AddrFrom4([4]byte{10, 100, byte(i >> 8), byte(i)}).String(), 80),
			Data: U32(3),
		})
	}

	return p
}
