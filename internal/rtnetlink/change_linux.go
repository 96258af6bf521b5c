package rtnetlink

import (
	"cmp"
	"encoding/binary"
	"math"
	"net/netip"

	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"
)

// change sends a request and waits for its acknowledgement.
func (c *Conn) change(kind netlink.HeaderType, flags netlink.HeaderFlags, request []byte) error {
	_, err := c.Execute(netlink.Message{
		Header: netlink.Header{Type: kind, Flags: netlink.Request | netlink.Acknowledge | flags},
		Data:   request,
	})
	return err
}

// linkRequest begins a request about the link with that index, or with 0 about the one that an attribute names. It sets
// the flags in mask to those of flags.
func linkRequest(index, flags, mask uint32) []byte {
	b := binary.NativeEndian.AppendUint32(make([]byte, 4), index)
	return binary.NativeEndian.AppendUint32(binary.NativeEndian.AppendUint32(b, flags), mask)
}

// Veth is a pair of links to be made. Set at most one of PeerThread and PeerNamespace; with neither, both ends stay
// together.
type Veth struct {
	Name, PeerName string
	MTU            uint32 // of both ends; 0: the kernel's default
	HardwareAddr   []byte // of both ends; nil: random ones
	PeerThread     int    // the ID of a thread in the namespace of the other end
	PeerNamespace  *int   // a descriptor of that namespace
}

// AddVeth makes a pair of links, which are down.
func (c *Conn) AddVeth(v Veth) error {
	end := func(name string) []byte {
		b := appendString(linkRequest(0, 0, 0), unix.IFLA_IFNAME, name)
		if v.MTU != 0 {
			b = appendUint32(b, unix.IFLA_MTU, v.MTU)
		}
		if v.HardwareAddr != nil {
			b = appendAttribute(b, unix.IFLA_ADDRESS, v.HardwareAddr)
		}
		return b
	}

	peer := end(v.PeerName)
	if v.PeerThread != 0 {
		peer = appendUint32(peer, unix.IFLA_NET_NS_PID, uint32(v.PeerThread))
	} else if v.PeerNamespace != nil {
		peer = appendUint32(peer, unix.IFLA_NET_NS_FD, uint32(*v.PeerNamespace))
	}

	const vethInfoPeer = 1 // VETH_INFO_PEER
	return c.addLink(end(v.Name), "veth", appendAttribute(nil, vethInfoPeer, peer))
}

// AddBridge makes a bridge that is down, and floods multicast to all ports.
func (c *Conn) AddBridge(name string) error {
	request := appendString(linkRequest(0, 0, 0), unix.IFLA_IFNAME, name)
	return c.addLink(request, "bridge", appendAttribute(nil, unix.IFLA_BR_MCAST_SNOOPING, []byte{0}))
}

// AddVXLAN makes a link that is down, and whose routes each have a Tunnel. It takes packets from any address and with
// any ID.
func (c *Conn) AddVXLAN(name string, port uint16, hardwareAddr []byte) error {
	request := appendAttribute(appendString(linkRequest(0, 0, 0), unix.IFLA_IFNAME, name), unix.IFLA_ADDRESS,
		hardwareAddr)
	options := appendAttribute(appendAttribute(nil, unix.IFLA_VXLAN_COLLECT_METADATA, []byte{1}),
		unix.IFLA_VXLAN_LEARNING, []byte{0})
	return c.addLink(request,
		"vxlan", appendAttribute(options, unix.IFLA_VXLAN_PORT, binary.BigEndian.AppendUint16(nil, port)))
}

func (c *Conn) addLink(request []byte, kind string, options []byte) error {
	info := appendAttribute(appendString(nil, unix.IFLA_INFO_KIND, kind), unix.IFLA_INFO_DATA, options)
	return c.change(unix.RTM_NEWLINK, netlink.Create|netlink.Excl, appendAttribute(request, unix.IFLA_LINKINFO, info))
}

// DeleteLink removes a link, and the other end of a veth. It takes tens of milliseconds.
func (c *Conn) DeleteLink(name string) error {
	return c.change(unix.RTM_DELLINK, 0, appendString(linkRequest(0, 0, 0), unix.IFLA_IFNAME, name))
}

// SetLinkFlag sets or clears a flag, such as unix.IFF_UP.
func (c *Conn) SetLinkFlag(link, flag uint32, on bool) error {
	var flags uint32
	if on {
		flags = flag
	}
	return c.change(unix.RTM_SETLINK, 0, linkRequest(link, flags, flag))
}

// SetMTU sets the size in bytes of a link's largest packet.
func (c *Conn) SetMTU(link, mtu uint32) error {
	return c.change(unix.RTM_SETLINK, 0, appendUint32(linkRequest(link, 0, 0), unix.IFLA_MTU, mtu))
}

// SetMaster makes a link a port of a bridge.
func (c *Conn) SetMaster(link, bridge uint32) error {
	return c.change(unix.RTM_SETLINK, 0, appendUint32(linkRequest(link, 0, 0), unix.IFLA_MASTER, bridge))
}

// SetAlias sets a link's free text, of at most 255 bytes.
func (c *Conn) SetAlias(link uint32, alias string) error {
	return c.change(unix.RTM_SETLINK, 0, appendAttribute(linkRequest(link, 0, 0), unix.IFLA_IFALIAS, []byte(alias)))
}

// OmitLinkLocalAddr keeps a link from generating an IPv6 address when it comes up.
func (c *Conn) OmitLinkLocalAddr(link uint32) error {
	const generateNone = 1 // IN6_ADDR_GEN_MODE_NONE
	mode := appendAttribute(nil, unix.AF_INET6,
		appendAttribute(nil, unix.IFLA_INET6_ADDR_GEN_MODE, []byte{generateNone}))
	return c.change(unix.RTM_SETLINK, 0, appendAttribute(linkRequest(link, 0, 0), unix.IFLA_AF_SPEC, mode))
}

// AddAddr gives a link an address for ever. The default of Local is the address of Prefix. An IPv4 network gets its
// broadcast address.
func (c *Conn) AddAddr(a Addr) error {
	request := appendUint32(addrRequest(a), unix.IFA_FLAGS, a.Flags)
	if ip, bits := a.Prefix.Addr(), a.Prefix.Bits(); ip.Is4() && bits < 31 {
		last := binary.BigEndian.Uint32(ip.AsSlice()) | math.MaxUint32>>bits
		request = appendAttribute(request, unix.IFA_BROADCAST, binary.BigEndian.AppendUint32(nil, last))
	}

	if a.Flags&unix.IFA_F_DEPRECATED != 0 { // the kernel derives this flag from a preferred lifetime of 0
		lifetimes := make([]byte, unix.SizeofIfaCacheinfo)
		binary.NativeEndian.PutUint32(lifetimes[4:], math.MaxUint32) // the valid one
		request = appendAttribute(request, unix.IFA_CACHEINFO, lifetimes)
	}

	return c.change(unix.RTM_NEWADDR, netlink.Create|netlink.Excl, request)
}

// DeleteAddr removes an address that was added or listed.
func (c *Conn) DeleteAddr(a Addr) error { return c.change(unix.RTM_DELADDR, 0, addrRequest(a)) }

func addrRequest(a Addr) []byte {
	ip := a.Prefix.Addr()
	b := binary.NativeEndian.AppendUint32([]byte{byte(familyOf(ip)), byte(a.Prefix.Bits()), 0, a.Scope}, a.Link)
	return appendAttribute(appendAttribute(b, unix.IFA_LOCAL, cmp.Or(a.Local, ip).AsSlice()), unix.IFA_ADDRESS,
		ip.AsSlice())
}

// ReplaceRoute adds a route to the main table, in place of one with the same destination and metric. The default of
// Type is Unicast, that of Protocol the one of "ip route add".
func (c *Conn) ReplaceRoute(r Route) error {
	r.Type, r.Protocol = cmp.Or(r.Type, Unicast), cmp.Or(r.Protocol, unix.RTPROT_BOOT)
	scope := byte(unix.RT_SCOPE_UNIVERSE)
	if r.Type == Unicast && !r.Gateway.IsValid() {
		scope = unix.RT_SCOPE_LINK
	}
	return c.change(unix.RTM_NEWROUTE, netlink.Create|netlink.Replace, appendTunnel(routeRequest(r, scope), r.Tunnel))
}

// appendTunnel asks for UDP's checksum, without which a receiver drops the packets over IPv6.
func appendTunnel(b []byte, t Tunnel) []byte {
	if !t.Dst.IsValid() {
		return b
	}

	const withChecksum = 1 // TUNNEL_CSUM
	encap := appendAttribute(appendAttribute(nil, tunnelID, binary.BigEndian.AppendUint64(nil, t.ID)), tunnelDst,
		t.Dst.AsSlice())

	encap = appendAttribute(encap, tunnelFlags, []byte{0, withChecksum})
	if t.Src.IsValid() {
		encap = appendAttribute(encap, tunnelSrc, t.Src.AsSlice())
	}

	kind := uint16(encapIPv6)
	if t.Dst.Is4() {
		kind = encapIPv4
	}

	return appendAttribute(appendAttribute(b, rtaEncapType, binary.NativeEndian.AppendUint16(nil, kind)),
		rtaEncap|unix.NLA_F_NESTED, encap)
}

// ReplaceNeighbour sets the hardware address of a neighbour for good.
func (c *Conn) ReplaceNeighbour(link uint32, addr netip.Addr, hardwareAddr []byte) error {
	return c.change(unix.RTM_NEWNEIGH, netlink.Create|netlink.Replace,
		appendAttribute(neighbourRequest(link, addr), unix.NDA_LLADDR, hardwareAddr))
}

// DeleteNeighbour undoes ReplaceNeighbour.
func (c *Conn) DeleteNeighbour(link uint32, addr netip.Addr) error {
	return c.change(unix.RTM_DELNEIGH, 0, neighbourRequest(link, addr))
}

func neighbourRequest(link uint32, addr netip.Addr) []byte {
	b := binary.NativeEndian.AppendUint32([]byte{byte(familyOf(addr)), 0, 0, 0}, link)
	return appendAttribute(append(binary.NativeEndian.AppendUint16(b, unix.NUD_PERMANENT), 0, 0), unix.NDA_DST,
		addr.AsSlice())
}

// DeleteRoute removes a listed route from the main table.
func (c *Conn) DeleteRoute(r Route) error {
	return c.change(unix.RTM_DELROUTE, 0, routeRequest(r, unix.RT_SCOPE_NOWHERE)) // which matches any scope
}

func routeRequest(r Route, scope byte) []byte {
	var flags uint32
	if r.OnLink {
		flags = unix.RTNH_F_ONLINK
	}

	b := []byte{
		byte(familyOf(r.Dst.Addr())), byte(r.Dst.Bits()), 0, 0, unix.RT_TABLE_MAIN, r.Protocol, scope, byte(r.Type),
	}

	b = appendAttribute(binary.NativeEndian.AppendUint32(b, flags), unix.RTA_DST, r.Dst.Addr().AsSlice())
	if r.Gateway.IsValid() {
		b = appendAttribute(b, unix.RTA_GATEWAY, r.Gateway.AsSlice())
	}
	if r.Link != 0 {
		b = appendUint32(b, unix.RTA_OIF, r.Link)
	}
	if r.Metric != 0 {
		b = appendUint32(b, unix.RTA_PRIORITY, r.Metric)
	}

	return b
}

// NamespaceID returns the number by which this namespace knows the one of a descriptor, or -1 if it has none.
func (c *Conn) NamespaceID(fd int) (int, error) {
	const header = 4 // rtgenmsg, padded
	reply, err := c.get(unix.RTM_GETNSID, appendUint32(make([]byte, header), unix.NETNSA_FD, uint32(fd)))
	if err != nil {
		return -1, err
	}

	attrs, err := attributesAfter(header, reply)
	if err != nil {
		return -1, err
	}

	id := -1
	for attrs.Next() {
		if attrs.Type() == unix.NETNSA_NSID {
			id = int(attrs.Int32())
		}
	}

	return id, attrs.Err()
}
