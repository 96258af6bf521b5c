package rtnetlink

import "encoding/binary"

// PeerAddrs is Addrs of both families for another namespace, given as in Link.PeerNamespace. The socket must have the
// option netlink.GetStrictCheck.
func (c *Conn) PeerAddrs(namespace int) (addrs []Addr, complete bool, err error) {
	const targetNamespace = 10 // IFA_TARGET_NETNSID
	id := binary.NativeEndian.AppendUint32(nil, uint32(namespace))
	return dump(c, getAddr, appendAttribute(make([]byte, addrHeader), targetNamespace, id), ParseAddr)
}

// PeerLink returns the other end of a veth that leads to another namespace.
func (c *Conn) PeerLink(veth Link) (Link, error) {
	const targetNamespace = 46 // IFLA_TARGET_NETNSID
	request := make([]byte, linkHeader)
	binary.NativeEndian.PutUint32(request[4:], veth.PeerIndex)

	reply, err := c.get(getLink, appendUint32(request, targetNamespace, uint32(veth.PeerNamespace)))
	if err != nil {
		return Link{}, err
	}
	return parseLink(reply)
}
