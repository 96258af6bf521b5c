package proxy

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
	"syscall"

	"github.com/mdlayher/netlink"
	"golang.org/x/net/bpf"
	"golang.org/x/sys/unix"

	"github.com/clusterparts/clusterparts/internal/rtnetlink"
)

// localAddrs finds out from the kernel's routes which addresses are local to a network namespace. It is not safe for
// concurrent use, nor are the functions that it returns.
//
// A route lookup takes about 15 µs, and most addresses are not local. So it looks up only candidates: addresses covered
// by a local route, and IPv6 addresses that have no route yet because of duplicate address detection. It lists these
// once and then follows netlink events. The kernel queues the event before it acknowledges a new address, so none is
// missed.
type localAddrs struct {
	nl, events *rtnetlink.Conn
	raw        syscall.RawConn // of events
	buf        []byte

	candidates map[netip.Prefix]bool // may include prefixes that are no longer local; nil if they must be listed again
	lengths    [129]bool             // the prefix lengths in candidates
	listed     int                   // number of candidates at the last listing
	version    uint64                // counts the messages about candidates
}

// The route types that count as local: local, broadcast, anycast and multicast.
const firstLocalType, lastLocalType = rtnetlink.Local, rtnetlink.Multicast

// limitedBroadcast is a broadcast address that has no route.
var limitedBroadcast = netip.MustParsePrefix("255.255.255.255/32")

// openLocalAddrs opens the sockets in the network namespace at a path, or in that of the calling thread if the path is
// empty.
func openLocalAddrs(netns string) (*localAddrs, error) {
	c := &localAddrs{buf: make([]byte, 1<<13)}
	if err := c.openRouteSockets(netns); err != nil {
		return nil, errors.Join(fmt.Errorf("following local addresses: %w", err), c.Close())
	}
	return c, nil
}

func (c *localAddrs) openRouteSockets(netns string) (err error) {
	c.nl, err = rtnetlink.Dial(netns)
	if err != nil {
		return fmt.Errorf("opening a netlink socket: %w", err)
	}

	if err = c.nl.SetOption(netlink.GetStrictCheck, true); err != nil { // otherwise dumps ignore the route type
		return fmt.Errorf("enabling strict checks of netlink requests: %w", err)
	}

	c.events, err = rtnetlink.Dial(netns)
	if err != nil {
		return fmt.Errorf("opening a netlink socket for events: %w", err)
	}

	// Filter out other routes, which may change many times a second on a router.
	// BPF loads are big-endian.
	newAddr := binary.BigEndian.Uint16(binary.NativeEndian.AppendUint16(nil, unix.RTM_NEWADDR))
	filter, err := bpf.Assemble([]bpf.Instruction{
		bpf.LoadAbsolute{Off: 4, Size: 2}, // nlmsg_type
		bpf.JumpIf{Cond: bpf.JumpEqual, Val: uint32(newAddr), SkipTrue: 3},
		bpf.LoadAbsolute{Off: unix.SizeofNlMsghdr + rtnetlink.RouteTypeOffset, Size: 1},
		bpf.JumpIf{Cond: bpf.JumpLessThan, Val: uint32(firstLocalType), SkipTrue: 2},
		bpf.JumpIf{Cond: bpf.JumpGreaterThan, Val: uint32(lastLocalType), SkipTrue: 1},
		bpf.RetConstant{Val: 1 << 16},
		bpf.RetConstant{Val: 0},
	})
	if err != nil {
		return fmt.Errorf("assembling the filter for route events: %w", err)
	}
	if err := c.events.SetBPF(filter); err != nil {
		return fmt.Errorf("attaching the filter for route events: %w", err)
	}

	for _, group := range []uint32{unix.RTNLGRP_IPV4_ROUTE, unix.RTNLGRP_IPV6_ROUTE, unix.RTNLGRP_IPV6_IFADDR} {
		if err := c.events.JoinGroup(group); err != nil {
			return fmt.Errorf("joining netlink group %d: %w", group, err)
		}
	}

	c.raw, err = c.events.SyscallConn()
	return err
}

func (c *localAddrs) Close() error {
	var errs []error
	for _, s := range []*rtnetlink.Conn{c.nl, c.events} {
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
		case got != nil, n < unix.SizeofNlMsghdr, !c.applyEvent(binary.NativeEndian.Uint16(c.buf[4:]),
			c.buf[unix.SizeofNlMsghdr:n]):
			c.candidates = nil // events were lost; the next listing supersedes the rest of the queue
		}
	}
}

// listCandidates dumps all local routes and IPv6 addresses. If that fails, every address is a candidate until the next
// change.
func (c *localAddrs) listCandidates() {
	c.candidates, c.lengths = map[netip.Prefix]bool{}, [129]bool{}
	c.addCandidate(limitedBroadcast)

	addrs, _, failed := c.nl.Addrs(rtnetlink.IPv6)
	for _, a := range addrs {
		c.addCandidateAddr(a)
	}

	for t := firstLocalType; t <= lastLocalType && failed == nil; t++ {
		for _, family := range []rtnetlink.Family{rtnetlink.IPv4, rtnetlink.IPv6} {
			routes, _, err := c.nl.Routes(family, t, 0)
			failed = errors.Join(failed, err)
			for _, r := range routes {
				c.addCandidate(r.Dst)
			}
		}
	}

	c.listed = len(c.candidates)
	if failed != nil {
		c.candidates = nil
	}
}

// applyEvent records a route or address message, even one about a deletion. It returns false if the message is
// malformed.
func (c *localAddrs) applyEvent(kind uint16, msg []byte) bool {
	if kind == unix.RTM_NEWADDR {
		a, err := rtnetlink.ParseAddr(msg)
		c.addCandidateAddr(a)
		return err == nil
	}
	r, err := rtnetlink.ParseRoute(msg)
	c.addCandidate(r.Dst)
	return err == nil
}

func (c *localAddrs) addCandidateAddr(a rtnetlink.Addr) {
	c.addCandidate(netip.PrefixFrom(a.Local, a.Local.BitLen()))
}

func (c *localAddrs) addCandidate(p netip.Prefix) {
	c.version++
	if p.IsValid() && c.candidates != nil {
		c.candidates[p.Masked()], c.lengths[p.Bits()] = true, true
	}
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
	if a.Is6() && c.nl.HasIPv6Addr(a) {
		return true
	}
	r, err := c.nl.LookUpRoute(a)
	return err == nil && r.Type >= firstLocalType && r.Type <= lastLocalType
}
