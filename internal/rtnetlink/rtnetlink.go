// Package rtnetlink reads and changes the links, addresses and routes of a Linux network namespace. The reading half
// compiles on every system, and [Dial] fails on the others. An error of the kernel wraps its syscall.Errno.
//
// It has only what this module needs, where vishvananda/netlink would add two modules and half a megabyte to each
// program. The tests use that library as their oracle.
package rtnetlink

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"slices"

	"github.com/mdlayher/netlink"
)

// Numbers from linux/rtnetlink.h, linux/if_link.h and linux/if_addr.h.
const (
	netlinkRoute = 0 // NETLINK_ROUTE

	getLink, getAddr, getRoute = 18, 22, 26 // RTM_GETLINK, RTM_GETADDR, RTM_GETROUTE

	linkHeader, addrHeader, routeHeader = 16, 8, 12 // the lengths of ifinfomsg, ifaddrmsg and rtmsg

	iflaAddress, iflaIfName, iflaMTU, iflaMaster, iflaOperState, iflaLinkInfo = 1, 3, 4, 10, 16, 18
	iflaLink, iflaIfAlias, iflaExtMask, iflaCarrierChanges, iflaLinkNetNSID   = 5, 20, 29, 35, 37

	ifaAddress, ifaLocal, ifaFlags, ifaTargetNetNSID = 1, 2, 8, 10
	rtaDst, rtaOIf, rtaGateway, rtaPriority          = 1, 4, 5, 6
	rtaMultipath, rtaVia                             = 9, 18

	rtaEncapType, rtaEncap, encapIPv4, encapIPv6 = 21, 22, 2, 4
	tunnelID, tunnelDst, tunnelSrc, tunnelFlags  = 1, 2, 3, 6 // LWTUNNEL_IP_…, and the same for IPv6

	operUp        = 6      // IF_OPER_UP
	tableMain     = 254    // RT_TABLE_MAIN
	nextHopOnLink = 4      // RTNH_F_ONLINK
	skipStats     = 1 << 3 // RTEXT_FILTER_SKIP_STATS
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

func familyOf(a netip.Addr) Family {
	if a.Is6() {
		return IPv6
	}
	return IPv4
}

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
	MTU            uint32
	HardwareAddr   []byte
	Alias          string
	Sends          bool   // its operational state is up
	PeerNamespace  int    // the NamespaceID of the other end of a veth; -1: none
	Parent         uint32 // the index of the link under it, or of a veth's other end, in PeerNamespace; 0: none
	Master         uint32 // the index of its bridge or bond; 0: none
	CarrierChanges uint32
	Info           []byte // the attributes in IFLA_LINKINFO, which depend on the kind of link
}

// Driver returns the kind of a virtual link, such as "veth" or "bridge".
func (l Link) Driver() string {
	const infoKind = 1 // IFLA_INFO_KIND
	return string(bytes.TrimRight(findAttribute(l.Info, infoKind), "\x00"))
}

// NFCalls returns the options nf_call_iptables and nf_call_ip6tables of a bridge.
func (l Link) NFCalls() (calls [2]bool) {
	const infoData, callIPTables = 2, 36 // IFLA_INFO_DATA, IFLA_BR_NF_CALL_IPTABLES; that of IPv6 follows
	for i := range calls {
		value := findAttribute(findAttribute(l.Info, infoData), callIPTables+uint16(i))
		calls[i] = len(value) > 0 && value[0] != 0
	}
	return calls
}

func findAttribute(data []byte, kind uint16) []byte {
	attrs, err := netlink.NewAttributeDecoder(data)
	for err == nil && attrs.Next() {
		if attrs.Type() == kind {
			return attrs.Bytes()
		}
	}
	return nil
}

// Addr is an address of a link.
type Addr struct {
	Link  uint32
	Local netip.Addr
	// Prefix has the length of the network, and is not masked. Its address is the peer's on a point-to-point link, else
	// Local.
	Prefix netip.Prefix
	Scope  uint8  // RT_SCOPE_…
	Flags  uint32 // IFA_F_…
}

// Route is an entry of a routing table, or the result of a lookup.
type Route struct {
	Type     RouteType
	Protocol uint8 // RTPROT_…: who added it
	Dst      netip.Prefix
	Link     uint32     // 0: none, several, or a nexthop object that the kernel does not expand
	Gateway  netip.Addr // of several, the first; in a listed route, it can be of the other family
	OnLink   bool       // Gateway counts as a neighbour on Link
	Metric   uint32
	Main     bool // it is in the main table
	Tunnel   Tunnel
}

// Tunnel has the outer header of a route's packets, for a link such as that of [Conn.AddVXLAN]. The zero value is none.
type Tunnel struct {
	ID       uint64
	Src, Dst netip.Addr // the kernel chooses a zero Src
}

func parseTunnel(encap []byte) (t Tunnel) {
	attrs, err := netlink.NewAttributeDecoder(encap)
	for err == nil && attrs.Next() {
		value := attrs.Bytes()
		switch addr, _ := netip.AddrFromSlice(value); {
		case attrs.Type() == tunnelID && len(value) == 8:
			t.ID = binary.BigEndian.Uint64(value)
		case attrs.Type() == tunnelDst:
			t.Dst = addr
		case attrs.Type() == tunnelSrc && !addr.IsUnspecified():
			t.Src = addr
		}
	}

	return t
}

// Conn is a route netlink socket. A Conn that has joined groups is for events only, as they would mix with replies.
type Conn struct{ *netlink.Conn }

// Dial opens a socket in the network namespace at a path, or in that of the calling thread if the path is empty, and
// joins multicast groups (RTNLGRP_…).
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
	return dump(c, getLink, appendUint32(make([]byte, linkHeader), iflaExtMask, skipStats), parseLink)
}

// Link returns the interface with that name, or ENODEV.
func (c *Conn) Link(name string) (Link, error) {
	reply, err := c.get(getLink, appendString(make([]byte, linkHeader), iflaIfName, name))
	if err != nil {
		return Link{}, err
	}
	return parseLink(reply)
}

// Addrs lists the addresses of all interfaces, tentative ones too. See [Conn.Links] for complete.
func (c *Conn) Addrs(f Family) (addrs []Addr, complete bool, err error) {
	return dump(c, getAddr, []byte{0: byte(f), addrHeader - 1: 0}, ParseAddr)
}

// PeerAddrs is [Conn.Addrs] for both families in the namespace that a link has as its PeerNamespace. It needs
// CAP_NET_ADMIN there, and a socket with the option netlink.GetStrictCheck.
func (c *Conn) PeerAddrs(namespace int) (addrs []Addr, complete bool, err error) {
	for _, f := range []Family{IPv4, IPv6} {
		request := appendUint32([]byte{0: byte(f), addrHeader - 1: 0}, ifaTargetNetNSID, uint32(namespace))
		some, complete, err := dump(c, getAddr, request, ParseAddr)
		if err != nil || !complete {
			return nil, false, err
		}
		addrs = append(addrs, some...)
	}
	return addrs, true, nil
}

// Routes lists the routes of a family, a type and a protocol in all tables. A type or protocol of 0 matches any. The
// kernel sends all routes, perhaps a million, unless the socket has the option netlink.GetStrictCheck. See [Conn.Links]
// for complete.
func (c *Conn) Routes(f Family, t RouteType, protocol uint8) (routes []Route, complete bool, err error) {
	request := []byte{0: byte(f), 5: protocol, RouteTypeOffset: byte(t), routeHeader - 1: 0}
	routes, complete, err = dump(c, getRoute, request, ParseRoute)
	return slices.DeleteFunc(routes, func(r Route) bool { // a kernel without IPv6 answers with the other families
		return familyOf(r.Dst.Addr()) != f || t != 0 && r.Type != t || protocol != 0 && r.Protocol != protocol
	}), complete, err
}

// LookUpRoute returns the route that a packet to a would take, or an error if there is none. It takes about 15 µs.
func (c *Conn) LookUpRoute(a netip.Addr) (Route, error) {
	reply, err := c.get(getRoute,
		appendAttribute([]byte{byte(familyOf(a)), byte(a.BitLen()), routeHeader - 1: 0}, rtaDst, a.AsSlice()))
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
	replies, err := c.Execute(netlink.Message{
		Header: netlink.Header{Type: kind, Flags: netlink.Request},
		Data:   request,
	})
	if err != nil {
		return nil, err
	}
	if len(replies) != 1 {
		return nil, fmt.Errorf("%d replies to one route netlink request", len(replies))
	}

	return replies[0].Data, nil
}

func dump[T any](
	c *Conn, kind netlink.HeaderType, request []byte, parse func([]byte) (T, error),
) (all []T, complete bool, err error) {
	replies, err := c.Execute(netlink.Message{
		Header: netlink.Header{Type: kind, Flags: netlink.Request | netlink.Dump},
		Data:   request,
	})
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

func appendAttribute(b []byte, kind uint16, value []byte) []byte {
	b = binary.NativeEndian.AppendUint16(b, uint16(4+len(value)))
	b = append(binary.NativeEndian.AppendUint16(b, kind), value...)
	return append(b, make([]byte, -len(value)&3)...)
}

func appendUint32(b []byte, kind uint16, n uint32) []byte {
	return appendAttribute(b, kind, binary.NativeEndian.AppendUint32(nil, n))
}

func appendString(b []byte, kind uint16, s string) []byte {
	return appendAttribute(b, kind, []byte(s+"\x00"))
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

	l := Link{
		Type:  binary.NativeEndian.Uint16(msg[2:]),
		Index: binary.NativeEndian.Uint32(msg[4:]),
		Flags: binary.NativeEndian.Uint32(msg[8:]),
	}

	l.PeerNamespace = -1
	for attrs.Next() {
		switch attrs.Type() {
		case iflaMTU:
			l.MTU = attrs.Uint32()
		case iflaIfAlias:
			l.Alias = attrs.String()
		case iflaOperState:
			l.Sends = attrs.Uint8() == operUp
		case iflaLinkNetNSID:
			l.PeerNamespace = int(attrs.Int32())
		case iflaIfName:
			l.Name = attrs.String()
		case iflaAddress:
			l.HardwareAddr = attrs.Bytes()
		case iflaLink:
			l.Parent = attrs.Uint32()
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

	a := Addr{Flags: uint32(msg[2]), Scope: msg[3], Link: binary.NativeEndian.Uint32(msg[4:])}
	for attrs.Next() {
		switch attrs.Type() {
		case ifaFlags:
			a.Flags = attrs.Uint32()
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

	r := Route{Type: RouteType(msg[RouteTypeOffset]), Protocol: msg[5], Main: msg[4] == tableMain}
	r.OnLink = binary.NativeEndian.Uint32(msg[8:])&nextHopOnLink != 0

	dst := netip.IPv4Unspecified() // a default route has no attribute for it
	if Family(msg[0]) == IPv6 {
		dst = netip.IPv6Unspecified()
	}

	var encap []byte
	isTunnel := false
	for attrs.Next() {
		switch attrs.Type() {
		case rtaDst:
			dst, _ = netip.AddrFromSlice(attrs.Bytes())
		case rtaGateway, rtaVia:
			r.Gateway = parseGateway(attrs)
		case rtaMultipath:
			r.Gateway = firstGateway(attrs.Bytes())
		case rtaPriority:
			r.Metric = attrs.Uint32()
		case rtaOIf:
			r.Link = attrs.Uint32()
		case rtaEncap:
			encap = attrs.Bytes()
		case rtaEncapType:
			isTunnel = attrs.Uint16() == encapIPv4 || attrs.Uint16() == encapIPv6
		}
	}

	if isTunnel {
		r.Tunnel = parseTunnel(encap)
	}

	r.Dst = netip.PrefixFrom(dst, int(msg[1]))
	return r, attrs.Err()
}

// parseGateway returns the zero Addr unless the current attribute is a gateway.
func parseGateway(attrs *netlink.AttributeDecoder) (gateway netip.Addr) {
	const familyLen = 2 // rtvia has it before the address
	switch value := attrs.Bytes(); attrs.Type() {
	case rtaGateway:
		gateway, _ = netip.AddrFromSlice(value)
	case rtaVia:
		gateway, _ = netip.AddrFromSlice(value[min(familyLen, len(value)):])
	}
	return gateway
}

// firstGateway searches the next hops of RTA_MULTIPATH.
func firstGateway(hops []byte) netip.Addr {
	const header = 8 // rtnexthop, which starts with the length of the hop
	for len(hops) >= header {
		size := min(max(int(binary.NativeEndian.Uint16(hops)), header), len(hops))
		attrs, err := attributesAfter(header, hops[:size])
		for err == nil && attrs.Next() {
			if gateway := parseGateway(attrs); gateway.IsValid() {
				return gateway
			}
		}
		hops = hops[size:]
	}
	return netip.Addr{}
}
