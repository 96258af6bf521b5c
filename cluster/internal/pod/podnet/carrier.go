package podnet

import "net/netip"

// CarrierLink is the link of a Carrier.
// cluster.TunnelLink repeats the value.
const CarrierLink = "cpnode-tun"

// Carrier is the tunnel of an addon. cluster.Tunnel describes its fields.
type Carrier struct {
	Announcement string
	Overhead     uint32
	Port         uint16
	Apply        func(nodes []CarriedNode, all bool) error
}

// CarriedNode is cluster.TunnelNode.
type CarriedNode struct {
	Name         string
	Worker       bool
	Up           bool
	Addrs        []netip.Addr
	Prefixes     []netip.Prefix
	Announcement string
}

// UseCarrier sends all packets for other nodes' pods through c. It is called before the network is shared.
func (n *Network) UseCarrier(c Carrier) { n.cfg.carrier = c }

// Announcement returns that of the carrier, or "".
func (n *Network) Announcement() string { return n.cfg.carrier.Announcement }

func (c *Carrier) exists() bool { return c.Apply != nil }
