package rpc

import (
	"fmt"
	"net"
	"net/netip"
	"strconv"
)

// isWildcard reports whether host stands for all local addresses.
func isWildcard(host string) bool {
	a, err := netip.ParseAddr(host)
	return host == "" || err == nil && a.Unmap().IsUnspecified()
}

// CheckHostPort returns why s cannot be dialed, or "" if it is a valid host:port.
func CheckHostPort(s string) string { return checkHostAndPort(s, 1) }

func checkHostAndPort(s string, leastPort uint64) string {
	if host, _, err := net.SplitHostPort(s); err == nil && host == "" {
		return fmt.Sprintf("%q has no host", s)
	}
	return checkPortRange(s, leastPort)
}

// checkPortRange returns what is wrong with an address whose host is optional, or "".
func checkPortRange(s string, least uint64) string {
	_, port, err := net.SplitHostPort(s)
	if err != nil {
		return fmt.Sprintf("%q is not host:port", s)
	}
	if n, err := strconv.ParseUint(port, 10, 16); err != nil || n < least {
		return fmt.Sprintf("%q has a wrong port; %d to 65535", s, least)
	}
	return ""
}

// CheckAddresses returns what is wrong with a listen address and an advertised address, or "" for a valid one. An empty
// advertise stands for the listen address, and its port 0 for the bound port.
func CheckAddresses(listen, advertise string) (badListen, badAdvertise string) {
	badListen = checkPortRange(listen, 0)
	host, _, _ := net.SplitHostPort(listen)
	advertisedHost, _, _ := net.SplitHostPort(advertise)
	switch {
	case advertise == "" && badListen == "" && isWildcard(host):
		badAdvertise = fmt.Sprintf("is required, because Listen %q names no address", listen)
	case advertise == "":
	case checkHostAndPort(advertise, 0) != "":
		badAdvertise = checkHostAndPort(advertise, 0)
	case isWildcard(advertisedHost):
		badAdvertise = fmt.Sprintf("%q names no address", advertise)
	}

	return badListen, badAdvertise
}

// completeAdvertise takes what advertise leaves open from the bound address.
func completeAdvertise(advertise string, bound netip.AddrPort) string {
	if advertise == "" {
		return bound.String()
	}
	host, port, _ := net.SplitHostPort(advertise)
	if n, err := strconv.Atoi(port); err == nil && n == 0 {
		return net.JoinHostPort(host, strconv.Itoa(int(bound.Port())))
	}
	return advertise
}
