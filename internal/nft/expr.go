package nft

import (
	"slices"
	"strconv"
	"time"
)

// This file has a constructor for each kind of expression that our rules use. The numbers are those of
// linux/netfilter/nf_tables.h: the named constants of x/sys and google/nftables exist on Linux only.

// Reg is one of the sixteen 32-bit registers R0 to R15. A longer value continues in the following registers: an IPv6
// address at R4 fills R4 to R7. A key of several fields is loaded into consecutive registers.
type Reg uint8

// The registers.
const (
	R0 Reg = iota
	R1
	R2
	R3
	R4
	R5
	R6
	R7
	R8
	R9
	R10
	R11
	R12
	R13
	R14
	R15
)

const (
	regVerdict = 0 // NFT_REG_VERDICT
	regFirst   = 8 // NFT_REG32_00
)

// RegOf returns the register that a register field of an expression refers to.
func RegOf(kernelNumber uint32) Reg { return Reg(kernelNumber - regFirst) }

func (r Reg) kernelNumber() uint32 { return regFirst + uint32(r) }

// String returns the register's name, such as "r4".
func (r Reg) String() string { return "r" + strconv.Itoa(int(r)) }

// The headers that the offset of LoadPayload counts from.
const (
	NetworkHeader   PayloadBase = 1
	TransportHeader PayloadBase = 2
)

// LoadPayload loads bytes of the packet.
//
//go:noinline
func LoadPayload(base PayloadBase, offset, length uint32, to Reg) Expr {
	return &Payload{Base: base, Offset: offset, Len: length, DestRegister: to.kernelNumber()}
}

// SrcPort loads the source port of TCP, UDP or SCTP.
func SrcPort(to Reg) Expr { return LoadPayload(TransportHeader, 0, 2, to) }

// DstPort loads the destination port of TCP, UDP or SCTP.
func DstPort(to Reg) Expr { return LoadPayload(TransportHeader, 2, 2, to) }

// Keys of a packet's metadata. Numbers are in host order, and interface names have 16 bytes.
const (
	Priority MetaKey = 2 // 4 bytes, for queueing
	MetaMark MetaKey = 3
	IIf      MetaKey = 4
	OIf      MetaKey = 5
	IIfName  MetaKey = 6
	OIfName  MetaKey = 7
	NFProto  MetaKey = 15 // 1 byte: 2 IPv4, 10 IPv6
	L4Proto  MetaKey = 16 // 1 byte
)

// LoadMeta loads metadata of the packet.
//
//go:noinline
func LoadMeta(key MetaKey, to Reg) Expr { return &Meta{Key: key, Register: to.kernelNumber()} }

// SetMeta writes metadata of the packet.
//
//go:noinline
func SetMeta(key MetaKey, from Reg) Expr {
	return &Meta{Key: key, Register: from.kernelNumber(), SourceRegister: true}
}

// Keys of a packet's conntrack entry.
const (
	CtState     CtKey = 0 // the State bits
	CtDirection CtKey = 1 // 1 byte: 0 original, 1 reply
	CtStatus    CtKey = 2 // the Status bits
	CtMark      CtKey = 3
	CtDstPort   CtKey = 12
	CtDst4      CtKey = 20
	CtDst6      CtKey = 22
	CtID        CtKey = 23 // the ID of conntrack.Flow, in network order
)

// needsDirection reports whether key selects an address or port, which a connection has for each direction.
func needsDirection(key CtKey) bool {
	switch key {
	case 8, 9, 11, CtDstPort, 19, CtDst4, 21, CtDst6: // NFT_CT_{,PROTO_}{SRC,DST}, NFT_CT_{SRC,DST}_IP{,6}
		return true
	}
	return false
}

// Bits of CtState and CtStatus.
const (
	StateInvalid     uint32 = 1
	StateEstablished uint32 = 2
	StateRelated     uint32 = 4
	StateNew         uint32 = 8
	StateUntracked   uint32 = 64

	StatusConfirmed uint32 = 1 << 3
	StatusDNAT      uint32 = 1 << 5
)

// LoadCt loads a field of the packet's conntrack entry. Addresses and ports are those of the original direction, before
// any translation.
//
//go:noinline
func LoadCt(key CtKey, to Reg) Expr { return &Ct{Key: key, Register: to.kernelNumber()} }

// SetCt writes a field of the packet's conntrack entry.
//
//go:noinline
func SetCt(key CtKey, from Reg) Expr {
	return &Ct{Key: key, Register: from.kernelNumber(), SourceRegister: true}
}

// The operators of Compare. They compare bytes, which is right for numbers in network order.
const (
	Eq CmpOp = iota
	Ne
	Lt
	Le
	Gt
	Ge
)

// Compare matches if "r op data" holds.
//
//go:noinline
func Compare(op CmpOp, r Reg, data string) Expr {
	return &Cmp{Op: op, Register: r.kernelNumber(), Data: []byte(data)}
}

// MaskBits computes to = from & mask ^ xor, over the length of mask.
//
//go:noinline
func MaskBits(from, to Reg, mask, xor string) Expr {
	return &Bitwise{SourceRegister: from.kernelNumber(), DestRegister: to.kernelNumber(),
		Len: uint32(len(mask)), Mask: []byte(mask), Xor: []byte(xor)}
}

// LoadData loads a constant.
//
//go:noinline
func LoadData(to Reg, data string) Expr {
	return &Immediate{Register: to.kernelNumber(), Data: []byte(data)}
}

// ToNetworkOrder converts the 32-bit number in r from host order. The kernel needs that only for ranges of numbers, but
// nft does it for every key of an interval set of several fields, and so also when it loads a listing of our rules.
func ToNetworkOrder(r Reg) Expr {
	const hton = 1 // NFT_BYTEORDER_HTON
	return &Byteorder{SourceRegister: r.kernelNumber(), DestRegister: r.kernelNumber(), Op: hton, Len: 4, Size: 4}
}

// The kinds of verdicts.
const (
	codeDrop     = 0
	codeAccept   = 1
	codeContinue = -1
	codeJump     = -3
	codeGoto     = -4
	codeReturn   = -5
)

// Verdicts without a chain, for rules and for elements of verdict maps. After Accept, other base chains of the same
// hook still see the packet.
var (
	Accept = &Verdict{Kind: codeAccept}
	Drop   = &Verdict{Kind: codeDrop}
	Return = &Verdict{Kind: codeReturn}
)

// Jump continues in a chain, and returns at its end.
func Jump(chain string) *Verdict { return &Verdict{Kind: codeJump, Chain: chain} }

// Goto continues in a chain, and does not return.
func Goto(chain string) *Verdict { return &Verdict{Kind: codeGoto, Chain: chain} }

// InSet matches if the key that starts at register key is in a set. Before Linux 6.5 that cannot be a map.
//
//go:noinline
func InSet(set string, key Reg) Expr {
	return &Lookup{SetName: set, SourceRegister: key.kernelNumber()}
}

// NotInSet is the opposite of InSet.
//
//go:noinline
func NotInSet(set string, key Reg) Expr {
	return &Lookup{SetName: set, SourceRegister: key.kernelNumber(), Invert: true}
}

// MapGet loads the value for the key that starts at register key. A miss ends the rule.
//
//go:noinline
func MapGet(set string, key, to Reg) Expr {
	return &Lookup{
		SetName:        set,
		SourceRegister: key.kernelNumber(),
		IsDestRegSet:   true,
		DestRegister:   to.kernelNumber(),
	}
}

// VerdictMap applies the verdict that a map has for the key. After a miss the next rule runs.
//
//go:noinline
func VerdictMap(set string, key Reg) Expr {
	return &Lookup{SetName: set, SourceRegister: key.kernelNumber(), IsDestRegSet: true, DestRegister: regVerdict}
}

// The operations of a Dynset.
const (
	DynsetUpdate = 1
	DynsetDelete = 2
)

// UpdateMap adds an element to a Dynamic map, or restarts the timeout of an existing one, which keeps its value. If the
// map is full, the rule ends.
func UpdateMap(set string, key, value Reg, timeout time.Duration) Expr {
	return &Dynset{
		Operation:  DynsetUpdate,
		SetName:    set,
		SrcRegKey:  key.kernelNumber(),
		SrcRegData: value.kernelNumber(),
		Timeout:    timeout,
	}
}

// DeleteFromMap deletes an element of a Dynamic map. The kernel requires a loaded value register, but ignores it.
func DeleteFromMap(set string, key, value Reg) Expr {
	return &Dynset{
		Operation:  DynsetDelete,
		SetName:    set,
		SrcRegKey:  key.kernelNumber(),
		SrcRegData: value.kernelNumber(),
	}
}

// NumgenRandom is the Type of a Numgen that draws random numbers.
const NumgenRandom = 1

// RandomBelow loads a random number from 0 to n-1, in host order.
func RandomBelow(n uint32, to Reg) Expr {
	return &Numgen{Type: NumgenRandom, Modulus: n, Register: to.kernelNumber()}
}

// JenkinsHash loads the hash of length bytes that start at register from, modulo mod.
func JenkinsHash(from Reg, length, seed, mod uint32, to Reg) Expr {
	return &Hash{
		SourceRegister: from.kernelNumber(),
		Length:         length,
		Seed:           seed,
		Modulus:        mod,
		DestRegister:   to.kernelNumber(),
	}
}

var (
	// Masquerade translates the source to the address of the output interface and a random free port.
	Masquerade = &Masq{FullyRandom: true}

	// Count counts packets and bytes. Conn.Read returns the values in the Rule.
	Count = &Counter{}

	// RejectTCPReset answers a TCP packet with a reset.
	RejectTCPReset = &Reject{Type: 1}
	// RejectUnreachable answers with ICMP or ICMPv6 "port unreachable".
	RejectUnreachable = &Reject{Type: 2, Code: 1}
	// RejectProhibited answers with ICMP or ICMPv6 "administratively prohibited".
	RejectProhibited = &Reject{Type: 2, Code: 3}
)

// RateLimit matches at most perSecond packets per second, and allows a burst of as many.
func RateLimit(perSecond uint32) Expr {
	return &Limit{Rate: uint64(perSecond), Unit: 1, Burst: perSecond}
}

// LogPacket sends the first snaplen bytes of the packet to an nflog group. The prefix has at most 127 bytes.
func LogPacket(group uint16, prefix string, snaplen uint32) Expr {
	const present = 1<<1 | 1<<2 | 1<<3 // NFTA_LOG_GROUP, NFTA_LOG_PREFIX, NFTA_LOG_SNAPLEN
	// Clipped, because the library appends to Data when it encodes.
	return &Log{Key: present, Group: group, Data: slices.Clip([]byte(prefix)), Snaplen: snaplen}
}

// Address types, as SrcAddrType and DstAddrType load them in host order.
const (
	AddrUnicast   uint32 = 1
	AddrLocal     uint32 = 2
	AddrBroadcast uint32 = 3
)

// SrcAddrType loads the type of the source address in the routing tables.
func SrcAddrType(to Reg) Expr {
	return &Fib{ResultADDRTYPE: true, FlagSADDR: true, Register: to.kernelNumber()}
}

// DstAddrType loads the type of the destination address in the routing tables.
func DstAddrType(to Reg) Expr {
	return &Fib{ResultADDRTYPE: true, FlagDADDR: true, Register: to.kernelNumber()}
}

// ReversePath loads the index of the input interface if the route to the packet's source uses it, and else 0.
func ReversePath(to Reg) Expr {
	return &Fib{ResultOIF: true, FlagSADDR: true, FlagIIF: true, Register: to.kernelNumber()}
}

// Concat is slices.Concat. Like the commonest constructors above it is not inlined, since rules are built in hundreds
// of places.
//
//go:noinline
func Concat[E any](lists ...[]E) []E { return slices.Concat(lists...) }
