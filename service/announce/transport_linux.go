package announce

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"slices"
	"syscall"

	"github.com/mdlayher/socket"
	"golang.org/x/net/bpf"
	"golang.org/x/sys/unix"

	"github.com/clusterparts/clusterparts/internal/rtnetlink"
)

// socketTransport is the transport of one network namespace. Its packet sockets are not bound to an interface, so they
// cover new interfaces and survive removed ones.
//
// Solicitations are read from a packet socket. An ICMPv6 socket receives only packets for the kernel's own addresses
// and groups, and would miss the unicast probes that neighbours send to the announced address.
type socketTransport struct {
	arp, nd *socket.Conn
	groups  *socket.Conn    // holds the group memberships, which the kernel reports by MLD; nil without IPv6
	rtnl    *rtnetlink.Conn // lists interfaces and addresses
	events  *rtnetlink.Conn
	files   []interface{ Close() error }

	followsRoutes bool // events has joined the groups for routes
}

func openTransport(netns string) (transport, error) {
	s := &socketTransport{}
	if err := s.openSockets(netns); err != nil {
		return nil, errors.Join(err, s.close())
	}
	return s, nil
}

func (s *socketTransport) openSockets(netns string) (err error) {
	var fd int
	if netns != "" {
		f, err := os.Open(netns)
		if err != nil {
			return fmt.Errorf("opening the network namespace: %w", err)
		}
		defer f.Close()
		fd = int(f.Fd())
	}

	s.arp, err = s.openPacketSocket(fd, unix.ETH_P_ARP, nil)
	if err != nil {
		return fmt.Errorf("opening the socket for ARP: %w", err)
	}

	s.nd, err = s.openPacketSocket(fd, unix.ETH_P_IPV6, neighbourDiscoveryFilter())
	if err != nil {
		return fmt.Errorf("opening the socket for neighbour discovery: %w", err)
	}

	s.groups, err = socket.Socket(unix.AF_INET6, unix.SOCK_DGRAM, 0, "announce", &socket.Config{NetNS: fd})
	if err == nil {
		s.files = append(s.files, s.groups)
	} else if !errors.Is(err, unix.EAFNOSUPPORT) {
		return fmt.Errorf("opening the socket for multicast groups: %w", err)
	}

	s.rtnl, err = rtnetlink.Dial(netns)
	if err != nil {
		return fmt.Errorf("opening the netlink socket that lists interfaces: %w", err)
	}
	s.files = append(s.files, s.rtnl)

	s.events, err = rtnetlink.Dial(netns, unix.RTNLGRP_LINK, unix.RTNLGRP_IPV4_IFADDR, unix.RTNLGRP_IPV6_IFADDR)
	if err != nil {
		return fmt.Errorf("subscribing to changes of interfaces: %w", err)
	}
	s.files = append(s.files, s.events)

	return nil
}

// openPacketSocket opens a socket for one EtherType. The filter is attached before the socket receives anything.
func (s *socketTransport) openPacketSocket(netns int, proto uint16, filter []bpf.RawInstruction) (*socket.Conn, error) {
	c, err := socket.Socket(unix.AF_PACKET, unix.SOCK_DGRAM, 0, "announce", &socket.Config{NetNS: netns})
	if err != nil {
		return nil, err
	}

	s.files = append(s.files, c)
	_ = c.SetWriteBuffer(4 << 20) // many addresses may be announced at once
	if filter != nil {
		if err := c.SetBPF(filter); err != nil {
			return nil, err
		}
	}

	return c, c.Bind(&unix.SockaddrLinklayer{Protocol: toNetworkOrder(proto)})
}

// neighbourDiscoveryFilter passes only neighbour solicitations and advertisements.
func neighbourDiscoveryFilter() []bpf.RawInstruction {
	p, err := bpf.Assemble([]bpf.Instruction{
		bpf.LoadAbsolute{Off: 6, Size: 1}, // next header
		bpf.JumpIf{Cond: bpf.JumpNotEqual, Val: icmpv6, SkipTrue: 4},
		bpf.LoadAbsolute{Off: ipLen, Size: 1}, // type
		bpf.JumpIf{Cond: bpf.JumpEqual, Val: typeSolicitation, SkipTrue: 1},
		bpf.JumpIf{Cond: bpf.JumpNotEqual, Val: typeAdvertisement, SkipTrue: 1},
		bpf.RetConstant{Val: 1 << 16},
		bpf.RetConstant{Val: 0},
	})
	if err != nil {
		return nil // cannot happen: the program is constant
	}

	return p
}

// toNetworkOrder is htons.
func toNetworkOrder(n uint16) uint16 {
	return binary.NativeEndian.Uint16(binary.BigEndian.AppendUint16(nil, n))
}

func (s *socketTransport) close() error {
	var errs []error
	for _, f := range s.files {
		errs = append(errs, f.Close())
	}
	return errors.Join(errs...)
}

func (s *socketTransport) receiveMessage(ipv6 bool) (message, error) {
	c := s.arp
	if ipv6 {
		c = s.nd
	}

	b := make([]byte, 1500)
	for {
		n, from, err := c.Recvfrom(context.Background(), b, 0)
		if err != nil {
			return message{}, err
		}

		ll, ok := from.(*unix.SockaddrLinklayer)
		if !ok || ll.Halen != 6 || ll.Pkttype == unix.PACKET_OTHERHOST || ll.Pkttype == unix.PACKET_OUTGOING {
			continue
		}

		var m message
		if ipv6 {
			m, ok = parseND(b[:n], mac(ll.Addr[:]))
		} else {
			m, ok = parseARP(b[:n])
		}

		if ok {
			m.link = ll.Ifindex
			return m, nil
		}
	}
}

// sendPacket never blocks, so a congested link does not delay the others.
func (s *socketTransport) sendPacket(p packet) error {
	c, to := s.arp, &unix.SockaddrLinklayer{Protocol: toNetworkOrder(unix.ETH_P_ARP), Ifindex: p.link, Halen: 6}
	if p.ipv6 {
		c, to.Protocol = s.nd, toNetworkOrder(unix.ETH_P_IPV6)
	}

	copy(to.Addr[:], p.to[:])
	raw, err := c.SyscallConn()
	if err != nil {
		return err
	}

	var sent error
	err = raw.Control(func(fd uintptr) { sent = unix.Sendto(int(fd), p.data, unix.MSG_DONTWAIT, to) })
	return errors.Join(err, sent)
}

func (s *socketTransport) joinGroup(group netip.Addr, link int) error {
	return s.setMembership(unix.IPV6_JOIN_GROUP, group, link)
}

// leaveGroup ignores errors: if the interface is gone, so is the membership.
func (s *socketTransport) leaveGroup(group netip.Addr, link int) {
	_ = s.setMembership(unix.IPV6_LEAVE_GROUP, group, link)
}

// forgetNeighbour ignores errors: there is usually no entry, and CAP_NET_ADMIN is optional.
func (s *socketTransport) forgetNeighbour(addr netip.Addr, link int) {
	_ = s.rtnl.DeleteNeighbour(uint32(link), addr)
}

func (s *socketTransport) setMembership(opt int, group netip.Addr, link int) error {
	if s.groups == nil {
		return fmt.Errorf("no IPv6 in the kernel: %w", errors.ErrUnsupported)
	}

	raw, err := s.groups.SyscallConn()
	if err != nil {
		return err
	}

	var set error
	err = raw.Control(func(fd uintptr) {
		set = unix.SetsockoptIPv6Mreq(int(fd), unix.IPPROTO_IPV6, opt, &unix.IPv6Mreq{
			Multiaddr: group.As16(),
			Interface: uint32(link),
		})
	})

	return errors.Join(err, os.NewSyscallError("setsockopt", set))
}

func (s *socketTransport) waitLinkChange() error {
	_, err := s.events.Receive()
	if errors.Is(err, syscall.ENOBUFS) {
		return nil // events were lost, so something has changed
	}
	return err
}

// listLinks lists all interfaces with their addresses, retrying if a change interrupts the dump.
func (s *socketTransport) listLinks() ([]link, error) {
	for range 10 {
		all, complete, err := s.dumpLinks()
		if complete || err != nil {
			return all, err
		}
	}
	return nil, errors.New("the listing was repeatedly interrupted by changes")
}

func (s *socketTransport) dumpLinks() (all []link, complete bool, err error) {
	links, allLinks, err := s.rtnl.Links()
	if err != nil {
		return nil, false, err
	}

	addrs, allAddrs, err := s.rtnl.Addrs(rtnetlink.AnyFamily)
	if err != nil {
		return nil, false, err
	}

	at := map[uint32]int{}
	for i, from := range links {
		const running = unix.IFF_UP | unix.IFF_RUNNING
		l := link{index: int(from.Index), name: from.Name, carrierChanges: from.CarrierChanges}
		l.active = from.Type == unix.ARPHRD_ETHER && from.Flags&(running|unix.IFF_NOARP) == running
		if len(from.HardwareAddr) == len(l.mac) {
			l.mac = mac(from.HardwareAddr)
		}
		all, at[from.Index] = append(all, l), i
	}

	for _, a := range addrs {
		if i, ok := at[a.Link]; ok && a.Local.IsValid() {
			all[i].addrs = append(all[i].addrs, a.Local)
			if a.Prefix.IsValid() {
				all[i].networks = append(all[i].networks, a.Prefix.Masked())
			}
		}
	}

	return all, allLinks && allAddrs, s.findShadowedNetworks(all)
}

// findShadowedNetworks sets link.shadowed. It follows the routes once there are two links in one subnet; routes may
// change all the time, and matter only then.
func (s *socketTransport) findShadowedNetworks(all []link) error {
	sharing := map[netip.Prefix][]*link{}
	for i := range all {
		l := &all[i]
		for _, p := range l.networks {
			if l.active && p.Addr().IsGlobalUnicast() && !p.IsSingleIP() && !slices.Contains(sharing[p], l) {
				sharing[p] = append(sharing[p], l)
			}
		}
	}

	for network, links := range sharing {
		if len(links) < 2 {
			continue
		}
		if err := s.followRoutes(); err != nil {
			return fmt.Errorf("subscribing to changes of routes: %w", err)
		}

		routed := s.findRoutedLink(network)
		for _, l := range links {
			if l.index != routed {
				l.shadowed = append(l.shadowed, network)
			}
		}
	}

	return nil
}

func (s *socketTransport) followRoutes() error {
	if s.followsRoutes {
		return nil
	}

	err := errors.Join(s.events.JoinGroup(unix.RTNLGRP_IPV4_ROUTE), s.events.JoinGroup(unix.RTNLGRP_IPV6_ROUTE))
	s.followsRoutes = err == nil
	return err
}

// findRoutedLink returns the index of the link through which the kernel reaches a subnet, or 0. It asks for the first
// address that is neither local nor behind a gateway.
func (s *socketTransport) findRoutedLink(network netip.Prefix) int {
	const maxLookups = 16
	a := network.Addr().Next()
	for i := 0; i < maxLookups && network.Contains(a); i++ {
		route, err := s.rtnl.LookUpRoute(a)
		if err == nil && route.Type == rtnetlink.Unicast && !route.Gateway.IsValid() {
			return int(route.Link)
		}
		a = a.Next()
	}

	return 0
}
