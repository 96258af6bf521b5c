package nft

import (
	"encoding/binary"
	"math"
	"strings"

	"golang.org/x/sys/unix"
)

// tracedPacket is the first packet of a connection from another machine, translated to an endpoint.
type tracedPacket struct {
	HostEndpoint
	isLocal bool   // the endpoint is an address of this machine
	in, out string // names of links; empty if unknown
}

// tracedVerdict is what a rule or a chain does with a tracedPacket.
type tracedVerdict int

const (
	tracedNext tracedVerdict = iota
	tracedAccept
	tracedDrop
	tracedDropAll // by a rule without conditions
	tracedReturn
	tracedJump
	tracedGoto

	// These two are for a rule with a condition that cannot be evaluated.
	tracedMayReturn
	tracedMayJump // the rule names the packet's port
)

// ruleTrace is the state of a packet's way through one rule.
type ruleTrace struct {
	packet tracedPacket
	value  string // of the last load; empty if unknown
	isPort bool   // value is the destination port

	hasConditions bool
	fails         bool // a condition is false
	isUncertain   bool // a condition cannot be evaluated
	namesPort     bool // a condition on the destination port is true
}

// traceRule evaluates the conditions that firewalls commonly have. For a rule with any other, see uncertainVerdict.
func (t *firewallTracer) traceRule(id chainID, exprs []byte, p tracedPacket) (verdict tracedVerdict, target string) {
	r := ruleTrace{packet: p}
	err := eachAttr(exprs, func(_ uint16, e []byte) {
		data := findAttr(e, unix.NFTA_EXPR_DATA)
		switch name := decodeString(findAttr(e, unix.NFTA_EXPR_NAME)); name {
		case "counter", "log":
		case "meta", "payload", "ct":
			r.load(name, data)
		case "bitwise":
			r.mask(findAttr(data, unix.NFTA_BITWISE_MASK, unix.NFTA_DATA_VALUE))
		case "cmp":
			operand := findAttr(data, unix.NFTA_CMP_DATA, unix.NFTA_DATA_VALUE)
			r.compare(decodeU32(findAttr(data, unix.NFTA_CMP_OP)), operand)
		case "range":
			from := string(findAttr(data, unix.NFTA_RANGE_FROM_DATA, unix.NFTA_DATA_VALUE))
			to := string(findAttr(data, unix.NFTA_RANGE_TO_DATA, unix.NFTA_DATA_VALUE))
			isInverted := decodeU32(findAttr(data, unix.NFTA_RANGE_OP)) == unix.NFT_RANGE_NEQ
			r.require(r.value != "", (from <= r.value && r.value <= to) != isInverted)
		case "lookup":
			set := chainID{id.family, id.table, decodeString(findAttr(data, unix.NFTA_LOOKUP_SET))}
			isInverted := decodeU32(findAttr(data, unix.NFTA_LOOKUP_FLAGS))&unix.NFT_LOOKUP_F_INV != 0
			r.require(r.isPort, r.isPort && t.setHasPort(set, r.value) != isInverted)
		case "match":
			r.matchExtension(decodeString(findAttr(data, unix.NFTA_MATCH_NAME)), findAttr(data, unix.NFTA_MATCH_INFO))
		case "reject":
			verdict = tracedDrop
		case "target":
			if decodeString(findAttr(data, unix.NFTA_TARGET_NAME)) == "REJECT" {
				verdict = tracedDrop
			}
		case "immediate":
			verdict, target = decodeTracedVerdict(findAttr(data, unix.NFTA_IMMEDIATE_DATA, unix.NFTA_DATA_VERDICT))
		default:
			r.value, r.isPort = "", false
			r.require(false, false)
		}
	})

	switch {
	case err != nil || r.fails:
		return tracedNext, ""
	case r.isUncertain:
		return r.uncertainVerdict(verdict), target
	case verdict == tracedDrop && !r.hasConditions:
		return tracedDropAll, ""
	}
	return verdict, target
}

// uncertainVerdict returns what a rule that may or may not match counts as. It never drops. It accepts only if it names
// the packet's port, which shows that the administrator has thought of the endpoint.
func (r *ruleTrace) uncertainVerdict(verdict tracedVerdict) tracedVerdict {
	switch {
	case verdict == tracedReturn:
		return tracedMayReturn
	case r.namesPort && verdict == tracedAccept:
		return tracedAccept
	case r.namesPort && (verdict == tracedJump || verdict == tracedGoto):
		return tracedMayJump
	}
	return tracedNext
}

func decodeTracedVerdict(b []byte) (tracedVerdict, string) {
	if b == nil {
		return tracedNext, ""
	}

	verdicts := map[int32]tracedVerdict{
		codeDrop: tracedDrop, codeAccept: tracedAccept,
		unix.NFT_RETURN: tracedReturn, unix.NFT_JUMP: tracedJump, unix.NFT_GOTO: tracedGoto,
	}
	code := int32(decodeU32(findAttr(b, unix.NFTA_VERDICT_CODE)))
	return verdicts[code], decodeString(findAttr(b, unix.NFTA_VERDICT_CHAIN))
}

// require records a condition.
func (r *ruleTrace) require(isKnown, holds bool) {
	r.hasConditions = true
	r.isUncertain = r.isUncertain || !isKnown
	r.fails = r.fails || isKnown && !holds
	r.namesPort = r.namesPort || r.isPort && holds
}

// load follows only the last load, which is what the next condition tests unless it concatenates several.
func (r *ruleTrace) load(kind string, data []byte) {
	p, addr := r.packet, r.packet.Addr.Addr()
	r.value, r.isPort = "", false

	switch kind {
	case "meta":
		r.value = map[uint32]string{
			unix.NFT_META_IIFNAME: string(Bytes(nil).IfName(p.in)),
			unix.NFT_META_OIFNAME: string(Bytes(nil).IfName(p.out)),
			unix.NFT_META_L4PROTO: string([]byte{p.Proto}),
			unix.NFT_META_NFPROTO: string([]byte{tableFamilies[FamilyOf(addr).Index].number}),
		}[decodeU32(findAttr(data, unix.NFTA_META_KEY))]
	case "ct":
		r.value = map[uint32]string{
			unix.NFT_CT_STATE:  U32(StateNew),
			unix.NFT_CT_STATUS: U32(StatusDNAT),
		}[decodeU32(findAttr(data, unix.NFTA_CT_KEY))]
	default:
		r.loadPayload(decodeU32(findAttr(data, unix.NFTA_PAYLOAD_BASE)),
			decodeU32(findAttr(data, unix.NFTA_PAYLOAD_OFFSET)), decodeU32(findAttr(data, unix.NFTA_PAYLOAD_LEN)))
	}
}

func (r *ruleTrace) loadPayload(base, offset, length uint32) {
	addr := r.packet.Addr.Addr()
	protoOffset, dstOffset := uint32(9), uint32(16)
	if addr.Is6() {
		protoOffset, dstOffset = 6, 24
	}

	switch {
	case base == unix.NFT_PAYLOAD_TRANSPORT_HEADER && offset == 2 && length == 2:
		r.value, r.isPort = string(binary.BigEndian.AppendUint16(nil, r.packet.Addr.Port())), true
	case base == unix.NFT_PAYLOAD_NETWORK_HEADER && offset == dstOffset:
		r.value = string(addr.AsSlice())
	case base == unix.NFT_PAYLOAD_NETWORK_HEADER && offset == protoOffset && length == 1:
		r.value = string([]byte{r.packet.Proto})
	}
}

func (r *ruleTrace) mask(mask []byte) {
	if len(mask) > len(r.value) {
		r.value = ""
		return
	}

	masked := make([]byte, len(mask))
	for i := range mask {
		masked[i] = r.value[i] & mask[i]
	}
	r.value = string(masked)
}

// compare takes data that may be shorter than the value, for a prefix or a wildcard.
func (r *ruleTrace) compare(op uint32, data []byte) {
	if len(data) > len(r.value) {
		r.require(false, false)
		return
	}

	order := strings.Compare(r.value[:len(data)], string(data))
	r.require(true, map[uint32]bool{
		unix.NFT_CMP_EQ: order == 0, unix.NFT_CMP_NEQ: order != 0,
		unix.NFT_CMP_LT: order < 0, unix.NFT_CMP_LTE: order <= 0,
		unix.NFT_CMP_GT: order > 0, unix.NFT_CMP_GTE: order >= 0,
	}[op])
}

// matchExtension evaluates a match of iptables-nft, by the structs of linux/netfilter/xt_*.h.
func (r *ruleTrace) matchExtension(name string, info []byte) {
	const (
		conntrackStates = 150
		stateNewOrDNAT  = 1<<3 | 1<<7
	)
	r.isPort = false

	switch {
	case name == "comment":
	case name == "tcp" && len(info) >= 12:
		hasOptionOrFlags := info[8] != 0 || info[9] != 0
		r.matchPortRanges(info, info[11], hasOptionOrFlags)
	case name == "udp" && len(info) >= 9:
		r.matchPortRanges(info, info[8], false)
	case name == "multiport" && len(info) >= 48:
		r.matchPortList(info)
	case name == "conntrack" && len(info) >= conntrackStates+2:
		r.require(true, nativeU16(info, conntrackStates)&stateNewOrDNAT != 0)
	default:
		r.require(false, false)
	}
}

// matchPortRanges evaluates an xt_tcp or an xt_udp. Both begin with the ranges of source and destination ports.
func (r *ruleTrace) matchPortRanges(info []byte, inversions byte, hasOtherConditions bool) {
	const invertsDestination = 2
	isRestricted := func(offset int) bool {
		return nativeU16(info, offset) > 0 || nativeU16(info, offset+2) < math.MaxUint16
	}

	r.hasConditions = true
	if isRestricted(0) || hasOtherConditions {
		r.require(false, false)
	}

	if isRestricted(4) {
		port := r.packet.Addr.Port()
		isInRange := nativeU16(info, 4) <= port && port <= nativeU16(info, 6)
		r.isPort = true
		r.require(true, isInRange != (inversions&invertsDestination != 0))
	}
}

// matchPortList evaluates an xt_multiport_v1.
func (r *ruleTrace) matchPortList(info []byte) {
	const (
		ofDestination, ofEither     = 1, 2
		ports, rangeFlags, inverted = 2, 32, 47 // offsets
	)

	port, isListed := r.packet.Addr.Port(), false
	for i := range min(int(info[1]), 15) {
		first := nativeU16(info, ports+2*i)
		isRange := info[rangeFlags+i] != 0
		isListed = isListed || first == port || isRange && first <= port && port <= nativeU16(info, ports+2*i+2)
	}

	// The client's port is unknown.
	r.isPort = info[0] == ofDestination || info[0] == ofEither && isListed
	r.require(r.isPort, isListed != (info[inverted] != 0))
}

func nativeU16(b []byte, offset int) uint16 { return binary.NativeEndian.Uint16(b[offset:]) }
