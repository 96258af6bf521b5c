// Package seedwait decides whether a seed has responded, for the store and for gossip.
package seedwait

import (
	"net"
	"net/netip"
	"slices"
	"strconv"
)

// HasPortZero reports whether a node listens on a port of the system's choice, which no other node can have as a seed.
func HasPortZero(listen string) bool {
	_, port, _ := net.SplitHostPort(listen)
	n, err := strconv.Atoi(port)
	return err == nil && n == 0
}

// Silent returns those addresses of one seed that have yet to respond. A name such as localhost has an address of each
// IP family for a node that listens on only one, so it is enough that all addresses of one family have answered.
func Silent(addrs []string, listening netip.AddrPort, hasAnswered func(string) bool) (silent []string) {
	byFamily := map[bool][]string{}
	for _, addr := range addrs {
		parsed, _ := netip.ParseAddrPort(addr) // zero for a name that is not resolved yet
		ip := parsed.Addr().Unmap()

		// Many machines resolve their own name to a loopback address.
		isOwnName := ip.IsLoopback() && !listening.Addr().IsLoopback() && parsed.Port() == listening.Port()
		if !isOwnName {
			byFamily[ip.Is4()] = append(byFamily[ip.Is4()], addr)
		}
	}

	for _, family := range byFamily {
		awaited := slices.DeleteFunc(family, hasAnswered)
		if len(awaited) == 0 {
			return nil
		}
		silent = append(silent, awaited...)
	}

	return silent
}
