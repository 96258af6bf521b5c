package podnet

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/clusterparts/clusterparts/internal/netns"
	"github.com/clusterparts/clusterparts/internal/rtnetlink"
)

// The routes of the pod network are those of the main table with this protocol, which no routing daemon has registered:
// "ip route show proto 121" lists them. Their metric is so high that anybody else's route to the same prefix wins.
const (
	ownRouteProtocol = 121
	ownRouteMetric   = 2000
)

func hostPrefix(addr netip.Addr) netip.Prefix { return netip.PrefixFrom(addr, addr.BitLen()) }

// hostAddr is an address without a network, and without duplicate address detection.
func hostAddr(link rtnetlink.Link, addr netip.Addr) rtnetlink.Addr {
	a := rtnetlink.Addr{Link: link.Index, Prefix: hostPrefix(addr)}
	if addr.Is6() {
		a.Flags = unix.IFA_F_NODAD | unix.IFA_F_NOPREFIXROUTE
	}
	return a
}

func isLinkMissing(err error) bool { return errors.Is(err, unix.ENODEV) }

func ignoreErrno(err error, harmless ...unix.Errno) error {
	if errno, ok := errors.AsType[unix.Errno](err); ok && slices.Contains(harmless, errno) {
		return nil
	}
	return err
}

// raiseLink brings an end of a veth up, without neighbour discovery and without a link-local address, which no policy
// would cover. Such a link sends to its own hardware address, so both ends need the same.
func raiseLink(c *rtnetlink.Conn, name string) error {
	link, err := c.Link(name)
	if err != nil {
		return err
	}

	withoutIPv6 := []unix.Errno{unix.EAFNOSUPPORT, unix.EOPNOTSUPP}
	err = errors.Join(c.SetLinkFlag(link.Index, unix.IFF_NOARP, true),
		ignoreErrno(c.OmitLinkLocalAddr(link.Index), withoutIPv6...))
	if err != nil {
		return err
	}

	return c.SetLinkFlag(link.Index, unix.IFF_UP, true)
}

// removeLink uses a socket of its own, since the kernel takes tens of milliseconds to answer. A missing link is no
// error.
func removeLink(ns *netns.NS, name string) error {
	return ns.Do(func() error {
		c, err := rtnetlink.Dial("")
		if err != nil {
			return err
		}
		defer c.Close()

		if err := ignoreErrno(c.DeleteLink(name), unix.ENODEV); err != nil {
			return fmt.Errorf("removing the link %s: %w", name, err)
		}
		return nil
	})
}

var errInterrupted = errors.New("changes keep interrupting a listing of the kernel")

// listCompletely repeats a dump that a change has interrupted, and that may therefore lack entries.
func listCompletely[T any](list func() (all []T, complete bool, err error)) (all []T, err error) {
	for range 20 {
		var complete bool
		all, complete, err = list()
		if err != nil {
			return all, fmt.Errorf("listing the kernel's links, addresses or routes: %w", err)
		}
		if complete {
			return all, nil
		}
	}

	return all, errInterrupted
}

func listAddrs(c *rtnetlink.Conn) ([]rtnetlink.Addr, error) {
	return listCompletely(func() ([]rtnetlink.Addr, bool, error) { return c.Addrs(rtnetlink.AnyFamily) })
}

func listOwnRoutes(c *rtnetlink.Conn) (own []rtnetlink.Route, err error) {
	for _, family := range []rtnetlink.Family{rtnetlink.IPv4, rtnetlink.IPv6} {
		routes, listErr := listCompletely(func() ([]rtnetlink.Route, bool, error) {
			return c.Routes(family, 0, ownRouteProtocol)
		})
		own, err = append(own, routes...), errors.Join(err, listErr)
	}
	return slices.DeleteFunc(own, func(r rtnetlink.Route) bool { return !r.Main }), err
}

// routeTarget is where a route leads: through a gateway, to a link, with both through a tunnel, or with neither
// nowhere.
type routeTarget struct {
	gateway netip.Addr
	link    uint32
	tunnel  rtnetlink.Tunnel
}

func targetOf(r rtnetlink.Route) routeTarget {
	if r.Tunnel.Dst.IsValid() {
		return routeTarget{r.Gateway, r.Link, r.Tunnel}
	}
	if r.Gateway.IsValid() || r.Type != rtnetlink.Unicast {
		return routeTarget{gateway: r.Gateway}
	}
	return routeTarget{link: r.Link}
}

func replaceRoute(c *rtnetlink.Conn, dst netip.Prefix, to routeTarget) error {
	return c.ReplaceRoute(ownRoute(dst, to))
}

func ownRoute(dst netip.Prefix, to routeTarget) rtnetlink.Route {
	r := rtnetlink.Route{
		Type:     rtnetlink.Unicast,
		Dst:      dst,
		Gateway:  to.gateway,
		Link:     to.link,
		Protocol: ownRouteProtocol,
		Metric:   ownRouteMetric,
	}

	r.Tunnel, r.OnLink = to.tunnel, to.tunnel.Dst.IsValid() && to.gateway.Is4()
	if to == (routeTarget{}) {
		r.Type = unix.RTN_UNREACHABLE
	}

	return r
}

func deleteRoute(c *rtnetlink.Conn, r rtnetlink.Route) error {
	return ignoreErrno(c.DeleteRoute(r), unix.ESRCH, unix.ENODEV)
}

// ListForeignRoutes returns the destinations of the main table's unicast routes that are not the pod network's own.
func ListForeignRoutes(netNS string) (destinations []netip.Prefix, err error) {
	c, err := rtnetlink.Dial(netNS)
	if err != nil {
		return nil, err
	}
	defer c.Close()

	for _, family := range []rtnetlink.Family{rtnetlink.IPv4, rtnetlink.IPv6} {
		routes, err := listCompletely(func() ([]rtnetlink.Route, bool, error) {
			return c.Routes(family, rtnetlink.Unicast, 0)
		})
		if err != nil {
			return nil, err
		}

		for _, route := range routes {
			if route.Main && route.Protocol != ownRouteProtocol {
				destinations = append(destinations, route.Dst)
			}
		}
	}

	return destinations, nil
}
