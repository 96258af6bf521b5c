package nft

import (
	"net/netip"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/clusterparts/clusterparts/internal/rtnetlink"
)

// readBridges returns the bridges with veth or tap ports in the calling thread's network namespace.
func readBridges() (bridges []bridgeFacts, err error) {
	c, err := rtnetlink.Dial("")
	if err != nil {
		return nil, err
	}
	defer c.Close()

	links, _, err := c.Links()
	if err != nil {
		return nil, err
	}

	hairpins := map[uint32][]bool{} // of the ports, by the index of their bridge
	for _, l := range links {
		if kind := l.Driver(); l.Master != 0 && (kind == "veth" || kind == "tun") {
			hairpins[l.Master] = append(hairpins[l.Master],
				hasLinkOption(l, unix.IFLA_INFO_SLAVE_DATA, unix.IFLA_BRPORT_MODE))
		}
	}

	if len(hairpins) == 0 {
		return nil, nil
	}

	networks, err := readLinkNetworks(c)
	for _, l := range links {
		ports := hairpins[l.Index]
		if l.Driver() != "bridge" || len(ports) == 0 {
			continue
		}

		promiscuous := l.Flags&unix.IFF_PROMISC != 0 // the kubelet's alternative to hairpin
		bridges = append(bridges, bridgeFacts{
			name:           l.Name,
			networks:       networks[l.Index],
			filtered:       l.NFCalls(),
			withoutHairpin: !promiscuous && slices.Contains(ports, false),
		})
	}

	return bridges, err
}

// readLinkNetworks returns the networks of each link's addresses by its index, except link-local ones and single
// addresses.
func readLinkNetworks(c *rtnetlink.Conn) (map[uint32][]netip.Prefix, error) {
	addrs, _, err := c.Addrs(rtnetlink.AnyFamily)
	networks := map[uint32][]netip.Prefix{}
	for _, a := range addrs {
		if a.Prefix.Addr().IsGlobalUnicast() && !a.Prefix.IsSingleIP() {
			networks[a.Link] = append(networks[a.Link], a.Prefix.Masked())
		}
	}
	return networks, err
}

func hasLinkOption(l rtnetlink.Link, group, option uint16) bool {
	value := findAttr(l.Info, group, option)
	return len(value) > 0 && value[0] != 0
}
