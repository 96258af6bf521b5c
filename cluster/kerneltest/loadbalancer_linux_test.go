package kerneltest

import (
	"fmt"
	"net/netip"
	"testing"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/loadbalancer"
)

func TestAnotherNodeTakesOverALoadBalancersAddress(t *testing.T) {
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
