package kerneltest

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	mdns "github.com/miekg/dns"
)

// openPolicy accepts DNS, denies the nodes, and accepts everything else.
const openPolicy = `{apiVersion: policy.networking.k8s.io/v1alpha2, kind: ClusterNetworkPolicy,
  metadata: {name: %[1]s, annotations: {clusterparts.github.io/whole-nodes: "%[2]t"}},
  spec: {tier: Admin, priority: 1, subject: {pods: {namespaceSelector: {}, podSelector: {matchLabels: {app: %[1]s}}}},
    egress: [
      {action: Accept, to: [{pods: {namespaceSelector: {}, ` + dnsPods + `}}]},
      {action: Deny, to: [{nodes: {}}]},
      {action: Accept, to: [{networks: [0.0.0.0/0, "::/0"]}]}]}}`

// openEcho answers on all addresses of a machine.
func (s *site) openEcho(machine string) {
	l, err := s.host(machine).Listen(s.ctx, "tcp", ":80")
	s.must(err)
	s.Cleanup(func() { l.Close() })

	go func() {
		for c, err := l.Accept(); err == nil; c, err = l.Accept() {
			defer c.Close()
			go io.Copy(c, c)
		}
	}()
}

// addMachineAddrs gives a machine another address of each family on the site's network.
func (s *site) addMachineAddrs(machine string, number int) []netip.Addr {
	addrs := s.machineAddrs(number)
	for _, addr := range addrs {
		s.host(machine).Addr(uplink, netip.PrefixFrom(addr, addr.BitLen()-8).String())
	}
	return addrs
}

func (s *site) awaitFurtherAddrs(node string, want []netip.Addr) {
	s.Helper()
	s.eventually(node+" reports its addresses", func() error {
		row, err := s.nodes["n1"].Nodes.Get(s.ctx, node)
		got := row.Value.Status.FurtherAddrs // the addresses that the node is known by stay the same
		if err == nil && slices.ContainsFunc(want, func(a netip.Addr) bool { return !slices.Contains(got, a) }) {
			err = fmt.Errorf("it has %v", got)
		}
		return err
	})
	s.settle()
}

func (s *site) dialEcho(from *pod, to netip.Addr) net.Conn {
	s.Helper()
	ctx, cancel := context.WithTimeout(s.ctx, 30*time.Second)
	defer cancel()

	c, err := from.sockets.DialContext(ctx, "tcp", netip.AddrPortFrom(to, 80).String())
	s.must(err)
	s.Cleanup(func() { c.Close() })
	s.expectEcho(c)
	return c
}

// expectClosed is expectSilence for a server that waits for its client.
func (s *site) expectClosed(from *pod, addrs ...netip.Addr) {
	s.Helper()
	for _, addr := range addrs {
		ctx, cancel := context.WithTimeout(s.ctx, 200*time.Millisecond)
		if c, err := from.sockets.DialContext(ctx, "tcp", netip.AddrPortFrom(addr, 80).String()); err == nil {
			c.Close()
			s.Errorf("%s reaches %v", from.Name, addr)
		}
		cancel()
	}
}

func TestWholeNodesAreClosed(t *testing.T) {
	s := newSite(t, dualStack)
	s.openWorld()
	s.configure = func(c *cluster.Config) { c.PodNetwork.Masquerade = true }
	s.startWithWorker("n3")

	machines := []string{"n1", "n2", "n3"}
	var second []netip.Addr
	for i, machine := range machines {
		s.openEcho(machine)
		added := s.addMachineAddrs(machine, 11+i)
		s.awaitFurtherAddrs(machine, added)
		second = append(second, added...)
	}

	for app, isWhole := range map[string]bool{"box": true, "plain": false} {
		_, _, err := s.nodes["n1"].Apply(s.ctx, fmt.Appendf(nil, openPolicy, app, isWhole))
		s.must(err)
	}

	plain := s.startPod("plain", "n2", "plain")
	for _, addr := range second {
		s.dialEcho(plain, addr)
	}

	boxes := []*pod{s.startPod("on-server", "n1", "box"), s.startPod("on-worker", "n2", "box")}
	for i, box := range boxes {
		s.expectClosed(box, second...)
		s.expectClosed(box, box.DNS.Servers...)
		s.expectCode(box, "NOERROR", mdns.TypeA, "any.test.")

		for family, world := range s.machineAddrs(worldHost) {
			s.dialEcho(box, world)
			s.expectAnswer(s.host(machines[i]), box.echoAddr(family), box.Name, netip.Addr{})
		}
	}

	row, err := s.nodes["n1"].Nodes.Get(s.ctx, "n2")
	s.must(err)
	for _, prefix := range row.Value.Status.Prefixes {
		s.dialEcho(plain, prefix.Addr().Next())
		s.expectClosed(boxes[0], prefix.Addr().Next())
		s.expectClosed(boxes[1], prefix.Addr().Next())
	}

	// No node reports a link-local address, so only the kernel can close it.
	linkLocal := netip.MustParseAddr("169.254.7.7")
	s.host("n2").Addr("lo", "169.254.7.7/32")
	s.dialEcho(plain, linkLocal)
	s.expectClosed(boxes[1], linkLocal)

	// An address is open while it belongs to no node. Its connections are cut when a node takes it.
	var open []net.Conn
	for _, addr := range s.machineAddrs(worldHost) {
		open = append(open, s.dialEcho(boxes[1], addr))
		s.host("n3").Addr("lo", netip.PrefixFrom(addr, addr.BitLen()).String())
	}

	s.awaitFurtherAddrs("n3", s.machineAddrs(worldHost))
	for _, c := range open {
		s.expectCut(boxes[1], c)
	}
}

func TestEachOfManyAddressesOfANodeIsClosed(t *testing.T) {
	s := newSite(t, dualStack)
	s.openWorld()
	s.configure = func(c *cluster.Config) { c.PodNetwork.Masquerade = true }
	s.startWithWorker("n3")
	s.openEcho("n3")

	// The addresses that can be reached are private ones, which are the last to be listed.
	for i := range 500 {
		s.host("n3").Addr("lo", fmt.Sprintf("198.18.%d.%d/32", i/50, i%50*5))
	}
	beyond := s.addMachineAddrs("n3", 13)

	s.eventually("n3 reports ranges", func() error {
		row, err := s.nodes["n1"].Nodes.Get(s.ctx, "n3")
		for _, addr := range beyond {
			covers := func(p netip.Prefix) bool { return p.Contains(addr) }
			if ranges := row.Value.Status.FurtherRanges; err == nil && !slices.ContainsFunc(ranges, covers) {
				err = fmt.Errorf("%v lack %v", ranges, addr)
			}
		}
		return err
	})

	_, _, err := s.nodes["n1"].Apply(s.ctx, fmt.Appendf(nil, openPolicy, "box", true))
	s.must(err)

	plain := s.startPod("plain", "n2", "plain")
	for _, addr := range beyond {
		s.dialEcho(plain, addr)
	}

	for _, box := range []*pod{s.startPod("on-server", "n1", "box"), s.startPod("on-worker", "n2", "box")} {
		s.expectClosed(box, beyond...)
		for _, world := range s.machineAddrs(worldHost) {
			s.dialEcho(box, world)
		}
	}
}
