package kerneltest

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/netpolicy"
	"github.com/clusterparts/clusterparts/raftstore"
)

// admitOnly lets only one application reach another.
func (s *site) admitOnly(server, client string) {
	s.Helper()
	s.stored(s.nodes["n1"].Policies.Put(s.ctx, "default/"+server, netpolicy.NetworkPolicy{
		PodSelector: s.selectApp(server), Types: []netpolicy.Direction{netpolicy.Ingress},
		Ingress: []netpolicy.Rule{{Peers: []netpolicy.Peer{{Pods: s.selectApp(client)}}}},
	}))
	s.settle()
}

// admitAllBut keeps one application away from another. A node that has not heard of a pod lets it in.
func (s *site) admitAllBut(server, client string) {
	s.Helper()
	everywhere, err := clusterparts.NewSelector(nil)
	s.must(err)
	s.stored(s.nodes["n1"].ClusterPolicies.Put(s.ctx, server, netpolicy.ClusterPolicy{
		Tier: netpolicy.Admin, Subject: netpolicy.ClusterPeer{Namespaces: everywhere, Pods: s.selectApp(server)},
		Ingress: []netpolicy.ClusterRule{
			{
				Action: netpolicy.Deny,
				Peers:  []netpolicy.ClusterPeer{{Namespaces: everywhere, Pods: s.selectApp(client)}},
			},
		},
	}))

	s.settle()
}

// The first packet of a new pod meets the right rules on another node, though that node hears late of every change.
func TestFirstPacket(t *testing.T) {
	scale.Gate(t)

	const each = 40
	s := newSite(t, dualStack)
	delay := s.slowDown("n2")
	s.startNodes("n1", "n2")
	s.admitOnly("closed", "permitted")
	s.admitAllBut("open", "forbidden")
	servers := []*pod{s.startPod("closed", "n2", "closed"), s.startPod("open", "n2", "open")}

	flusher := s.startPod("flusher", "n1", "permitted")
	inboxes := []*inbox{s.openInbox(servers[0].sockets), s.openInbox(servers[1].sockets)}
	flush := func() {
		for i, server := range servers {
			for _, addr := range server.Status.Addrs {
				s.flushInbox(inboxes[i], flusher.sockets, addr)
			}
		}
	}

	flush() // the machines now know each other's hardware addresses, and reorder nothing
	s.started = func(p *pod) {
		for _, addr := range slices.Concat(servers[0].Status.Addrs, servers[1].Status.Addrs) {
			s.sendDatagram(p.sockets, addr, p.Name)
		}
	}

	delay.Store(int64(100 * time.Millisecond))
	apps := []string{"permitted", "forbidden"}
	for i := range 2 * each {
		s.stored(s.nodes["n1"].Pods.Put(s.ctx, fmt.Sprint("default/", apps[i%2], i), podOn("n1", apps[i%2])))
	}

	for i := range 2 * each {
		s.awaitReady(fmt.Sprint(apps[i%2], i))
	}

	delay.Store(0)
	flush()
	for i, in := range inboxes {
		permitted, forbidden := in.countPrefix("permitted"), in.countPrefix("forbidden")
		if permitted != 2*each || forbidden != 0 {
			t.Errorf("%s got %d permitted and %d forbidden first packets; want %d and 0",
				servers[i].Name, permitted, forbidden, 2*each)
		}
	}
}

// A pod that gets the address of a deleted one gets neither its permissions nor its flows.
func TestAddressGivenAgain(t *testing.T) {
	scale.Gate(t)

	s := newSite(t, dualStack)
	s.configure = func(c *cluster.Config) { c.PodNetwork.NodeBits = 3 }
	delay := s.slowDown("n2")
	s.startNodes("n1", "n2")
	s.admitOnly("server", "permitted")
	s.admitOnly("forbidden", "permitted")
	server, former := s.startPod("server", "n2", "server"), s.startPod("former", "n1", "permitted")

	var flusher *pod
	for i := range 4 { // they take the other addresses
		flusher = s.startPod(fmt.Sprint("filler", i), "n1", "permitted")
	}

	atServer, atFormer := s.openInbox(server.sockets), s.openInbox(former.sockets)
	var flows []net.Conn
	for _, addr := range former.Status.Addrs {
		c, err := server.sockets.DialContext(s.ctx, "udp", netip.AddrPortFrom(addr, inboxPort).String())
		s.must(err)
		defer c.Close()
		io.WriteString(c, "flow")
		flows = append(flows, c)
	}

	s.awaitDatagrams(atFormer, "flow", 2)

	s.started = func(p *pod) {
		for _, addr := range server.Status.Addrs {
			s.sendDatagram(p.sockets, addr, p.Name)
		}
	}

	delay.Store(int64(100 * time.Millisecond))
	s.stored(s.nodes["n1"].Pods.Delete(s.ctx, former.Key()))

	heir := s.startPod("heir", "n1", "forbidden")
	if !slices.Equal(heir.Status.Addrs, former.Status.Addrs) {
		t.Fatalf("the new pod has %v, the former had %v", heir.Status.Addrs, former.Status.Addrs)
	}

	atHeir := s.openInbox(heir.sockets)
	for i, c := range flows {
		_, err := io.WriteString(c, "flow")
		s.must(err)
		s.flushInbox(atHeir, flusher.sockets, heir.Status.Addrs[i])
		s.flushInbox(atServer, flusher.sockets, server.Status.Addrs[i])
	}

	if sent, got := atServer.countPrefix("heir"), atHeir.countPrefix("flow"); sent+got > 0 {
		t.Errorf("as its predecessor, the new pod has sent %d packets and got %d", sent, got)
	}
}

func TestNodeWithoutEnforcerDropsForgedSources(t *testing.T) {
	s := newSite(t, dualStack)
	s.configure = func(c *cluster.Config) { c.Tune = func(p *cluster.Parts) { p.Enforcer = nil } }
	s.startNodes("n1")
	server, honest := s.startPod("server", "n1", "x"), s.startPod("honest", "n1", "x")
	forger := s.startPod("forger", "n1", "x")

	in := s.openInbox(server.sockets)
	for i, borrowed := range honest.Status.Addrs {
		s.must(forger.ns.AddAddr("lo", netip.PrefixFrom(borrowed, borrowed.BitLen())))
		c, err := forger.ns.ListenPacket(s.ctx, "udp", netip.AddrPortFrom(borrowed, 0).String())
		s.must(err)

		to := netip.AddrPortFrom(server.Status.Addrs[i], inboxPort)
		_, err = c.WriteTo([]byte("forged"), net.UDPAddrFromAddrPort(to))
		s.must(errors.Join(err, c.Close()))
		s.flushInbox(in, honest.sockets, to.Addr())
	}

	if got := in.countPrefix("forged"); got > 0 {
		t.Errorf("%d packets with a forged source have arrived", got)
	}
}

// A pod can neither send from the address of another node's pod, nor escape its policies by outliving its row.
func TestOnlyKnownAddressesPass(t *testing.T) {
	s := newSite(t, dualStack)
	linger := make(chan struct{})
	defer close(linger)

	s.started = func(p *pod) { p.linger = linger }
	s.startNodes("n1", "n2")
	s.admitOnly("server", "permitted")
	server := s.startPod("server", "n1", "server")
	permitted := s.startPod("permitted", "n2", "permitted")

	stranger := s.startPod("stranger", "n1", "x")
	in := s.openInbox(server.sockets)
	for i, borrowed := range permitted.Status.Addrs {
		s.must(stranger.ns.AddAddr("lo", netip.PrefixFrom(borrowed, borrowed.BitLen())))
		c, err := stranger.ns.ListenPacket(s.ctx, "udp", netip.AddrPortFrom(borrowed, 0).String())
		s.must(err)
		_, err = c.WriteTo([]byte("forged"),
			net.UDPAddrFromAddrPort(netip.AddrPortFrom(server.Status.Addrs[i], inboxPort)))
		s.must(errors.Join(err, c.Close()))
		s.flushInbox(in, permitted.sockets, server.Status.Addrs[i])
	}

	if got := in.countPrefix("forged"); got > 0 {
		t.Errorf("%d packets with a forged source have arrived", got)
	}

	_, err := s.nodes["n1"].Store.Update(s.ctx, func(tx *raftstore.Tx) error {
		tx.Delete(workload.Prefix + "pods/" + server.Key())
		return nil
	})

	s.must(err)
	s.settle()
	for i := range dualStack {
		s.expectAnswer(s.host("n1"), server.echoAddr(i), "server", netip.Addr{}) // it still runs
		s.expectSilence(stranger.sockets, server.echoAddr(i))
	}
}

// The rule that Kubernetes' documents give for DNS opens the node's resolver, and no other server of the machine.
func TestPolicyForDNSPodsAdmitsTheResolver(t *testing.T) {
	scale.Gate(t)

	s := newSite(t, ipv4)
	s.startNodes("n1")
	client := s.startPod("client", "n1", "client")
	resolver := netip.AddrPortFrom(client.DNS.Servers[0], 53)

	other, err := s.host("n1").Listen(s.ctx, "tcp", ":2222")
	s.must(err)
	defer other.Close()
	go serveNameAndClient(other, "machine")
	otherAddr := netip.AddrPortFrom(resolver.Addr(), 2222)
	s.expectAnswer(client.sockets, otherAddr, "machine", netip.Addr{})

	system, err := clusterparts.ParseSelector(clusterparts.LabelNamespaceName + "=kube-system")
	s.must(err)
	dnsPods, err := clusterparts.ParseSelector("k8s-app=kube-dns")
	s.must(err)
	s.stored(s.nodes["n1"].Policies.Put(s.ctx, "default/dns", netpolicy.NetworkPolicy{
		PodSelector: s.selectApp("client"),
		Egress:      []netpolicy.Rule{{Peers: []netpolicy.Peer{{Namespaces: system, Pods: dnsPods}}}},
	}))
	s.settle()

	ctx, cancel := context.WithTimeout(s.ctx, 30*time.Second)
	defer cancel()
	c, err := client.sockets.DialContext(ctx, "tcp", resolver.String())
	s.must(err)
	c.Close()

	s.expectSilence(client.sockets, otherAddr)
}
