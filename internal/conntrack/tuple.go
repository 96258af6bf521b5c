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

// Flow is an entry of the connection tracking table.
type Flow struct {
	Orig  Tuple // as the first packet had it
	Reply Tuple // as replies have it: Src is the destination after translation
	Mark  uint32
	// Status has the kernel's IPS_ bits: SeenReply, DNAT and others.
	Status  uint32
	Timeout time.Duration // time until the entry expires if the flow stays idle
	ID      uint32        // distinguishes the entry from a later one with the same tuples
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

func (t *Tuple) decode(d *netlink.AttributeDecoder) error {
	var src, dst netip.Addr
	var sport, dport uint16
	for d.Next() {
		switch d.Type() {
		case ctaTupleIP:
			d.Nested(func(d *netlink.AttributeDecoder) error {
				for d.Next() {
					a, ok := netip.AddrFromSlice(d.Bytes())
					switch d.Type() {
					case ctaIPv4Src, ctaIPv6Src:
						src = a
					case ctaIPv4Dst, ctaIPv6Dst:
						dst = a
					default:
						ok = true
					}

					if !ok {
						return errors.New("conntrack: an address has a wrong length")
					}
				}

				return d.Err()
			})
		case ctaTupleProto:
			d.Nested(func(d *netlink.AttributeDecoder) error {
				for d.Next() {
					switch d.Type() {
					case ctaProtoNum:
						t.Proto = d.Uint8()
					case ctaProtoSrc:
						sport = d.Uint16()
					case ctaProtoDst:
						dport = d.Uint16()
					case ctaICMPID, ctaICMPv6ID:
						t.ICMP.ID = d.Uint16()
					case ctaICMPType, ctaICMPv6Type:
						t.ICMP.Type = d.Uint8()
					case ctaICMPCode, ctaICMPv6Code:
						t.ICMP.Code = d.Uint8()
					}
				}

				return d.Err()
			})
		}
	}

	t.Src, t.Dst = netip.AddrPortFrom(src, sport), netip.AddrPortFrom(dst, dport)
	return d.Err()
}

// decodeFlow reads the body of a message, after the header of the subsystem.
func decodeFlow(b []byte) (Flow, error) {
	var f Flow
	d, err := netlink.NewAttributeDecoder(b)
	if err != nil {
		return f, err
	}

	d.ByteOrder = binary.BigEndian
	for d.Next() {
		switch d.Type() {
		case ctaTupleOrig:
			d.Nested(f.Orig.decode)
		case ctaTupleReply:
			d.Nested(f.Reply.decode)
		case ctaStatus:
			f.Status = d.Uint32()
		case ctaTimeout:
			f.Timeout = time.Duration(d.Uint32()) * time.Second
		case ctaMark:
			f.Mark = d.Uint32()
		case ctaID:
			f.ID = d.Uint32()
		}
	}

	return f, d.Err()
}
