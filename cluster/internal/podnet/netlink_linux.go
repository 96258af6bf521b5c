package podnet

import (
	"errors"
	"net"
	"net/netip"
	"slices"

	"github.com/clusterparts/clusterparts/internal/netns"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// The routes of the pod network are those of the main table with this protocol, which no routing daemon has registered: "ip route
// show proto 121" lists them. Their metric is so high that anybody else's route to the same prefix wins.
const (
	ownRouteProtocol = 121
	ownRouteMetric   = 2000
)

func addrOfIP(ip net.IP) netip.Addr {
	addr, _ := netip.AddrFromSlice(ip)
	return addr.Unmap()
}

func hostPrefix(addr netip.Addr) netip.Prefix { return netip.PrefixFrom(addr, addr.BitLen()) }

func ipNetOf(p netip.Prefix) *net.IPNet {
	return &net.IPNet{IP: p.Addr().AsSlice(), Mask: net.CIDRMask(p.Bits(), p.Addr().BitLen())}
}

// hostAddr is an address without a network, and without duplicate address detection.
func hostAddr(addr netip.Addr) *netlink.Addr {
	a := &netlink.Addr{IPNet: ipNetOf(hostPrefix(addr))}
	if addr.Is6() {
		a.Flags = unix.IFA_F_NODAD | unix.IFA_F_NOPREFIXROUTE
	}
	return a
}

func linkNamed(name string) netlink.LinkAttrs {
	attrs := netlink.NewLinkAttrs()
	attrs.Name = name
	return attrs
}

func isLinkMissing(err error) bool {
	return errors.As(err, &netlink.LinkNotFoundError{}) || errors.Is(err, unix.ENODEV)
}

func ignoreErrno(err error, harmless ...unix.Errno) error {
	if errno, ok := errors.AsType[unix.Errno](err); ok && slices.Contains(harmless, errno) {
		return nil
	}
	return err
}

// raiseLink brings an end of a veth up, without neighbour discovery and without a link-local address, which no policy would cover.
// Such a link sends to its own hardware address, so both ends need the same.
func raiseLink(h *netlink.Handle, name string) error {
	link, err := h.LinkByName(name)
	if err != nil {
		return err
	}
	const generateNoAddress = 1 // IN6_ADDR_GEN_MODE_NONE
	withoutIPv6 := []unix.Errno{unix.EAFNOSUPPORT, unix.EOPNOTSUPP}
	if err := errors.Join(h.LinkSetARPOff(link), ignoreErrno(h.LinkSetIP6AddrGenMode(link, generateNoAddress), withoutIPv6...)); err != nil {
		return err
	}
	return h.LinkSetUp(link)
}

// removeLink uses a socket of its own, since the kernel takes tens of milliseconds to answer. A missing link is no error.
func removeLink(ns *netns.NS, name string) error {
	return ns.Do(func() error {
		link, err := netlink.LinkByName(name)
		if err == nil {
			err = netlink.LinkDel(link)
		}
		if isLinkMissing(err) {
			return nil
		}
		return err
	})
}

// listCompletely repeats a dump that a change has interrupted, and that may therefore lack entries.
func listCompletely[T any](list func() ([]T, error)) (all []T, err error) {
	for range 20 {
		if all, err = list(); !errors.Is(err, netlink.ErrDumpInterrupted) {
			break
		}
	}
	return all, err
}

func listAddrs(h *netlink.Handle) ([]netlink.Addr, error) {
	return listCompletely(func() ([]netlink.Addr, error) { return h.AddrList(nil, netlink.FAMILY_ALL) })
}

func listOwnRoutes(h *netlink.Handle) ([]netlink.Route, error) {
	return listCompletely(func() ([]netlink.Route, error) {
		return h.RouteListFiltered(netlink.FAMILY_ALL, &netlink.Route{Protocol: ownRouteProtocol}, netlink.RT_FILTER_PROTOCOL)
	})
}

// routeTarget is where a route leads: through a gateway, to a link, or with neither nowhere.
type routeTarget struct {
	gateway netip.Addr
	link    int
}

func describeRoute(r netlink.Route) (dst netip.Prefix, to routeTarget) {
	if r.Dst != nil {
		bits, _ := r.Dst.Mask.Size()
		dst = netip.PrefixFrom(addrOfIP(r.Dst.IP), bits)
	}
	if to.gateway = addrOfIP(r.Gw); !to.gateway.IsValid() && r.Type == unix.RTN_UNICAST {
		to.link = r.LinkIndex
	}
	return dst, to
}

func replaceRoute(h *netlink.Handle, dst netip.Prefix, to routeTarget) error {
	r := &netlink.Route{Dst: ipNetOf(dst), Gw: to.gateway.AsSlice(), LinkIndex: to.link, Protocol: ownRouteProtocol, Priority: ownRouteMetric}
	if to == (routeTarget{}) {
		r.Type = unix.RTN_UNREACHABLE
	} else if to.link != 0 {
		r.Scope = netlink.SCOPE_LINK
	}
	return h.RouteReplace(r)
}

func deleteRoute(h *netlink.Handle, r netlink.Route) error {
	r.Flags = 0 // such as linkdown, which the kernel reports but does not accept
	return ignoreErrno(h.RouteDel(&r), unix.ESRCH, unix.ENODEV)
}
