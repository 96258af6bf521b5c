package nft

import (
	"encoding/binary"
	"net/netip"
	"strconv"
)

// Type is the type of one field of a key or of a map's data.
type Type uint8

// The field types, with their lengths in bytes. In a concatenation each field is padded to a multiple of four.
const (
	TypeIPv4    Type = 1 + iota // 4
	TypeIPv6                    // 16
	TypeProto                   // 1: transport protocol
	TypePort                    // 2, network order
	TypeMark                    // 4, host order: also used for our own numbers
	TypeIfName                  // 16
	TypeIfIndex                 // 4, host order
	TypeICMP                    // 1: ICMP type
	// 4, host order, but network order in an interval set of several fields: see ToNetworkOrder.
	TypePriority
	TypeVerdict // data of a verdict map only; the element's Verdict holds it
)

type typeInfo struct {
	name  string
	len   int
	magic uint32 // the datatype number of the nft tool, which needs it to print the field
}

var typeInfos = [...]typeInfo{
	TypeIPv4:     {"ip", 4, 7},
	TypeIPv6:     {"ip6", 16, 8},
	TypeProto:    {"proto", 1, 12},
	TypePort:     {"port", 2, 13},
	TypeMark:     {"mark", 4, 19},
	TypeIfName:   {"ifname", 16, 41},
	TypeIfIndex:  {"ifindex", 4, 20},
	TypeICMP:     {"icmp", 1, 14},
	TypePriority: {"priority", 4, 23},
	TypeVerdict:  {"verdict", 0, 1},
}

// String returns the name of the type in printed plans.
func (t Type) String() string {
	if int(t) < len(typeInfos) && typeInfos[t].name != "" {
		return typeInfos[t].name
	}
	return "type" + strconv.Itoa(int(t))
}

func (t Type) isKnown() bool { return int(t) < len(typeInfos) && typeInfos[t].name != "" }

func alignedLen(n int) int { return (n + 3) &^ 3 }

// paddedLen is the length of a key or value as Bytes builds it, with every field padded.
func paddedLen(fields []Type) int {
	n := 0
	for _, t := range fields {
		n += alignedLen(typeInfos[t].len)
	}
	return n
}

// kernelLen is the length that the kernel expects: a single field is not padded.
func kernelLen(fields []Type) int {
	if len(fields) == 1 {
		return typeInfos[fields[0]].len
	}
	return paddedLen(fields)
}

func datatypeID(fields []Type) uint32 {
	var m uint32
	for _, t := range fields {
		m = m<<6 | typeInfos[t].magic
	}
	return m
}

// Bytes builds keys and data: string(nft.Bytes(nil).Addr(vip).Proto(6).Port(80)). Each field is padded to four bytes.
type Bytes []byte

// Addr appends an address: 4 bytes or 16. An IPv4 address in IPv6 form counts as IPv4.
func (b Bytes) Addr(a netip.Addr) Bytes {
	a = a.Unmap()
	if a.Is4() {
		x := a.As4()
		return append(b, x[:]...)
	}
	x := a.As16()
	return append(b, x[:]...)
}

// Proto appends a transport protocol.
func (b Bytes) Proto(p uint8) Bytes { return append(b, p, 0, 0, 0) }

// Port appends a port.
func (b Bytes) Port(p uint16) Bytes { return append(b, byte(p>>8), byte(p), 0, 0) }

// Mark appends a number in host order, as meta and ct marks, numgen and hashes have it.
func (b Bytes) Mark(n uint32) Bytes { return binary.NativeEndian.AppendUint32(b, n) }

// BigEndian appends a number in network order.
func (b Bytes) BigEndian(n uint32) Bytes { return binary.BigEndian.AppendUint32(b, n) }

// IfName appends the name of an interface, at most 15 bytes.
func (b Bytes) IfName(s string) Bytes {
	var x [16]byte
	copy(x[:15], s)
	return append(b, x[:]...)
}

// U32 encodes a number in host order, as registers hold marks and conntrack states.
func U32(n uint32) string { return string(Bytes(nil).Mark(n)) }

// U16 encodes a number in network order, as packets hold ports.
func U16(n uint16) string { return string([]byte{byte(n >> 8), byte(n)}) }
