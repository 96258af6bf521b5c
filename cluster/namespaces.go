package cluster

import (
	"context"
	"errors"
	"log/slog"
	"net/netip"

	"github.com/clusterparts/clusterparts/internal/netns"
)

// SKELETON for the Namespaces mode.

type podNamespaces struct{}

// useKernelDataPlanes changes the default parts for Namespaces mode, before Tune sees them.
func (p *Parts) useKernelDataPlanes(*Config, *slog.Logger) {}

// openNamespaces runs after the store is open, and before policy, proxy and DNS are. It sets n.namespaces in Namespaces mode.
func (n *Node) openNamespaces() error {
	if n.cfg.PodNetwork.Mode == Namespaces {
		return errors.ErrUnsupported
	}
	return nil
}

// removeKernelState is called by Leave after Close.
func (n *Node) removeKernelState() error { return nil }

// attachPod returns the pod's namespace, connected. With mayRun, a pod from before a restart may still live in one.
func (*podNamespaces) attachPod(addrs []netip.Addr, mayRun bool) (*netns.NS, error) { return nil, nil }

// detachPod removes the link of a pod that has stopped.
func (*podNamespaces) detachPod(addrs []netip.Addr) error { return nil }

// setNodeRoutes notes a node, which may be this one; without prefixes it has no routes.
func (*podNamespaces) setNodeRoutes(name string, prefixes []netip.Prefix, addrs []netip.Addr) {}

// syncRoutes is called at each revision of the tables. When it returns, the routes noted so far are in the kernel.
func (*podNamespaces) syncRoutes() {}

// maintainRoutes repairs until ctx ends.
func (*podNamespaces) maintainRoutes(ctx context.Context) error { <-ctx.Done(); return nil }

// siblingAddrs returns the other addresses of the interface that has addr.
func (*podNamespaces) siblingAddrs(addr netip.Addr) []netip.Addr { return nil }
