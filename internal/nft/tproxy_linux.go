package nft

import "github.com/google/nftables/expr"

// SocketTransparent loads one byte: 1 if the local socket that would get the packet has IP_TRANSPARENT, and else 0.
// Without such a socket the rule ends.
func SocketTransparent(to Reg) Expr {
	return &expr.Socket{Key: expr.SocketKeyTransparent, Register: to.kernelNumber()}
}

// TProxy gives the packet, unchanged, to the transparent socket at the address and port in the given registers. Without
// such a socket the rule ends. It is valid only in prerouting.
func (f *IPFamily) TProxy(addr, port Reg) Expr {
	return &expr.TProxy{Family: f.NFProto, RegAddr: addr.kernelNumber(), RegPort: port.kernelNumber()}
}
