package kerneltest

import (
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"testing"

	"github.com/vishvananda/netlink"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/loadbalancer"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

func TestAnotherNodeTakesOverALoadBalancersAddress(t *testing.T) {
	scale.Gate(t)

	s := newSite(t, dualStack)
	pool := []netip.Prefix{netip.MustParsePrefix("192.168.0.240/29"), netip.MustParsePrefix("fd00:192:168::f0/125")}
	s.configure = func(c *cluster.Config) {
		if c.Name != "n1" { // the only voter stays
			c.Addons = []cluster.Addon{loadbalancer.Addon(loadbalancer.Config{Pool: pool})}
		}
	}

	s.startNodes("n1", "n2", "n3")
	s.startPod("web", "n1", "web")
	n, world := s.nodes["n1"], s.host("world")
	s.stored(n.Services.Put(s.ctx, "default/web", clusterparts.Service{
		Type:         clusterparts.TypeLoadBalancer,
		Selector:     clusterparts.Labels{"app": "web"},
		FamilyPolicy: clusterparts.RequireDualStack,
		Ports:        []clusterparts.ServicePort{{Port: 80, TargetPort: 8080}},
	}))

	awaitAnnouncer := func(other string) (status loadbalancer.Status) {
		s.eventually("a node announces it", func() error {
			row, err := loadbalancer.Statuses(n.Store).Get(s.ctx, "default/web")
			status = row.Value
			if err == nil && (status.Node == "" || status.Node == other || len(status.Addrs) != 2) {
				err = fmt.Errorf("%+v", status)
			}
			return err
		})

		for _, addr := range status.Addrs {
			s.awaitAnswer(world, netip.AddrPortFrom(addr, 80))
		}

		return status
	}

	first := awaitAnnouncer("")
	s.must(s.nodes[first.Node].Shutdown(s.ctx))
	s.hosts[first.Node].SetSysctl("net.ipv4.ip_forward", "0") // its rules outlive its program
	s.hosts[first.Node].SetSysctl("net.ipv6.conf.all.forwarding", "0")
	if second := awaitAnnouncer(first.Node); fmt.Sprint(second.Addrs) != fmt.Sprint(first.Addrs) {
		t.Errorf("%+v has become %+v", first, second)
	}
}

// forgetNeighbours makes a machine ask again for each address.
func (s *site) forgetNeighbours(name string) {
	s.must(s.host(name).WithNetlink(func(h *netlink.Handle) error {
		all, err := h.NeighList(0, 0)
		for _, neighbour := range all {
			_ = h.NeighDel(&neighbour) // it may have expired
		}
		return err
	}))
}

// The only voter has the addresses when it dies. No lease ends in this test; cluster/loadbalancer tests that in virtual
// time.
func TestALoadBalancersAddressIsAnsweredAfterARestartWithoutAMajority(t *testing.T) {
	scale.Gate(t)

	s := newSite(t, dualStack)
	pool := []netip.Prefix{netip.MustParsePrefix("192.168.0.240/29"), netip.MustParsePrefix("fd00:192:168::f0/125")}
	s.configure = func(c *cluster.Config) {
		c.Addons = []cluster.Addon{loadbalancer.Addon(loadbalancer.Config{Pool: pool})}
	}

	s.startNodes("n1")
	n, world := s.nodes["n1"], s.host("world")
	s.stored(n.Services.Put(s.ctx, "default/web", clusterparts.Service{
		Type:         clusterparts.TypeLoadBalancer,
		Selector:     clusterparts.Labels{"app": "web"},
		FamilyPolicy: clusterparts.RequireDualStack,
		Ports:        []clusterparts.ServicePort{{Port: 80, TargetPort: 8080}},
	}))

	var addrs []netip.Addr
	s.eventually("n1 announces the addresses", func() error {
		row, err := loadbalancer.Statuses(n.Store).Get(s.ctx, "default/web")
		addrs = row.Value.Addrs
		if err == nil && (row.Value.Node != "n1" || len(addrs) != 2) {
			err = fmt.Errorf("%+v", row.Value)
		}
		return err
	})

	s.startNodes("n2")
	s.startPod("web", "n2", "web")
	s.eventually("n2 has saved the addresses", func() error {
		_, err := os.Stat(filepath.Join(s.dir, "n2", "loadbalancer", "addresses"))
		return err
	})

	s.must(n.Close())
	s.must(s.nodes["n2"].Close())
	restarted, err := cluster.Open(s.nodeConfig("n2"))
	s.must(err)
	s.nodes["n2"] = restarted

	s.forgetNeighbours("world")
	for _, addr := range addrs {
		s.awaitAnswer(world, netip.AddrPortFrom(addr, 80))
	}
}
