package conntrack

import (
	"encoding/binary"
	"errors"
	"net/netip"
	"time"

	"github.com/mdlayher/netlink"
)

// Transport protocols with ports.
const (
	TCP  = 6
	UDP  = 17
	SCTP = 132
)

// Tuple is one direction of a flow. A protocol without ports has port 0; ICMP's numbers are in ICMP.
type Tuple struct {
	Proto    uint8
	Src, Dst netip.AddrPort
	ICMP     ICMP
}

// ICMP identifies an ICMP flow, such as a series of echo requests.
type ICMP struct {
	ID         uint16
	Type, Code uint8
}

func (t Tuple) isIPv6() bool { return t.Dst.Addr().Is6() }

func (t Tuple) addressFamily() byte {
	if t.isIPv6() {
		return familyIPv6
	}
	return familyIPv4
}

// Flow is an entry of the connection tracking table.
type Flow struct {
	Orig  Tuple // as the first packet had it
	Reply Tuple // as replies have it: Src is the destination after translation
	Mark  uint32
	// Status has the kernel's IPS_ bits: SeenReply, DNAT and others.
	Status  uint32
	Timeout time.Duration // time until the entry expires if the flow stays idle
	ID      uint32        // distinguishes the entry from a later one with the same tuples

	IsClosed   bool // a TCP connection that has ended, and whose entry is about to expire
	isPickedUp bool // a TCP connection whose handshake the kernel has not seen, so that its direction is a guess
}

// Bits of Status.
const (
	Expected  uint32 = 1 << 0 // a helper has related it to another flow
	SeenReply uint32 = 1 << 1
	Assured   uint32 = 1 << 2
	Confirmed uint32 = 1 << 3
	SNAT      uint32 = 1 << 4
	DNAT      uint32 = 1 << 5
)

// Attribute numbers of ctnetlink, from linux/netfilter/nfnetlink_conntrack.h.
const (
	ctaTupleOrig  = 1
	ctaTupleReply = 2
	ctaStatus     = 3
	ctaTimeout    = 7
	ctaMark       = 8
	ctaID         = 12
	ctaMarkMask   = 21
	ctaFilter     = 25
	ctaStatusMask = 26

	ctaTupleIP    = 1
	ctaTupleProto = 2

	ctaIPv4Src = 1
	ctaIPv4Dst = 2
	ctaIPv6Src = 3
	ctaIPv6Dst = 4

	ctaProtoNum    = 1
	ctaProtoSrc    = 2
	ctaProtoDst    = 3
	ctaICMPID      = 4
	ctaICMPType    = 5
	ctaICMPCode    = 6
	ctaICMPv6ID    = 7
	ctaICMPv6Type  = 8
	ctaICMPv6Code  = 9
	protoICMP      = 1
	protoICMPv6    = 58
	ctaFilterOrig  = 1
	ctaFilterReply = 2
)

// Flags for the fields of a tuple that a filter compares.
const (
	filterSrc     = 1 << 0
	filterDst     = 1 << 1
	filterProto   = 1 << 3
	filterSrcPort = 1 << 4
	filterDstPort = 1 << 5
)

// encode writes the selected fields of t, or all of them if fields is 0.
func (t Tuple) encode(e *netlink.AttributeEncoder, fields uint32) {
	all := fields == 0
	e.Nested(ctaTupleIP, func(e *netlink.AttributeEncoder) error {
		put := func(v4, v6 uint16, a netip.Addr) {
			if a.Is4() {
				e.Bytes(v4, a.AsSlice())
			} else if a.Is6() {
				e.Bytes(v6, a.AsSlice())
			}
		}

		if all || fields&filterSrc != 0 {
			put(ctaIPv4Src, ctaIPv6Src, t.Src.Addr())
		}
		if all || fields&filterDst != 0 {
			put(ctaIPv4Dst, ctaIPv6Dst, t.Dst.Addr())
		}

		return nil
	})

	if !all && fields&filterProto == 0 {
		return
	}

	e.Nested(ctaTupleProto, func(e *netlink.AttributeEncoder) error {
		e.Uint8(ctaProtoNum, t.Proto)
		switch {
		case t.Proto == protoICMP && all:
			e.Uint16(ctaICMPID, t.ICMP.ID)
			e.Uint8(ctaICMPType, t.ICMP.Type)
			e.Uint8(ctaICMPCode, t.ICMP.Code)
			return nil
		case t.Proto == protoICMPv6 && all:
			e.Uint16(ctaICMPv6ID, t.ICMP.ID)
			e.Uint8(ctaICMPv6Type, t.ICMP.Type)
			e.Uint8(ctaICMPv6Code, t.ICMP.Code)
			return nil
		}

		if all || fields&filterSrcPort != 0 {
			e.Uint16(ctaProtoSrc, t.Src.Port())
		}
		if all || fields&filterDstPort != 0 {
			e.Uint16(ctaProtoDst, t.Dst.Port())
		}

		return nil
	})
}

var errMalformed = errors.New("conntrack: malformed attribute")

// attrReader walks attributes without allocating. The decoder of package netlink takes several times as long for a
// flow as the kernel takes to list it.
type attrReader struct {
	rest []byte
	err  *error // shared with the readers of nested attributes

	typ  uint16
	data []byte
}

func (r *attrReader) next() bool {
	const header, typeBits = 4, 0x3fff
	if len(r.rest) == 0 || *r.err != nil {
		return false
	}

	size := 0
	if len(r.rest) >= header {
		size = int(binary.NativeEndian.Uint16(r.rest))
	}
	if size < header || size > len(r.rest) {
		*r.err = errMalformed
		return false
	}

	r.typ, r.data = binary.NativeEndian.Uint16(r.rest[2:])&typeBits, r.rest[header:size]
	r.rest = r.rest[min((size+3)&^3, len(r.rest)):]
	return true
}

func (r *attrReader) nested() attrReader { return attrReader{rest: r.data, err: r.err} }

// number reads an attribute of size bytes in network order.
func (r *attrReader) number(size int) (n uint32) {
	if len(r.data) != size {
		*r.err = errMalformed
	}
	for _, b := range r.data {
		n = n<<8 | uint32(b)
	}
	return n
}

func (r *attrReader) addr() netip.Addr {
	a, ok := netip.AddrFromSlice(r.data)
	if !ok {
		*r.err = errMalformed
	}
	return a
}

func decodeTuple(parts attrReader) (t Tuple) {
	var src, dst netip.Addr
	var sport, dport uint16
	for parts.next() {
		r := parts.nested()
		for parts.typ == ctaTupleIP && r.next() {
			switch r.typ {
			case ctaIPv4Src, ctaIPv6Src:
				src = r.addr()
			case ctaIPv4Dst, ctaIPv6Dst:
				dst = r.addr()
			}
		}

		for parts.typ == ctaTupleProto && r.next() {
			switch r.typ {
			case ctaProtoNum:
				t.Proto = uint8(r.number(1))
			case ctaProtoSrc:
				sport = uint16(r.number(2))
			case ctaProtoDst:
				dport = uint16(r.number(2))
			case ctaICMPID, ctaICMPv6ID:
				t.ICMP.ID = uint16(r.number(2))
			case ctaICMPType, ctaICMPv6Type:
				t.ICMP.Type = uint8(r.number(1))
			case ctaICMPCode, ctaICMPv6Code:
				t.ICMP.Code = uint8(r.number(1))
			}
		}
	}

	t.Src, t.Dst = netip.AddrPortFrom(src, sport), netip.AddrPortFrom(dst, dport)
	return t
}

func (f *Flow) decodeProtoInfo(protocols attrReader) {
	for protocols.next() {
		for r := protocols.nested(); protocols.typ == ctaProtoInfoTCP && r.next(); {
			switch r.typ {
			case ctaTCPState:
				state := r.number(1)
				f.IsClosed = state == tcpTimeWait || state == tcpClose
			case ctaTCPFlagsOrig:
				f.isPickedUp = r.number(2)>>8&tcpBeLiberal != 0 // the flags precede their mask
			}
		}
	}
}

// decodeFlow reads the body of a message, after the header of the subsystem.
func decodeFlow(b []byte) (f Flow, err error) {
	r := attrReader{rest: b, err: &err}
	for r.next() {
		switch r.typ {
		case ctaTupleOrig:
			f.Orig = decodeTuple(r.nested())
		case ctaTupleReply:
			f.Reply = decodeTuple(r.nested())
		case ctaStatus:
			f.Status = r.number(4)
		case ctaProtoInfo:
			f.decodeProtoInfo(r.nested())
		case ctaTimeout:
			f.Timeout = time.Duration(r.number(4)) * time.Second
		case ctaMark:
			f.Mark = r.number(4)
		case ctaID:
			f.ID = r.number(4)
		}
	}

	return f, err
}
