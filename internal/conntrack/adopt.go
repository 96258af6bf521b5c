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
	tcpTimeWait    = 7
	tcpClose       = 8
	tcpBeLiberal   = 0x08 // the window's scale was in the handshake, so sequence numbers cannot be checked

	establishedTimeout = 5 * 24 * 60 * 60 // in seconds; the kernel's default
)

// AdoptTCP adds entries for established TCP connections whose handshakes the kernel has not tracked. Each goes from the
// client to the server. An entry that a connection already has is left as it is, unless the kernel has picked the
// connection up at a packet of the server, and so has taken that for the client.
func (c *Conn) AdoptTCP(ctx context.Context, connections ...Tuple) error {
	tracked := map[Tuple]bool{}
	for _, orig := range connections {
		if err := ctx.Err(); err != nil {
			return err
		}

		if err := c.addTCP(orig, 0); errors.Is(err, syscall.EEXIST) {
			tracked[orig] = true
		} else if err != nil {
			return fmt.Errorf("conntrack: adding a flow: %w", err)
		}
	}

	if len(tracked) == 0 {
		return nil
	}
	return c.replaceReversed(ctx, tracked)
}

// replaceReversed leaves a translated flow alone, since a new entry would lack the translation.
func (c *Conn) replaceReversed(ctx context.Context, connections map[Tuple]bool) error {
	var reversed []Flow
	err := c.VisitFlows(ctx, nil, func(f Flow) {
		if f.isPickedUp && f.Status&(SNAT|DNAT) == 0 && connections[f.Reply] {
			reversed = append(reversed, f)
		}
	})
	if err != nil {
		return err
	}

	for _, f := range reversed {
		if err := c.Delete(ctx, f); err != nil {
			return err
		}
		if err := c.addTCP(f.Reply, f.Mark); err != nil && !errors.Is(err, syscall.EEXIST) { // a packet has come first
			return fmt.Errorf("conntrack: reversing a flow: %w", err)
		}
	}
	return nil
}

func (c *Conn) addTCP(orig Tuple, mark uint32) error {
	reply := Tuple{Proto: TCP, Src: orig.Dst, Dst: orig.Src}
	e := newAttrEncoder()
	e.Nested(ctaTupleOrig, func(e *netlink.AttributeEncoder) error { orig.encode(e, 0); return nil })
	e.Nested(ctaTupleReply, func(e *netlink.AttributeEncoder) error { reply.encode(e, 0); return nil })
	e.Uint32(ctaStatus, SeenReply|Assured|Confirmed)
	e.Uint32(ctaTimeout, establishedTimeout)
	e.Uint32(ctaMark, mark)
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

	const flags = netlink.Request | netlink.Acknowledge | netlink.Create | netlink.Excl
	return c.executeRequest(msgNew, flags, orig.addressFamily(), e)
}
