package rtnetlink

import (
	"encoding/binary"
	"net/netip"

	"golang.org/x/sys/unix"
)

// AddWireGuard makes a link that is down, and has no key.
func (c *Conn) AddWireGuard(name string) error {
	return c.addLink(appendString(linkRequest(0, 0, 0), unix.IFLA_IFNAME, name), "wireguard", nil)
}

// Neighbour is an entry of the kernel's table of hardware addresses.
type Neighbour struct {
	Link         uint32
	Addr         netip.Addr
	HardwareAddr []byte
	Permanent    bool
}

// Neighbours lists those of all links and both families. See [Conn.Links] for complete.
func (c *Conn) Neighbours() (neighbours []Neighbour, complete bool, err error) {
	return dump(c, unix.RTM_GETNEIGH, make([]byte, unix.SizeofNdMsg), parseNeighbour)
}

func parseNeighbour(msg []byte) (Neighbour, error) {
	attrs, err := attributesAfter(unix.SizeofNdMsg, msg)
	if err != nil {
		return Neighbour{}, err
	}

	n := Neighbour{
		Link:      binary.NativeEndian.Uint32(msg[4:]),
		Permanent: binary.NativeEndian.Uint16(msg[8:])&unix.NUD_PERMANENT != 0,
	}
	for attrs.Next() {
		switch attrs.Type() {
		case unix.NDA_DST:
			n.Addr, _ = netip.AddrFromSlice(attrs.Bytes())
		case unix.NDA_LLADDR:
			n.HardwareAddr = attrs.Bytes()
		}
	}

	return n, attrs.Err()
}
