package conntrack

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"runtime"
	"sync"
	"syscall"

	"github.com/mdlayher/netlink"
)

const (
	netfilter  = 12 // NETLINK_NETFILTER
	subsysCT   = 1 << 8
	subsysLog  = 4 << 8
	msgNew     = 0
	msgGet     = 1
	msgDelete  = 2
	familyAny  = 0
	familyIPv4 = 2
	familyIPv6 = 10
)

// Config selects the network namespace.
type Config struct {
	NetNS string // path of a network namespace; empty: that of the calling thread
}

// Conn reads and changes the connection tracking table of one network namespace. It is safe for concurrent use.
// Contexts are checked between messages.
type Conn struct {
	mu sync.Mutex // held from a request to the end of its response
	nl *netlink.Conn
}

// dumpBufferSize exceeds the 32 KiB that the kernel puts into one part of a listing, if the reader has room for it.
const dumpBufferSize = 64 << 10

// Open opens a socket; it changes nothing.
func Open(cfg Config) (*Conn, error) {
	nl, err := dialNetfilter(cfg.NetNS, netlink.Config{MessageBufferSize: dumpBufferSize})
	if err != nil {
		return nil, err
	}
	return &Conn{nl: nl}, nil
}

func dialNetfilter(netns string, c netlink.Config) (*netlink.Conn, error) {
	if runtime.GOOS != "linux" {
		return nil, fmt.Errorf("conntrack: requires Linux: %w", errors.ErrUnsupported)
	}

	if netns != "" {
		f, err := os.Open(netns)
		if err != nil {
			return nil, fmt.Errorf("conntrack: opening the network namespace: %w", err)
		}
		defer f.Close()
		c.NetNS = int(f.Fd())
	}

	nl, err := netlink.Dial(netfilter, &c)
	if err != nil {
		return nil, fmt.Errorf("conntrack: opening a socket: %w", err)
	}

	_ = nl.SetReadBuffer(4 << 20) // as much as the system allows
	return nl, nil
}

// Close closes the socket; calls in progress fail.
func (c *Conn) Close() error { return c.nl.Close() }

// Filter selects flows. Zero fields match everything.
type Filter struct {
	IPv6     bool           // list IPv6 flows instead of IPv4 flows; an address in the filter overrides it
	Proto    uint8          // transport protocol
	Src, Dst netip.AddrPort // of the original direction; address and port are each optional
	Reply    Tuple          // the same for the reply direction; its Proto is ignored
	Mark     uint32         // flows whose mark has these bits ...
	MarkMask uint32         // ... under this mask; 0: any mark

	Status, StatusMask uint32 // the same for the bits of Flow.Status; the kernel filters by them since Linux 5.15
}

func (f *Filter) filterFlags() (orig, reply uint32) {
	flagsOf := func(src, dst netip.AddrPort) (l uint32) {
		if f.Proto != 0 {
			l |= filterProto
		}

		for _, b := range []struct {
			on  bool
			bit uint32
		}{
			{src.Addr().IsValid(), filterSrc},
			{dst.Addr().IsValid(), filterDst},
			{src.Port() != 0, filterSrcPort},
			{dst.Port() != 0, filterDstPort},
		} {
			if b.on {
				l |= b.bit
			}
		}

		return l
	}

	orig, reply = flagsOf(f.Src, f.Dst), flagsOf(f.Reply.Src, f.Reply.Dst)
	if reply == filterProto {
		reply = 0
	}

	return orig, reply
}

func (f *Filter) addressFamily() byte {
	for _, a := range []netip.AddrPort{f.Src, f.Dst, f.Reply.Src, f.Reply.Dst} {
		if a.IsValid() || a.Addr().IsValid() {
			if a.Addr().Is6() {
				return familyIPv6
			}
			return familyIPv4
		}
	}

	if f.IPv6 {
		return familyIPv6
	}

	return familyIPv4
}

func (f *Filter) matchesFlow(fl *Flow) bool {
	one := func(want, have netip.AddrPort) bool {
		return (!want.Addr().IsValid() || want.Addr() == have.Addr()) &&
			(want.Port() == 0 || want.Port() == have.Port())
	}
	return (f.Proto == 0 || f.Proto == fl.Orig.Proto) && one(f.Src, fl.Orig.Src) && one(f.Dst, fl.Orig.Dst) &&
		one(f.Reply.Src, fl.Reply.Src) && one(f.Reply.Dst, fl.Reply.Dst) && fl.Mark&f.MarkMask == f.Mark&f.MarkMask &&
		fl.Status&f.StatusMask == f.Status&f.StatusMask
}

// FiltersIPv6 reports whether the kernel is known to filter by IPv6 addresses. Linux inverts their comparison
// (ctnetlink_filter_match_tuple) at least up to 6.18, and no longer in 7.3.
func FiltersIPv6() bool { return filtersIPv6() }

var filtersIPv6 = sync.OnceValue(func() bool {
	var major, minor int
	release, _ := os.ReadFile("/proc/sys/kernel/osrelease") // an unknown kernel counts as old
	_, _ = fmt.Sscanf(string(release), "%d.%d", &major, &minor)
	return major > 7 || major == 7 && minor >= 3
})

// Flows lists the flows that match f. A filter on ports needs a Proto. The kernel filters (since Linux 5.8; see also
// FiltersIPv6), but still walks the whole table, so batch events instead of listing for each.
func (c *Conn) Flows(ctx context.Context, f Filter) ([]Flow, error) {
	return c.listFlows(ctx, f.addressFamily(), f)
}

// VisitFlows is Flows without the list, for a caller that needs few of many flows. A nil filter selects all flows of
// both families. visit must not use c.
func (c *Conn) VisitFlows(ctx context.Context, f *Filter, visit func(Flow)) error {
	if f == nil {
		return c.visitFlows(ctx, familyAny, Filter{}, visit)
	}
	return c.visitFlows(ctx, f.addressFamily(), *f, visit)
}

func (c *Conn) listFlows(ctx context.Context, family byte, f Filter) (flows []Flow, err error) {
	err = c.visitFlows(ctx, family, f, func(flow Flow) { flows = append(flows, flow) })
	if err != nil {
		return nil, err
	}
	return flows, nil
}

func (c *Conn) visitFlows(ctx context.Context, family byte, f Filter, visit func(Flow)) error {
	if err := ctx.Err(); err != nil {
		return err
	}

	request, err := newRequest(msgGet, netlink.Request|netlink.Dump, family, f.encode())
	if err != nil {
		return fmt.Errorf("conntrack: listing flows: %w", err)
	}

	c.mu.Lock()
	defer c.mu.Unlock()

	if _, err := c.nl.Send(request); err != nil {
		return fmt.Errorf("conntrack: listing flows: %w", err)
	}

	for m, err := range c.nl.ReceiveIter() {
		var flow Flow
		if err == nil && len(m.Data) < 4 {
			continue
		}
		if err == nil {
			flow, err = decodeFlow(m.Data[4:])
		}
		if err != nil {
			return fmt.Errorf("conntrack: listing flows: %w", err)
		}

		if f.matchesFlow(&flow) { // an old kernel does not filter
			visit(flow)
		}
	}

	return nil
}

// encode returns the attributes of a dump request with which the kernel applies the filter.
func (f *Filter) encode() *netlink.AttributeEncoder {
	e := newAttrEncoder()

	orig, reply := f.filterFlags()
	if f.addressFamily() == familyIPv6 && !FiltersIPv6() { // the addresses are left to matchesFlow
		orig &^= filterSrc | filterDst
		reply &^= filterSrc | filterDst
	}

	if orig|reply != 0 {
		if orig != 0 {
			e.Nested(ctaTupleOrig, func(e *netlink.AttributeEncoder) error {
				Tuple{Proto: f.Proto, Src: f.Src, Dst: f.Dst}.encode(e, orig)
				return nil
			})
		}

		if reply != 0 {
			e.Nested(ctaTupleReply, func(e *netlink.AttributeEncoder) error {
				Tuple{Proto: f.Proto, Src: f.Reply.Src, Dst: f.Reply.Dst}.encode(e, reply)
				return nil
			})
		}

		e.Nested(ctaFilter, func(e *netlink.AttributeEncoder) error {
			e.ByteOrder = binary.NativeEndian
			e.Uint32(ctaFilterOrig, orig)
			if reply != 0 {
				e.Uint32(ctaFilterReply, reply)
			}
			return nil
		})
	}

	if f.MarkMask != 0 {
		e.Uint32(ctaMark, f.Mark)
		e.Uint32(ctaMarkMask, f.MarkMask)
	}

	if f.StatusMask != 0 {
		e.Uint32(ctaStatus, f.Status&f.StatusMask)
		e.Uint32(ctaStatusMask, f.StatusMask)
	}

	return e
}

// Delete deletes a flow's entry. A missing entry is not an error. Pass the Flow as it was listed: its ID protects a
// newer entry with the same tuple.
func (c *Conn) Delete(ctx context.Context, f Flow) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	e := newAttrEncoder()
	e.Nested(ctaTupleOrig, func(e *netlink.AttributeEncoder) error { f.Orig.encode(e, 0); return nil })
	if f.ID != 0 {
		e.Uint32(ctaID, f.ID)
	}
	return c.modifyFlow("deleting a flow", msgDelete, f.Orig, e)
}

// SetMark sets the bits of a flow's mark that mask selects. A missing flow is not an error.
func (c *Conn) SetMark(ctx context.Context, orig Tuple, mark, mask uint32) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	e := newAttrEncoder()
	e.Nested(ctaTupleOrig, func(e *netlink.AttributeEncoder) error { orig.encode(e, 0); return nil })
	e.Uint32(ctaMark, mark&mask)
	e.Uint32(ctaMarkMask, mask)
	return c.modifyFlow("marking a flow", msgNew, orig, e)
}

func (c *Conn) modifyFlow(what string, typ int, orig Tuple, e *netlink.AttributeEncoder) error {
	err := c.executeRequest(typ, netlink.Request|netlink.Acknowledge, orig.addressFamily(), e)
	if err != nil && !errors.Is(err, syscall.ENOENT) {
		return fmt.Errorf("conntrack: %s: %w", what, err)
	}
	return nil
}

func newAttrEncoder() *netlink.AttributeEncoder {
	e := netlink.NewAttributeEncoder()
	e.ByteOrder = binary.BigEndian
	return e
}

func (c *Conn) executeRequest(typ int, flags netlink.HeaderFlags, family byte, e *netlink.AttributeEncoder) error {
	request, err := newRequest(typ, flags, family, e)
	if err != nil {
		return err
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	_, err = c.nl.Execute(request)
	return err
}

func newRequest(typ int, flags netlink.HeaderFlags, family byte, e *netlink.AttributeEncoder) (netlink.Message, error) {
	body, err := e.Encode()
	return netlink.Message{
		Header: netlink.Header{Type: netlink.HeaderType(subsysCT | typ), Flags: flags},
		Data:   append([]byte{family, 0, 0, 0}, body...),
	}, err
}
