//go:build !linux

package podnet

import (
	"net/netip"

	"github.com/clusterparts/clusterparts/internal/netns"
)

// localhostRelay never exists here.
type localhostRelay struct {
	ns       *netns.NS
	gateways []netip.Addr
}

func openLocalhostRelay(*netns.NS, netip.AddrPort) (*localhostRelay, error) {
	return nil, errNeedsLinux
}

func (*localhostRelay) divertGateways([]netip.Addr) error { return errNeedsLinux }
func (*localhostRelay) close()                            {}

func (*podNamespaces) tryDiversion() error { return errNeedsLinux }
