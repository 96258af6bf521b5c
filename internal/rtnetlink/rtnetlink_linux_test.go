package rtnetlink_test

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"testing"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/clusterparts/clusterparts/internal/rtnetlink"
	"github.com/clusterparts/clusterparts/internal/testing/nstest"
)

func TestMain(m *testing.M) { nstest.Main(m) }

func check(t *testing.T, errs ...error) {
	t.Helper()
	if err := errors.Join(errs...); err != nil {
		t.Fatal(err)
	}
}

// openVeth returns a host with the pair a and b, both up, and the link a.
func openVeth(t *testing.T) (*nstest.Host, *rtnetlink.Conn, rtnetlink.Link) {
	t.Helper()
	host := nstest.New(t).Host("h")
	c, err := rtnetlink.Dial(host.Path())
	check(t, err)
	t.Cleanup(func() { c.Close() })

	check(t, c.AddVeth(rtnetlink.Veth{Name: "a", PeerName: "b", MTU: 1400, HardwareAddr: []byte{2, 0, 0, 0, 0, 7}}))
	var l rtnetlink.Link
	for _, name := range []string{"b", "a"} {
		l, err = c.Link(name)
		check(t, err, c.OmitLinkLocalAddr(l.Index), c.SetAlias(l.Index, "end "+name),
			c.SetLinkFlag(l.Index, unix.IFF_UP, true))
	}

	return host, c, l
}

// expect compares what this package and the oracle have read with what is wanted.
func expect(t *testing.T, ours, oracle []string, want ...string) {
	t.Helper()
	for _, l := range [][]string{ours, oracle, want} {
		slices.Sort(l)
	}
	if !slices.Equal(ours, want) || !slices.Equal(oracle, want) {
		t.Errorf("we read %q, the oracle %q, want %q", ours, oracle, want)
	}
}

func TestLinks(t *testing.T) {
	host, c, a := openVeth(t)
	check(t, c.AddBridge("br"))
	bridge, err := c.Link("br")
	check(t, err, c.SetMaster(a.Index, bridge.Index))
	links, _, err := c.Links()
	check(t, err)

	var ours, oracle []string
	for _, l := range links {
		if l.Alias != "" {
			ours = append(ours, fmt.Sprintf("%s %q %d %x %v %v",
				l.Name, l.Alias, l.MTU, l.HardwareAddr, l.Flags&unix.IFF_UP != 0, l.Master == bridge.Index))
		}
	}

	check(t, host.WithNetlink(func(h *netlink.Handle) error {
		links, err := h.LinkList()
		for _, link := range links {
			if l := link.Attrs(); link.Type() == "veth" {
				oracle = append(oracle, fmt.Sprintf("%s %q %d %x %v %v", l.Name, l.Alias, l.MTU, []byte(l.HardwareAddr),
					l.RawFlags&unix.IFF_UP != 0, l.MasterIndex == int(bridge.Index)))
			}
		}
		return err
	}))

	expect(t, ours, oracle, `a "end a" 1400 020000000007 true true`, `b "end b" 1400 020000000007 true false`)
	check(t, c.DeleteLink("a"))
	if _, err := c.Link("b"); !errors.Is(err, unix.ENODEV) {
		t.Errorf("the other end of a deleted veth: %v, want ENODEV", err)
	}
}

func TestAddrs(t *testing.T) {
	host, c, a := openVeth(t)
	const flags = unix.IFA_F_NODAD | unix.IFA_F_NOPREFIXROUTE | unix.IFA_F_DEPRECATED
	first := rtnetlink.Addr{Link: a.Index, Prefix: netip.MustParsePrefix("10.1.0.1/24")}
	check(t, c.AddAddr(first),
		c.AddAddr(rtnetlink.Addr{
			Link:   a.Index,
			Prefix: netip.MustParsePrefix("10.2.0.1/32"),
			Scope:  unix.RT_SCOPE_HOST,
		}),
		c.AddAddr(rtnetlink.Addr{
			Link:   a.Index,
			Prefix: netip.MustParsePrefix("10.3.0.2/32"),
			Local:  netip.MustParseAddr("10.3.0.1"),
		}),
		c.AddAddr(rtnetlink.Addr{Link: a.Index, Prefix: netip.MustParsePrefix("fd01::1/128"), Flags: flags}))

	if err := c.AddAddr(first); !errors.Is(err, unix.EEXIST) {
		t.Errorf("adding an address again: %v, want EEXIST", err)
	}

	read := func() (ours, oracle []string, listed []rtnetlink.Addr) {
		all, _, err := c.Addrs(rtnetlink.AnyFamily)
		for _, x := range all {
			if x.Link == a.Index {
				ours = append(ours, fmt.Sprintf("%v/%d %d %#x", x.Local, x.Prefix.Bits(), x.Scope, x.Flags&flags))
				listed = append(listed, x)
			}
		}

		check(t, err, host.WithNetlink(func(h *netlink.Handle) error {
			all, err := h.AddrList(nil, netlink.FAMILY_ALL)
			for _, x := range all {
				if x.LinkIndex == int(a.Index) {
					oracle = append(oracle, fmt.Sprintf("%v %d %#x", x.IPNet, x.Scope, x.Flags&flags))
				}
			}
			return err
		}))

		return ours, oracle, listed
	}

	ours, oracle, listed := read()
	expect(t, ours, oracle, "10.1.0.1/24 0 0x0", "10.2.0.1/32 254 0x0", "10.3.0.1/32 0 0x0", "fd01::1/128 0 0x222")

	r, err := c.LookUpRoute(netip.MustParseAddr("10.1.0.255"))
	if err != nil || r.Type != rtnetlink.Broadcast || r.Link != a.Index {
		t.Errorf("the route to the broadcast address: %+v, %v", r, err)
	}
	if !c.HasIPv6Addr(netip.MustParseAddr("fd01::1")) || c.HasIPv6Addr(netip.MustParseAddr("fd01::2")) {
		t.Error("HasIPv6Addr does not tell the address from its neighbour")
	}

	for _, x := range listed {
		check(t, c.DeleteAddr(x))
	}

	ours, oracle, _ = read()
	expect(t, ours, oracle)
}

func TestRoutes(t *testing.T) {
	host, c, a := openVeth(t)
	const protocol = 121
	for _, r := range []rtnetlink.Route{
		{Dst: netip.MustParsePrefix("10.1.0.0/16"), Type: unix.RTN_UNREACHABLE}, // the next one replaces it
		{Dst: netip.MustParsePrefix("10.1.0.0/16"), Link: a.Index},
		{Dst: netip.MustParsePrefix("0.0.0.0/0"), Link: a.Index, Gateway: netip.MustParseAddr("169.254.0.1"), OnLink: true},
		{Dst: netip.MustParsePrefix("::/0"), Link: a.Index, Gateway: netip.MustParseAddr("fe80::1")},
		{Dst: netip.MustParsePrefix("fd02::/64"), Type: unix.RTN_UNREACHABLE},
	} {
		r.Protocol, r.Metric = protocol, 2000
		check(t, c.ReplaceRoute(r))
	}

	// Of another protocol.
	check(t, c.ReplaceRoute(rtnetlink.Route{Dst: netip.MustParsePrefix("10.9.0.0/16"), Link: a.Index}))
	read := func() (ours, oracle []string, listed []rtnetlink.Route) {
		v4, _, err4 := c.Routes(rtnetlink.IPv4, 0, protocol)
		v6, _, err6 := c.Routes(rtnetlink.IPv6, 0, protocol)

		listed = append(v4, v6...)
		for _, r := range listed {
			ours = append(ours, fmt.Sprintf("%v %d %x %d %v",
				r.Dst, r.Type, r.Gateway.AsSlice(), r.Metric, r.Main && r.Link == a.Index))
		}

		check(t, err4, err6, host.WithNetlink(func(h *netlink.Handle) error {
			all, err := h.RouteListFiltered(netlink.FAMILY_ALL, &netlink.Route{Protocol: protocol},
				netlink.RT_FILTER_PROTOCOL)
			for _, r := range all {
				oracle = append(oracle, fmt.Sprintf("%v %d %x %d %v",
					r.Dst, r.Type, []byte(r.Gw), r.Priority, r.LinkIndex == int(a.Index)))
			}
			return err
		}))

		return ours, oracle, listed
	}

	ours, oracle, listed := read()
	expect(t, ours, oracle, "10.1.0.0/16 1  2000 true", "0.0.0.0/0 1 a9fe0001 2000 true",
		"::/0 1 fe800000000000000000000000000001 2000 true", "fd02::/64 7  2000 false")

	for _, r := range listed {
		check(t, c.DeleteRoute(r))
	}

	ours, oracle, _ = read()
	expect(t, ours, oracle)
}

// FuzzParse checks that no message causes a panic.
func FuzzParse(f *testing.F) {
	f.Add([]byte{2, 24, 0, 0, 254, 3, 0, 1, 0, 0, 0, 0, 8, 0, 1, 0, 10, 1, 0, 0})
	f.Add([]byte{10, 200, 0, 0, 1, 0, 0, 0, 5, 0, 8, 0, 1, 0, 0, 0})
	f.Fuzz(func(t *testing.T, msg []byte) {
		_, routeErr := rtnetlink.ParseRoute(msg)
		_, addrErr := rtnetlink.ParseAddr(msg)
		if len(msg) < unix.SizeofRtMsg && routeErr == nil || len(msg) < unix.SizeofIfAddrmsg && addrErr == nil {
			t.Errorf("%d bytes count as a whole header", len(msg))
		}
	})
}

func TestIndirectRoutesHaveAGateway(t *testing.T) {
	host, c, a := openVeth(t)
	gateway := netip.MustParseAddr("fe80::1")
	via := &netlink.Via{AddrFamily: unix.AF_INET6, Addr: gateway.AsSlice()}
	link := int(a.Index)
	for name, route := range map[string]netlink.Route{
		"via":       {LinkIndex: link, Via: via},
		"multipath": {MultiPath: []*netlink.NexthopInfo{{LinkIndex: link}, {LinkIndex: link, Via: via}}},
	} {
		route.Dst, _ = netlink.ParseIPNet("10.9.0.0/24")
		check(t, host.WithNetlink(func(h *netlink.Handle) error { return h.RouteReplace(&route) }))

		routes, _, err := c.Routes(rtnetlink.IPv4, rtnetlink.Unicast, 0)
		check(t, err)
		if len(routes) != 1 || routes[0].Gateway != gateway {
			t.Errorf("%s: %+v", name, routes)
		}
	}
}
