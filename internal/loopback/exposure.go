package loopback

import (
	"net"
	"net/netip"
	"strings"
)

// InProcess is the result of [InProcessNetwork]'s method. No other module can name it.
type InProcess struct{}

// InProcessNetwork is a network that nothing outside the process can reach, as that of the test packages.
type InProcessNetwork interface{ InProcess() InProcess }

// IsExposed reports whether another machine may reach a port at host:port on a network. What is not known to be
// loopback counts as exposed: a wildcard, a host name other than localhost, and an address of another form.
func IsExposed(network any, hostPort string) bool {
	if _, ok := network.(InProcessNetwork); ok {
		return false
	}

	host, _, err := net.SplitHostPort(hostPort)
	if err != nil {
		return true
	}
	if addr, err := netip.ParseAddr(host); err == nil {
		return !addr.IsLoopback()
	}
	return !strings.EqualFold(host, "localhost")
}
