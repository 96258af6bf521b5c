package rtnetlink

import "encoding/binary"

// PeerAddrs is Addrs of both families for another namespace, given as in Link.PeerNamespace. The socket must have the
// option netlink.GetStrictCheck.
func (c *Conn) PeerAddrs(namespace int) (addrs []Addr, complete bool, err error) {
	const targetNamespace = 10 // IFA_TARGET_NETNSID
	id := binary.NativeEndian.AppendUint32(nil, uint32(namespace))
	return dump(c, getAddr, appendAttribute(make([]byte, addrHeader), targetNamespace, id), ParseAddr)
}
