package proxy

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"slices"
	"syscall"

	"github.com/mdlayher/netlink"
	"golang.org/x/net/bpf"
	"golang.org/x/sys/unix"
)

// localAddrs finds out from the kernel's routes which addresses are local to a network namespace. It is not safe for
// concurrent use, nor are the functions that it returns.
//
// A route lookup takes about 15 µs, and most addresses are not local. So it looks up only candidates: addresses covered by a
// local route, and IPv6 addresses that have no route yet because of duplicate address detection. It lists these once and
// then follows netlink events. The kernel queues the event before it acknowledges a new address, so none is missed.
type localAddrs struct {
	nl, events *netlink.Conn
	raw        syscall.RawConn // of events
	buf        []byte

	candidates map[netip.Prefix]bool // may include prefixes that are no longer local; nil if they must be listed again
	lengths    [129]bool             // the prefix lengths in candidates
	listed     int                   // number of candidates at the last listing
	version    uint64                // counts the messages about candidates
}

// A message about a route or an address is a header (rtmsg, ifaddrmsg), which begins with the family, and attributes.
const (
	rtmsg       = unix.SizeofRtMsg
	ifaddrmsg   = unix.SizeofIfAddrmsg
	rtmsgDstLen = 1 // offset of the prefix length in rtmsg
	rtmsgType   = 7 // offset of the route type
)

// The route types that count as local: local, broadcast, anycast and multicast.
const firstLocalType, lastLocalType = unix.RTN_LOCAL, unix.RTN_MULTICAST

// limitedBroadcast is a broadcast address that has no route.
var limitedBroadcast = netip.MustParsePrefix("255.255.255.255/32")

// openLocalAddrs opens the sockets in the network namespace at a path, or in that of the calling thread if the path is
// empty.
func openLocalAddrs(netns string) (*localAddrs, error) {
	var cfg netlink.Config
	if netns != "" {
		f, err := os.Open(netns)
		if err != nil {
			return nil, fmt.Errorf("opening the network namespace: %w", err)
		}
		defer f.Close()
		cfg.NetNS = int(f.Fd())
	}
	c := &localAddrs{buf: make([]byte, 1<<13)}
	if err := c.openRouteSockets(&cfg); err != nil {
		return nil, errors.Join(fmt.Errorf("opening route sockets: %w", err), c.Close())
	}
	return c, nil
}

func (c *localAddrs) openRouteSockets(cfg *netlink.Config) (err error) {
	if c.nl, err = netlink.Dial(unix.NETLINK_ROUTE, cfg); err != nil {
		return err
	}
	if err = c.nl.SetOption(netlink.GetStrictCheck, true); err != nil { // otherwise dumps ignore the route type
		return err
	}
	if c.events, err = netlink.Dial(unix.NETLINK_ROUTE, cfg); err != nil {
		return err
	}
	// Filter out other routes, which may change many times a second on a router.
	newAddr := binary.BigEndian.Uint16(binary.NativeEndian.AppendUint16(nil, unix.RTM_NEWADDR)) // BPF loads are big-endian
	filter, err := bpf.Assemble([]bpf.Instruction{
		bpf.LoadAbsolute{Off: 4, Size: 2}, // nlmsg_type
		bpf.JumpIf{Cond: bpf.JumpEqual, Val: uint32(newAddr), SkipTrue: 3},
		bpf.LoadAbsolute{Off: unix.SizeofNlMsghdr + rtmsgType, Size: 1},
		bpf.JumpIf{Cond: bpf.JumpLessThan, Val: firstLocalType, SkipTrue: 2},
		bpf.JumpIf{Cond: bpf.JumpGreaterThan, Val: lastLocalType, SkipTrue: 1},
		bpf.RetConstant{Val: 1 << 16},
		bpf.RetConstant{Val: 0},
	})
	if err == nil {
		err = c.events.SetBPF(filter)
	}
	for _, group := range []uint32{unix.RTNLGRP_IPV4_ROUTE, unix.RTNLGRP_IPV6_ROUTE, unix.RTNLGRP_IPV6_IFADDR} {
		if err == nil {
			err = c.events.JoinGroup(group)
		}
	}
	if err == nil {
		c.raw, err = c.events.SyscallConn()
	}
	return err
}

func (c *localAddrs) Close() error {
	var errs []error
	for _, s := range []*netlink.Conn{c.nl, c.events} {
		if s != nil {
			errs = append(errs, s.Close())
		}
	}
	return errors.Join(errs...)
}

// localAddrChecker returns a function, valid for one change, that reports whether an address is local or a broadcast
// address. An address without a route is neither.
func (c *localAddrs) localAddrChecker() func(netip.Addr) bool {
	refreshed := false
	return func(a netip.Addr) bool {
		if !refreshed {
			c.refreshCandidates()
			refreshed = true
		}
		return c.isCandidate(a) && c.lookUpRoute(a)
	}
}

// refreshCandidates applies pending events.
func (c *localAddrs) refreshCandidates() {
	c.drainEvents()
	if c.candidates == nil || len(c.candidates) > 2*c.listed+1000 { // candidates are never removed individually
		c.listCandidates()
	}
}

func (c *localAddrs) drainEvents() {
	for {
		var n int
		var got error
		err := c.raw.Control(func(fd uintptr) { n, _, got = unix.Recvfrom(int(fd), c.buf, unix.MSG_DONTWAIT) })
		switch {
		case errors.Is(got, unix.EINTR):
		case errors.Is(got, unix.EAGAIN):
			return
		case err != nil, got != nil && !errors.Is(got, unix.ENOBUFS):
			c.candidates = nil
			return
		case got != nil, n < unix.SizeofNlMsghdr, !c.addCandidate(binary.NativeEndian.Uint16(c.buf[4:]), c.buf[unix.SizeofNlMsghdr:n]):
			c.candidates = nil // events were lost; the next listing supersedes the rest of the queue
		}
	}
}

// listCandidates dumps all local routes and IPv6 addresses. If that fails, every address is a candidate until the next
// change.
func (c *localAddrs) listCandidates() {
	c.candidates, c.lengths = map[netip.Prefix]bool{limitedBroadcast: true}, [129]bool{32: true}
	ask := func(kind uint16, header []byte) bool {
		msgs, err := c.nl.Execute(netlink.Message{Header: netlink.Header{Type: netlink.HeaderType(kind), Flags: netlink.Request | netlink.Dump}, Data: header})
		return err == nil && !slices.ContainsFunc(msgs, func(m netlink.Message) bool { return !c.addCandidate(uint16(m.Header.Type), m.Data) })
	}
	complete := ask(unix.RTM_GETADDR, []byte{0: unix.AF_INET6, ifaddrmsg - 1: 0})
	for t := byte(firstLocalType); t <= lastLocalType; t++ {
		for _, family := range []byte{unix.AF_INET, unix.AF_INET6} {
			complete = complete && ask(unix.RTM_GETROUTE, []byte{0: family, rtmsgType: t, rtmsg - 1: 0})
		}
	}
	if c.listed = len(c.candidates); !complete {
		c.candidates = nil
	}
}

// addCandidate records a route or address message, even one about a deletion. It returns false if the message is malformed.
func (c *localAddrs) addCandidate(kind uint16, msg []byte) bool {
	c.version++
	header := rtmsg
	if kind == unix.RTM_NEWADDR {
		header = ifaddrmsg
	}
	if len(msg) < header {
		return false
	}
	ad, err := netlink.NewAttributeDecoder(msg[header:])
	if err != nil {
		return false
	}
	put := func(a netip.Addr, bits int) {
		if p, err := a.Prefix(bits); err == nil && c.candidates != nil {
			c.candidates[p], c.lengths[bits] = true, true
		}
	}
	to := netip.IPv4Unspecified()
	if msg[0] == unix.AF_INET6 {
		to = netip.IPv6Unspecified()
	}
	for ad.Next() {
		a, ok := netip.AddrFromSlice(ad.Bytes())
		switch t := ad.Type(); {
		case !ok:
		case header == ifaddrmsg && (t == unix.IFA_ADDRESS || t == unix.IFA_LOCAL): // IFA_ADDRESS may be the peer's
			put(a, a.BitLen())
		case header == rtmsg && t == unix.RTA_DST:
			to = a
		}
	}
	if header == rtmsg {
		put(to, int(msg[rtmsgDstLen]))
	}
	return ad.Err() == nil
}

func (c *localAddrs) isCandidate(a netip.Addr) bool {
	if c.candidates == nil {
		return true
	}
	for bits, any := range c.lengths[:a.BitLen()+1] {
		if !any {
			continue
		}
		if p, err := a.Prefix(bits); err == nil && c.candidates[p] {
			return true
		}
	}
	return false
}

func (c *localAddrs) lookUpRoute(a netip.Addr) bool {
	e := netlink.NewAttributeEncoder()
	e.Bytes(unix.RTA_DST, a.AsSlice()) // or IFA_ADDRESS, which is the same
	attrs, err := e.Encode()
	if err != nil {
		return false
	}
	get := func(kind netlink.HeaderType, header []byte) []byte {
		msgs, err := c.nl.Execute(netlink.Message{Header: netlink.Header{Type: kind, Flags: netlink.Request}, Data: append(header, attrs...)})
		if err != nil || len(msgs) != 1 {
			return nil
		}
		return msgs[0].Data
	}
	family := byte(unix.AF_INET)
	if a.Is6() {
		if family = unix.AF_INET6; get(unix.RTM_GETADDR, []byte{0: family, ifaddrmsg - 1: 0}) != nil {
			return true
		}
	}
	route := get(unix.RTM_GETROUTE, []byte{0: family, rtmsgDstLen: byte(a.BitLen()), rtmsg - 1: 0})
	return len(route) >= rtmsg && route[rtmsgType] >= firstLocalType && route[rtmsgType] <= lastLocalType
}
