// Package rtnetlink reads the links, addresses and routes of a Linux network namespace. It compiles on every system, and [Dial]
// fails on the others.
//
// It changes nothing. Who must do that uses vishvananda/netlink, which the parts avoid because it would add two modules to each.
package rtnetlink

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
	"os"

	"github.com/mdlayher/netlink"
)

// Numbers from linux/rtnetlink.h, linux/if_link.h and linux/if_addr.h.
const (
	netlinkRoute = 0 // NETLINK_ROUTE

	getLink, getAddr, getRoute = 18, 22, 26 // RTM_GETLINK, RTM_GETADDR, RTM_GETROUTE

	linkHeader, addrHeader, routeHeader = 16, 8, 12 // the lengths of ifinfomsg, ifaddrmsg and rtmsg

	iflaAddress, iflaIfName, iflaMaster, iflaLinkInfo, iflaExtMask, iflaCarrierChanges = 1, 3, 10, 18, 29, 35

	ifaAddress, ifaLocal = 1, 2
	rtaDst, rtaOIf       = 1, 4

	skipStats = 1 << 3 // RTEXT_FILTER_SKIP_STATS
)

// RouteTypeOffset is the place of the route's type in the data of a message, for socket filters.
const RouteTypeOffset = 7

// Family is an address family.
type Family uint8

// The families, with Linux's numbers.
const (
	AnyFamily Family = 0
	IPv4      Family = 2
	IPv6      Family = 10
)

// RouteType says what becomes of a packet. The types above Multicast do not deliver it.
type RouteType uint8

// The types of routes that deliver.
const (
	Unicast RouteType = 1 + iota
	Local
	Broadcast
	Anycast
	Multicast
)

// Link is a network interface.
type Link struct {
	Index          uint32
	Name           string
	Type           uint16 // ARPHRD_…
	Flags          uint32 // IFF_…
	HardwareAddr   []byte
	Master         uint32 // the index of its bridge or bond; 0: none
	CarrierChanges uint32
	Info           []byte // the attributes in IFLA_LINKINFO, which depend on the kind of link
}

// Addr is an address of a link.
type Addr struct {
	Link  uint32
	Local netip.Addr
	// Prefix has the length of the network, and is not masked. Its address is the peer's on a point-to-point link, else Local.
	Prefix netip.Prefix
}

// Route is an entry of a routing table, or the result of a lookup.
type Route struct {
	Type     RouteType
	Protocol uint8 // RTPROT_…: who added it
	Dst      netip.Prefix
	Link     uint32 // 0: none, or several
}

// Conn is a route netlink socket. A Conn that has joined groups is for events only, as they would mix with replies.
type Conn struct{ *netlink.Conn }

// Dial opens a socket in the network namespace at a path, or in that of the calling thread if the path is empty, and joins
// multicast groups (RTNLGRP_…).
func Dial(netns string, groups ...uint32) (*Conn, error) {
	var cfg netlink.Config
	if netns != "" {
		f, err := os.Open(netns)
		if err != nil {
			return nil, fmt.Errorf("opening the network namespace: %w", err)
		}
		defer f.Close()
		cfg.NetNS = int(f.Fd())
	}
	nl, err := netlink.Dial(netlinkRoute, &cfg)
	if err != nil {
		return nil, fmt.Errorf("opening a route socket: %w", err)
	}
	for _, group := range groups {
		if err := nl.JoinGroup(group); err != nil {
			return nil, errors.Join(fmt.Errorf("joining route netlink group %d: %w", group, err), nl.Close())
		}
	}
	return &Conn{nl}, nil
}

// Links lists the interfaces. complete is false if a change interrupted the listing, which may then lack some.
func (c *Conn) Links() (links []Link, complete bool, err error) {
	request := appendAttribute(make([]byte, linkHeader), iflaExtMask, binary.NativeEndian.AppendUint32(nil, skipStats))
	return dump(c, getLink, request, parseLink)
}

// Addrs lists the addresses of all interfaces, tentative ones too. See [Conn.Links] for complete.
func (c *Conn) Addrs(f Family) (addrs []Addr, complete bool, err error) {
	return dump(c, getAddr, []byte{0: byte(f), addrHeader - 1: 0}, ParseAddr)
}

// Routes lists the routes of one type in all tables. The kernel ignores the type unless the socket has the option
// netlink.GetStrictCheck. See [Conn.Links] for complete.
func (c *Conn) Routes(f Family, t RouteType) (routes []Route, complete bool, err error) {
	return dump(c, getRoute, []byte{0: byte(f), RouteTypeOffset: byte(t), routeHeader - 1: 0}, ParseRoute)
}

// LookUpRoute returns the route that a packet to a would take, or an error if there is none. It takes about 15 µs.
func (c *Conn) LookUpRoute(a netip.Addr) (Route, error) {
	family := IPv4
	if a.Is6() {
		family = IPv6
	}
	reply, err := c.get(getRoute, appendAttribute([]byte{byte(family), byte(a.BitLen()), routeHeader - 1: 0}, rtaDst, a.AsSlice()))
	if err != nil {
		return Route{}, err
	}
	return ParseRoute(reply)
}

// HasIPv6Addr reports whether an interface has a, even as a tentative address, which has no route yet.
func (c *Conn) HasIPv6Addr(a netip.Addr) bool {
	_, err := c.get(getAddr, appendAttribute([]byte{byte(IPv6), addrHeader - 1: 0}, ifaAddress, a.AsSlice()))
	return err == nil
}

func (c *Conn) get(kind netlink.HeaderType, request []byte) ([]byte, error) {
	replies, err := c.Execute(netlink.Message{Header: netlink.Header{Type: kind, Flags: netlink.Request}, Data: request})
	if err != nil {
		return nil, err
	}
	if len(replies) != 1 {
		return nil, fmt.Errorf("%d replies to one route netlink request", len(replies))
	}
	return replies[0].Data, nil
}

func dump[T any](c *Conn, kind netlink.HeaderType, request []byte, parse func([]byte) (T, error)) (all []T, complete bool, err error) {
	replies, err := c.Execute(netlink.Message{Header: netlink.Header{Type: kind, Flags: netlink.Request | netlink.Dump}, Data: request})
	if err != nil {
		return nil, false, err
	}
	all, complete = make([]T, 0, len(replies)), true
	for _, m := range replies {
		complete = complete && m.Header.Flags&netlink.DumpInterrupted == 0
		if m.Header.Type == netlink.Done {
			continue
		}
		object, err := parse(m.Data)
		if err != nil {
			return nil, false, err
		}
		all = append(all, object)
	}
	return all, complete, nil
}

// appendAttribute requires a value whose length is a multiple of four.
func appendAttribute(b []byte, kind uint16, value []byte) []byte {
	b = binary.NativeEndian.AppendUint16(b, uint16(4+len(value)))
	return append(binary.NativeEndian.AppendUint16(b, kind), value...)
}

var errShortMessage = errors.New("a route netlink message is shorter than its header")

func attributesAfter(header int, msg []byte) (*netlink.AttributeDecoder, error) {
	if len(msg) < header {
		return nil, errShortMessage
	}
	return netlink.NewAttributeDecoder(msg[header:])
}

func parseLink(msg []byte) (Link, error) {
	attrs, err := attributesAfter(linkHeader, msg)
	if err != nil {
		return Link{}, err
	}
	l := Link{Type: binary.NativeEndian.Uint16(msg[2:]), Index: binary.NativeEndian.Uint32(msg[4:]), Flags: binary.NativeEndian.Uint32(msg[8:])}
	for attrs.Next() {
		switch attrs.Type() {
		case iflaIfName:
			l.Name = attrs.String()
		case iflaAddress:
			l.HardwareAddr = attrs.Bytes()
		case iflaMaster:
			l.Master = attrs.Uint32()
		case iflaCarrierChanges:
			l.CarrierChanges = attrs.Uint32()
		case iflaLinkInfo:
			l.Info = attrs.Bytes()
		}
	}
	return l, attrs.Err()
}

// ParseAddr parses the data of RTM_NEWADDR or RTM_DELADDR. In a family other than IP, Local and Prefix are not valid.
func ParseAddr(msg []byte) (Addr, error) {
	attrs, err := attributesAfter(addrHeader, msg)
	if err != nil {
		return Addr{}, err
	}
	a := Addr{Link: binary.NativeEndian.Uint32(msg[4:])}
	for attrs.Next() {
		switch attrs.Type() {
		case ifaLocal:
			a.Local, _ = netip.AddrFromSlice(attrs.Bytes())
		case ifaAddress:
			ip, _ := netip.AddrFromSlice(attrs.Bytes())
			a.Prefix = netip.PrefixFrom(ip, int(msg[1]))
		}
	}
	if !a.Local.IsValid() {
		a.Local = a.Prefix.Addr()
	}
	return a, attrs.Err()
}

// ParseRoute parses the data of RTM_NEWROUTE or RTM_DELROUTE.
func ParseRoute(msg []byte) (Route, error) {
	attrs, err := attributesAfter(routeHeader, msg)
	if err != nil {
		return Route{}, err
	}
	r := Route{Type: RouteType(msg[RouteTypeOffset]), Protocol: msg[5]}
	dst := netip.IPv4Unspecified() // a default route has no attribute for it
	if Family(msg[0]) == IPv6 {
		dst = netip.IPv6Unspecified()
	}
	for attrs.Next() {
		switch attrs.Type() {
		case rtaDst:
			dst, _ = netip.AddrFromSlice(attrs.Bytes())
		case rtaOIf:
			r.Link = attrs.Uint32()
		}
	}
	r.Dst = netip.PrefixFrom(dst, int(msg[1]))
	return r, attrs.Err()
}
