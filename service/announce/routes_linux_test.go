package announce

import (
	"net"
	"testing"

	"github.com/vishvananda/netlink"

	"github.com/clusterparts/clusterparts/internal/testing/aliastest"
)

// Of two links in one subnet, only that with the route answers: strict rp_filter drops what arrives on the other.
func TestKernelTwoLinksInOneSubnet(t *testing.T) {
	l := newLab(t)
	node, other := l.nodes[0], l.net.Switch("other")
	l.net.Link(other, node, "10.9.0.7/24")
	l.net.Link(other, l.lan)

	a := l.open(node, Config{})
	l.set(a, vip4)
	l.waitResolved(vip4, l.mac(node))
	if s := a.Stats(); s.Interfaces != 1 {
		t.Errorf("%d interfaces answer", s.Interfaces)
	}

	var second netlink.Link
	l.do(node, func() (err error) {
		second, err = netlink.LinkByName("other")
		if err != nil {
			return err
		}
		subnet := &net.IPNet{IP: net.IPv4(10, 9, 0, 0), Mask: net.CIDRMask(24, 32)}
		route := netlink.Route{Dst: subnet, LinkIndex: second.Attrs().Index, Scope: netlink.SCOPE_LINK}
		return netlink.RouteReplace(&route)
	})
	l.waitResolved(vip4, second.Attrs().HardwareAddr.String())
}

func TestKernelKeepsNoArgument(t *testing.T) {
	l := newLab(t)
	cfg, addrs := Config{Interfaces: []string{"lan"}}, aliastest.Clone(vips)
	a := l.open(l.nodes[0], cfg)
	l.set(a, addrs...)
	aliastest.Mutate(cfg)
	aliastest.Mutate(addrs)

	l.waitResolved(vip4, l.mac(l.nodes[0]))
	l.set(a, addrs...)
	l.waitResolved(addrs[0], l.mac(l.nodes[0]))
}
