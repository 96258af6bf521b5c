// Package loopback deals with machines whose loopback network has 127.0.0.1 as its only IPv4 address, as on macOS.
// Linux and Windows have all of 127.0.0.0/8. The package finds out by trying, so Linux can test both cases.
package loopback

import (
	"net"
	"net/netip"
)

// Localhost returns 127.0.0.1.
func Localhost() netip.Addr { return netip.AddrFrom4([4]byte{127, 0, 0, 1}) }

// IsSingle reports whether the machine has 127.0.0.1, and lacks the rest of 127.0.0.0/8. A few aliases, such as
// 127.0.0.2, do not change the result.
func IsSingle() bool { return Lacks(netip.AddrFrom4([4]byte{127, 79, 251, 173})) }

// Lacks reports whether addr is an address of 127.0.0.0/8 that the machine does not have.
func Lacks(addr netip.Addr) bool {
	addr = addr.Unmap()
	if !addr.Is4() || !addr.IsLoopback() || addr == Localhost() {
		return false
	}

	// If 127.0.0.1 fails too, the cause is not the address: the process may be out of descriptors.
	return !canBind(addr) && canBind(Localhost())
}

func canBind(addr netip.Addr) bool {
	conn, err := net.ListenUDP("udp4", net.UDPAddrFromAddrPort(netip.AddrPortFrom(addr, 0)))
	if err != nil {
		return false
	}

	conn.Close()
	return true
}
