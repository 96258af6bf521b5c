package nft

import (
	"encoding/binary"
	"net/netip"
	"slices"
	"syscall"

	"golang.org/x/sys/unix"
)

// readBridges returns the bridges with veth or tap ports in the calling thread's network namespace.
func readBridges() (bridges []bridgeFacts, err error) {
	links, err := dumpRouteObjects(unix.RTM_GETLINK, unix.SizeofIfInfomsg)
	if err != nil {
		return nil, err
	}
	hairpins := map[uint32][]bool{} // of the ports, by the index of their bridge
	for _, l := range links {
		if master := findAttr(l.attrs, unix.IFLA_MASTER); len(master) == 4 && (l.linkKind() == "veth" || l.linkKind() == "tun") {
			index := binary.NativeEndian.Uint32(master)
			hairpins[index] = append(hairpins[index], l.hasLinkOption(unix.IFLA_INFO_SLAVE_DATA, unix.IFLA_BRPORT_MODE))
		}
	}
	if len(hairpins) == 0 {
		return nil, nil
	}
	networks, err := readLinkNetworks()
	for _, l := range links {
		ports := hairpins[l.linkIndex()]
		if l.linkKind() != "bridge" || len(ports) == 0 {
			continue
		}
		promiscuous := binary.NativeEndian.Uint32(l.header[8:])&unix.IFF_PROMISC != 0 // the kubelet's alternative to hairpin
		bridges = append(bridges, bridgeFacts{
			name:     decodeString(findAttr(l.attrs, unix.IFLA_IFNAME)),
			networks: networks[l.linkIndex()],
			filtered: [2]bool{l.hasLinkOption(unix.IFLA_INFO_DATA, unix.IFLA_BR_NF_CALL_IPTABLES),
				l.hasLinkOption(unix.IFLA_INFO_DATA, unix.IFLA_BR_NF_CALL_IP6TABLES)},
			withoutHairpin: !promiscuous && slices.Contains(ports, false),
		})
	}
	return bridges, err
}

// readLinkNetworks returns the networks of each link's addresses by its index, except link-local ones and single addresses.
func readLinkNetworks() (map[uint32][]netip.Prefix, error) {
	addrs, err := dumpRouteObjects(unix.RTM_GETADDR, unix.SizeofIfAddrmsg)
	networks := map[uint32][]netip.Prefix{}
	for _, o := range addrs {
		a, _ := netip.AddrFromSlice(findAttr(o.attrs, unix.IFA_ADDRESS))
		if p := netip.PrefixFrom(a, int(o.header[1])); a.IsGlobalUnicast() && !p.IsSingleIP() {
			networks[o.linkIndex()] = append(networks[o.linkIndex()], p.Masked())
		}
	}
	return networks, err
}

// routeObject is a link or an address from rtnetlink. Its header is a struct ifinfomsg or ifaddrmsg.
type routeObject struct{ header, attrs []byte }

func (o routeObject) linkIndex() uint32 { return binary.NativeEndian.Uint32(o.header[4:]) }

func (o routeObject) linkKind() string {
	return decodeString(findAttr(o.attrs, unix.IFLA_LINKINFO, unix.IFLA_INFO_KIND))
}

func (o routeObject) hasLinkOption(group, option uint16) bool {
	value := findAttr(o.attrs, unix.IFLA_LINKINFO, group, option)
	return len(value) > 0 && value[0] != 0
}

func dumpRouteObjects(request, headerLen int) (objects []routeObject, err error) {
	dump, err := syscall.NetlinkRIB(request, unix.AF_UNSPEC)
	if err != nil {
		return nil, err
	}
	messages, err := syscall.ParseNetlinkMessage(dump)
	for _, m := range messages {
		if m.Header.Type != unix.NLMSG_DONE && len(m.Data) >= headerLen {
			objects = append(objects, routeObject{m.Data[:headerLen], m.Data[headerLen:]})
		}
	}
	return objects, err
}
