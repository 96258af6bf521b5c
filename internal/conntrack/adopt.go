package conntrack

import (
	"context"
	"errors"
	"fmt"
	"syscall"

	"github.com/mdlayher/netlink"
)

// Attribute numbers and values for the state of a TCP flow.
const (
	ctaProtoInfo     = 4
	ctaProtoInfoTCP  = 1
	ctaTCPState      = 1
	ctaTCPFlagsOrig  = 4
	ctaTCPFlagsReply = 5

	tcpEstablished = 3
	tcpBeLiberal   = 0x08 // the window's scale was in the handshake, so sequence numbers cannot be checked

	establishedTimeout = 5 * 24 * 60 * 60 // in seconds; the kernel's default
)

// AdoptTCP adds an entry for an established TCP connection whose handshake the kernel has not tracked. orig goes from
// the client to the server. An entry that the connection already has is left as it is.
func (c *Conn) AdoptTCP(ctx context.Context, orig Tuple) error {
	if err := ctx.Err(); err != nil {
		return err
	}

	reply := Tuple{Proto: TCP, Src: orig.Dst, Dst: orig.Src}
	e := newAttrEncoder()
	e.Nested(ctaTupleOrig, func(e *netlink.AttributeEncoder) error { orig.encode(e, 0); return nil })
	e.Nested(ctaTupleReply, func(e *netlink.AttributeEncoder) error { reply.encode(e, 0); return nil })
	e.Uint32(ctaStatus, SeenReply|Assured|Confirmed)
	e.Uint32(ctaTimeout, establishedTimeout)
	e.Nested(ctaProtoInfo, func(e *netlink.AttributeEncoder) error {
		e.Nested(ctaProtoInfoTCP, func(e *netlink.AttributeEncoder) error {
			flagsAndMask := []byte{tcpBeLiberal, tcpBeLiberal}
			e.Uint8(ctaTCPState, tcpEstablished)
			e.Bytes(ctaTCPFlagsOrig, flagsAndMask)
			e.Bytes(ctaTCPFlagsReply, flagsAndMask)
			return nil
		})
		return nil
	})

	family := byte(familyIPv4)
	if orig.isIPv6() {
		family = familyIPv6
	}

	_, err := c.executeRequest(msgNew, netlink.Request|netlink.Acknowledge|netlink.Create|netlink.Excl, family, e)
	if err != nil && !errors.Is(err, syscall.EEXIST) {
		return fmt.Errorf("conntrack: adding a flow: %w", err)
	}
	return nil
}
