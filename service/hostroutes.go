package service

import (
	"encoding/binary"
	"encoding/hex"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/netip"
	"os"
	"runtime"
	"strings"
)

// HostRoutes lists the destinations of this host's routes and the networks of its interfaces, for PoolConfig.Others: an
// address allocated there would shadow a real address. The list omits default routes and loopback, link-local and
// multicast ranges. HostRoutes is the only function of the package that does I/O. On systems other than Linux the error
// is errors.ErrUnsupported.
func HostRoutes() ([]Range, error) {
	if runtime.GOOS != "linux" {
		return nil, fmt.Errorf("service: listing the host's routes: %w", errors.ErrUnsupported)
	}

	var all []Range
	for file, parse := range map[string]func(string) (netip.Prefix, string, bool){
		"/proc/net/route":      parseIPv4Route,
		"/proc/net/ipv6_route": parseIPv6Route,
	} {
		text, err := os.ReadFile(file)
		if err != nil && !errors.Is(err, fs.ErrNotExist) { // a kernel may have one family only
			return nil, fmt.Errorf("service: listing the host's routes: %w", err)
		}
		for line := range strings.Lines(string(text)) {
			if p, dev, ok := parse(line); ok && isReservedRoute(p) {
				all = append(all, Range{"route on " + dev, p})
			}
		}
	}

	interfaces, err := net.Interfaces()
	if err != nil {
		return nil, fmt.Errorf("service: listing the host's interfaces: %w", err)
	}

	for _, i := range interfaces {
		addrs, err := i.Addrs()
		if err != nil {
			return nil, fmt.Errorf("service: listing the addresses of %s: %w", i.Name, err)
		}
		for _, a := range addrs {
			if p, err := netip.ParsePrefix(a.String()); err == nil && isReservedRoute(p.Masked()) {
				all = append(all, Range{"address on " + i.Name, p.Masked()})
			}
		}
	}

	return all, nil
}

// isReservedRoute reports whether pools must not overlap a route.
func isReservedRoute(p netip.Prefix) bool {
	a := p.Addr()
	return p.Bits() > 0 && !a.IsLoopback() && !a.IsLinkLocalUnicast() && !a.IsMulticast()
}

// parseIPv4Route parses a line of /proc/net/route: interface, destination, gateway, flags, three counters, mask.
// Addresses are in host byte order.
func parseIPv4Route(line string) (p netip.Prefix, dev string, ok bool) {
	f := strings.Fields(line)
	if len(f) < 8 {
		return p, "", false
	}

	to, err := hex.DecodeString(f[1])
	mask, err2 := hex.DecodeString(f[7])
	if err != nil || err2 != nil || len(to) != 4 || len(mask) != 4 {
		return p, "", false // the header line
	}

	var a, m [4]byte
	binary.NativeEndian.PutUint32(a[:], binary.BigEndian.Uint32(to))
	binary.NativeEndian.PutUint32(m[:], binary.BigEndian.Uint32(mask))
	bits, _ := net.IPMask(m[:]).Size()
	return netip.PrefixFrom(netip.AddrFrom4(a), bits).Masked(), f[0], true
}

// parseIPv6Route reads a line of /proc/net/ipv6_route: destination and its length first, the interface last.
func parseIPv6Route(line string) (p netip.Prefix, dev string, ok bool) {
	f := strings.Fields(line)
	if len(f) < 10 {
		return p, "", false
	}

	to, err := hex.DecodeString(f[0])
	bits, err2 := hex.DecodeString(f[1])
	if err != nil || err2 != nil || len(to) != 16 || len(bits) != 1 {
		return p, "", false
	}

	p = netip.PrefixFrom(netip.AddrFrom16([16]byte(to)), int(bits[0]))
	return p.Masked(), f[9], p.IsValid()
}
