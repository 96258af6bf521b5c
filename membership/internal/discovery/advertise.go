package discovery

import (
	"net"
	"net/netip"
)

// DefaultAdvertiseAddr returns the address to advertise on a machine without routes: the first private one, else the
// first global one, else loopback. ipv4 restricts the choice to that family.
func DefaultAdvertiseAddr(ipv4 bool) netip.Addr {
	best, rank := netip.AddrFrom4([4]byte{127, 0, 0, 1}), 0
	addrs, err := net.InterfaceAddrs()
	if err != nil {
		return best
	}

	for _, a := range addrs {
		p, err := netip.ParsePrefix(a.String())
		if err != nil {
			continue
		}

		ip, r := p.Addr().Unmap(), 1
		if !ip.IsGlobalUnicast() || ipv4 && !ip.Is4() {
			continue
		}
		if ip.Is4() {
			r++
		}
		if ip.IsPrivate() {
			r += 2
		}

		if r > rank {
			best, rank = ip, r
		}
	}

	return best
}

// OtherFamilyAddrs returns a lasting address of the other IP family from the interface that has a. It returns nil if
// there is none, or if a is a loopback address or not local.
func OtherFamilyAddrs(a netip.Addr) []netip.Addr {
	if a.IsLoopback() {
		return nil
	}

	all, _ := net.InterfaceAddrs() // one dump, where the search below costs one for each interface
	if other, local := pickOtherFamily(a, all); !local || other == nil {
		return nil
	}

	interfaces, err := net.Interfaces()
	if err != nil {
		return nil
	}

	for _, i := range interfaces {
		addrs, err := i.Addrs()
		if err != nil {
			continue
		}

		if other, ok := pickOtherFamily(a, addrs); ok {
			if len(other) > 0 && other[0].Is6() {
				other[0] = ReadReplacements().Lasting(other[0])
			}
			return other
		}
	}

	return nil
}

// pickOtherFamily chooses among one interface's addresses, preferring private ones. ok reports whether they include a.
func pickOtherFamily(a netip.Addr, addrs []net.Addr) (other []netip.Addr, ok bool) {
	for _, x := range addrs {
		p, err := netip.ParsePrefix(x.String())
		if err != nil {
			continue
		}

		ip := p.Addr().Unmap()
		switch {
		case ip == a:
			ok = true
		case ip.Is4() == a.Is4() || !ip.IsGlobalUnicast():
		case other == nil || ip.IsPrivate() && !other[0].IsPrivate():
			other = []netip.Addr{ip}
		}
	}

	return other, ok
}

// AddrPort converts a listener's address. It returns the zero value for a non-IP address.
func AddrPort(a net.Addr) netip.AddrPort {
	if a == nil {
		return netip.AddrPort{}
	}
	ap, err := netip.ParseAddrPort(a.String())
	if err != nil {
		return netip.AddrPort{}
	}
	return netip.AddrPortFrom(ap.Addr().Unmap(), ap.Port())
}
