package clusterparts

import (
	"net"
	"net/netip"
	"net/url"
	"slices"
	"strings"
)

// AllowsHost reports whether a plain HTTP port without a login may serve a request. local is the address at which the
// request has arrived (http.LocalAddrContextKey), and host is the request's Host.
//
// A web page reaches a loopback port once the name of its own site resolves there. So a loopback address serves only
// the hosts localhost, IP addresses, and the listed names, in any case and with any port. Other addresses serve any
// host. Use http.CrossOriginProtection too, against the forms of other sites.
func AllowsHost(local net.Addr, host string, listed ...string) bool {
	if local == nil {
		return true
	}
	if at, err := netip.ParseAddrPort(local.String()); err != nil || !at.Addr().IsLoopback() {
		return true
	}

	name := hostName(host)
	if _, err := netip.ParseAddr(name); err == nil || name == "localhost" || host == "" { // no browser omits Host
		return true
	}
	return slices.ContainsFunc(listed, func(l string) bool { return hostName(l) == name })
}

func hostName(hostPort string) string {
	name := (&url.URL{Host: hostPort}).Hostname()
	return strings.ToLower(strings.TrimSuffix(name, "."))
}
