//go:build !linux

package podnet

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"

	"github.com/clusterparts/clusterparts/internal/netns"
)

// podNamespaces never exists here: only Linux has network namespaces.
type podNamespaces struct{}

var errNeedsLinux = fmt.Errorf("it needs Linux: %w", errors.ErrUnsupported)

func openPodNamespaces(*Config, bool) (*podNamespaces, error) {
	return nil, errNeedsLinux
}

// ListForeignRoutes needs Linux.
func ListForeignRoutes(string) ([]netip.Prefix, error) { return nil, errNeedsLinux }

// Inspect finds no pod network.
func Inspect(string, ...string) (Installation, error) { return Installation{}, nil }

func removePodNetwork(string, []Table) error                { return errNeedsLinux }
func (*podNamespaces) closeSockets() (bool, error)          { return false, errNeedsLinux }
func (*podNamespaces) detachPod([]netip.Addr) error         { return errNeedsLinux }
func (*podNamespaces) setNodeRoutes(string, knownNode)      {}
func (*podNamespaces) setHostPorts(string, []hostPort)      {}
func (*podNamespaces) setResolving(bool) error              { return errNeedsLinux }
func (*podNamespaces) hostWarnings() string                 { return "" }
func (*podNamespaces) syncRoutes()                          {}
func (*podNamespaces) maintainRoutes(context.Context) error { return errNeedsLinux }
func (*podNamespaces) siblingAddrs(netip.Addr) []netip.Addr { return nil }

func (*podNamespaces) attachPod([]netip.Addr, bool, Supplier) (*netns.NS, error) {
	return nil, errNeedsLinux
}

func (*podNamespaces) dialAsGateway(context.Context, string, netip.AddrPort) (net.Conn, error) {
	return nil, errNeedsLinux
}
