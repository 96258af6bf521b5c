package nft

import "net/netip"

// IPFamily holds everything that differs between IPv4 and IPv6 in sets and rules. A table sees packets of both
// families, so it has each set of addresses, and each rule that reads an address, once per family.
type IPFamily struct {
	Index    int    // position in IPFamilies
	Suffix   string // "4" or "6", appended to the names of sets, chains and rules
	AddrType Type
	Words    Reg // number of registers that an address fills

	NFProto              uint8  // NFPROTO_IPV4 or NFPROTO_IPV6
	srcOffset, dstOffset uint32 // of the addresses in the network header
	ctDstKey             CtKey
}

// The two families.
var (
	IPv4 = &IPFamily{
		Index:     0,
		Suffix:    "4",
		AddrType:  TypeIPv4,
		Words:     1,
		NFProto:   2,
		srcOffset: 12,
		dstOffset: 16,
		ctDstKey:  CtDst4,
	}
	IPv6 = &IPFamily{
		Index:     1,
		Suffix:    "6",
		AddrType:  TypeIPv6,
		Words:     4,
		NFProto:   10,
		srcOffset: 8,
		dstOffset: 24,
		ctDstKey:  CtDst6,
	}

	IPFamilies = [...]*IPFamily{IPv4, IPv6}
)

// FamilyOf returns the family of an address. An IPv4-mapped address counts as IPv6: unmap it first.
func FamilyOf(a netip.Addr) *IPFamily {
	if a.Is4() {
		return IPv4
	}
	return IPv6
}

// AddrLen is the length of an address in bytes.
func (f *IPFamily) AddrLen() uint32 { return 4 * uint32(f.Words) }

// Match matches packets of the family. It must precede the expressions below in a rule. It uses R0.
func (f *IPFamily) Match() []Expr {
	return []Expr{LoadMeta(NFProto, R0), Compare(Eq, R0, string([]byte{f.NFProto}))}
}

// SrcAddr loads the packet's source address.
func (f *IPFamily) SrcAddr(to Reg) Expr {
	return LoadPayload(NetworkHeader, f.srcOffset, f.AddrLen(), to)
}

// DstAddr loads the packet's destination address.
func (f *IPFamily) DstAddr(to Reg) Expr {
	return LoadPayload(NetworkHeader, f.dstOffset, f.AddrLen(), to)
}

// OriginalDstAddr loads the destination address of the connection before translation.
func (f *IPFamily) OriginalDstAddr(to Reg) Expr { return LoadCt(f.ctDstKey, to) }

const (
	natSource      = 0 // NFT_NAT_SNAT
	natDestination = 1 // NFT_NAT_DNAT
)

// DNAT translates the connection's destination to the address and port in the given registers.
func (f *IPFamily) DNAT(addr, port Reg) Expr {
	return &NAT{
		Type:        natDestination,
		Family:      uint32(f.NFProto),
		RegAddrMin:  addr.kernelNumber(),
		RegProtoMin: port.kernelNumber(),
	}
}

// DNATAddr translates the connection's destination address, and keeps the port.
func (f *IPFamily) DNATAddr(addr Reg) Expr {
	return &NAT{Type: natDestination, Family: uint32(f.NFProto), RegAddrMin: addr.kernelNumber()}
}

// SNATAddr translates the connection's source address, and keeps the port if that is free.
func (f *IPFamily) SNATAddr(addr Reg) Expr {
	return &NAT{Type: natSource, Family: uint32(f.NFProto), RegAddrMin: addr.kernelNumber()}
}
