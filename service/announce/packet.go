package announce

import (
	"encoding/binary"
	"net"
	"net/netip"
)

// mac is an Ethernet address.
type mac [6]byte

func (m mac) String() string { return net.HardwareAddr(m[:]).String() }

var (
	broadcastMAC = mac{0xff, 0xff, 0xff, 0xff, 0xff, 0xff}
	allNodes     = netip.MustParseAddr("ff02::1")
)

// multicastMAC is the Ethernet address of an IPv6 group (RFC 2464, 7).
func multicastMAC(group netip.Addr) mac {
	b := group.As16()
	return mac{0x33, 0x33, b[12], b[13], b[14], b[15]}
}

// solicitedNodeGroup returns the multicast group to which solicitations for an address are sent (RFC 4291, 2.7.1).
func solicitedNodeGroup(a netip.Addr) netip.Addr {
	b := a.As16()
	return netip.AddrFrom16([16]byte{0xff, 2, 11: 1, 12: 0xff, 13: b[13], 14: b[14], 15: b[15]})
}

// packet is an outgoing packet without its Ethernet header.
type packet struct {
	link int
	to   mac
	ipv6 bool // Neighbor Discovery; else ARP
	data []byte
}

// message is a parsed packet from a neighbour: a request, a claim, or both.
type message struct {
	link    int
	from    mac        // the sender's MAC from the message, or else from the frame
	ip      netip.Addr // the sender's address; unspecified during duplicate address detection
	target  netip.Addr // the address that the sender asks for, if valid
	claimed netip.Addr // the address that the sender claims to have, if valid
}

const (
	arpLen     = 28
	arpRequest = 1
	arpReply   = 2
)

// encodeARP builds an ARP packet for IPv4 over Ethernet (RFC 826).
func encodeARP(op uint16, from mac, ip netip.Addr, to mac, toIP netip.Addr) []byte {
	b := make([]byte, 0, arpLen)
	b = append(b, 0, 1, 8, 0, 6, 4)
	b = binary.BigEndian.AppendUint16(b, op)
	b = append(append(b, from[:]...), ip.AsSlice()...)
	return append(append(b, to[:]...), toIP.AsSlice()...)
}

func parseARP(b []byte) (m message, ok bool) {
	if len(b) < arpLen || [6]byte(b) != [6]byte{0, 1, 8, 0, 6, 4} {
		return m, false
	}

	op := binary.BigEndian.Uint16(b[6:])
	m.from, m.ip = mac(b[8:]), netip.AddrFrom4([4]byte(b[14:]))
	target := netip.AddrFrom4([4]byte(b[24:]))
	if !m.ip.IsUnspecified() {
		m.claimed = m.ip
	}
	if op == arpRequest && target != m.ip { // else it is an announcement
		m.target = target
	}

	return m, op == arpRequest || op == arpReply
}

const (
	ipLen             = 40
	ndLen             = 24 // without options
	typeSolicitation  = 135
	typeAdvertisement = 136
	icmpv6            = 58
)

// Flags of an advertisement.
const (
	flagSolicited = 0x40
	flagOverride  = 0x20
)

// encodeAdvertisement builds a neighbour advertisement that maps addr to from (RFC 4861, 4.4). Its source is addr, as
// from a host that has the address, so the interface needs no address of its own.
func encodeAdvertisement(flags byte, from mac, addr, to netip.Addr) []byte {
	b := make([]byte, 0, ipLen+ndLen+8)
	b = append(b, 0x60, 0, 0, 0, 0, ndLen+8, icmpv6, 255)
	b = append(append(b, addr.AsSlice()...), to.AsSlice()...)
	b = append(b, typeAdvertisement, 0, 0, 0, flags, 0, 0, 0)
	b = append(b, addr.AsSlice()...)
	b = append(b, 2, 1) // option: the target's link-layer address, in units of 8 bytes
	b = append(b, from[:]...)
	binary.BigEndian.PutUint16(b[ipLen+2:], ^icmpv6Checksum(b))
	return b
}

// encodeProbe builds the neighbour solicitation of duplicate address detection (RFC 4862, 5.4.2).
func encodeProbe(addr netip.Addr) []byte {
	b := make([]byte, 0, ipLen+ndLen)
	b = append(b, 0x60, 0, 0, 0, 0, ndLen, icmpv6, 255)
	b = append(append(b, netip.IPv6Unspecified().AsSlice()...), solicitedNodeGroup(addr).AsSlice()...)
	b = append(b, typeSolicitation, 0, 0, 0, 0, 0, 0, 0)
	b = append(b, addr.AsSlice()...)
	binary.BigEndian.PutUint16(b[ipLen+2:], ^icmpv6Checksum(b))
	return b
}

// icmpv6Checksum is the one's complement sum of an ICMPv6 message and its pseudo-header. It is 0xffff if the message's
// checksum is correct.
func icmpv6Checksum(ip []byte) uint16 {
	body := ip[ipLen:]
	s := uint32(len(body)) + icmpv6
	for _, part := range [][]byte{ip[8:ipLen], body} {
		for ; len(part) > 1; part = part[2:] {
			s += uint32(binary.BigEndian.Uint16(part))
		}
		if len(part) == 1 {
			s += uint32(part[0]) << 8
		}
	}

	for s > 0xffff {
		s = s>>16 + s&0xffff
	}

	return uint16(s)
}

// parseND parses an IPv6 packet whose frame has the source from. ok is false for packets that RFC 4861, 7.1 says to
// discard.
func parseND(b []byte, from mac) (m message, ok bool) {
	if len(b) < ipLen+ndLen || b[0]>>4 != 6 || b[6] != icmpv6 || b[7] != 255 {
		return m, false
	}

	n := int(binary.BigEndian.Uint16(b[4:]))
	if n < ndLen || len(b) < ipLen+n {
		return m, false
	}

	b = b[:ipLen+n]
	icmp := b[ipLen:]
	target := netip.AddrFrom16([16]byte(icmp[8:]))

	m.ip = netip.AddrFrom16([16]byte(b[8:]))
	if icmp[1] != 0 || target.IsMulticast() || m.ip.IsMulticast() || icmpv6Checksum(b) != 0xffff {
		return m, false
	}

	m.from = from
	want := byte(1) // the option with the sender's link-layer address
	switch icmp[0] {
	case typeSolicitation:
		m.target = target
	case typeAdvertisement:
		m.claimed, want = target, 2
	default:
		return m, false
	}

	for opts := icmp[ndLen:]; len(opts) > 0; {
		if len(opts) < 8 || opts[1] == 0 || len(opts) < 8*int(opts[1]) {
			return m, false
		}
		if opts[0] == want {
			m.from = mac(opts[2:])
		}
		opts = opts[8*int(opts[1]):]
	}

	return m, true
}
