package kerneltest

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/dns"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	mdns "github.com/miekg/dns"
)

const publicPolicy = `{apiVersion: policy.networking.k8s.io/v1alpha2, kind: ClusterNetworkPolicy,
  metadata: {name: sandbox,
    annotations: {clusterparts.github.io/restrict-dns: "true", clusterparts.github.io/public-names: "true"}},
  spec: {tier: Admin, priority: 1, subject: {pods: {namespaceSelector: {}, podSelector: {matchLabels: {app: sandbox}}}},
    egress: [
      {action: Accept, to: [{pods: {namespaceSelector: {}, ` + dnsPods + `}}]},
      {action: Deny, to: [{nodes: {}}, {namespaces: {}}]},
      {action: Accept, to: [%s]},
      {action: Deny, to: [{networks: [0.0.0.0/0, "::/0"]}]}]}}`

// openWorld gives the host "world" a name server, which the nodes ask, and an echo on port 80.
func (s *site) openWorld() *mockUpstream {
	upstream := &mockUpstream{addr: s.machineAddrs(worldHost)[0]}
	routes := map[string]dns.Source{".": dns.Custom(upstream)}
	server, err := dns.Open(dns.Config{Listen: []string{":53"}, Network: s.host("world"), Routes: routes})
	s.must(err)
	s.Cleanup(func() { server.Close() })
	s.must(os.WriteFile(filepath.Join(s.dir, "resolv.conf"), fmt.Appendln(nil, "nameserver", upstream.addr), 0o644))

	l, err := s.host("world").Listen(s.ctx, "tcp", ":80")
	s.must(err)
	s.Cleanup(func() { l.Close() })

	go func() {
		for c, err := l.Accept(); err == nil; c, err = l.Accept() {
			defer c.Close()
			go io.Copy(c, c)
		}
	}()

	return upstream
}

func (s *site) expectCode(p *pod, want string, qtype uint16, names ...string) {
	s.Helper()
	for _, server := range p.DNS.Servers {
		for _, name := range names {
			if got := s.askCode(p, "udp", server, name, qtype); got != want {
				s.Errorf("%s asks %v for %s, and gets %s; want %s", p.Name, server, name, got, want)
			}
		}
	}
}

func TestPublicDNSAndANarrowerList(t *testing.T) {
	scale.Gate(t)

	s := newSite(t, dualStack)
	upstream := s.openWorld()
	s.configure = func(c *cluster.Config) {
		c.PodNetwork.Masquerade = true
	}
	s.startWithWorker("n3")

	server := s.nodes["n1"]
	db, box := s.startPod("db", "n1", "db"), s.startPod("box", "n2", "sandbox")
	headless := clusterparts.Service{Headless: true, Selector: clusterparts.Labels{"app": "db"}}
	s.stored(server.Services.Put(s.ctx, "default/all", headless))
	service := s.putService("db")

	s.must(s.nodes["n3"].Close()) // it stays Up for the rest of the test
	allow := func(peers string) {
		_, _, err := server.Apply(s.ctx, fmt.Appendf(nil, publicPolicy, peers))
		s.must(err)
		s.must(cluster.WaitNodeRevision(s.ctx, server, "n2", server.Store.Revision()))
	}

	allow(`{networks: [0.0.0.0/0, "::/0"]}`)
	s.expectCode(box, "NOERROR", mdns.TypeA, "any.test.", "good.test.")
	s.expectCode(box, "NXDOMAIN", mdns.TypeA, "db.default.svc.cluster.local.", "n1.", "n1.site.internal.")
	for _, addr := range append(service.VIPs, db.Status.Addrs[0]) {
		reverse, _ := mdns.ReverseAddr(addr.String())
		s.expectCode(db, "NOERROR", mdns.TypePTR, reverse)
		s.expectCode(box, "NXDOMAIN", mdns.TypePTR, reverse, "1.0.168.192.in-addr.arpa.")
	}
	if names := strings.Join(upstream.drain(), " "); names != "any.test. good.test." {
		t.Errorf("the upstream has seen %s", names)
	}

	var open []net.Conn
	for family, addr := range s.machineAddrs(worldHost) {
		s.expectSilence(box.sockets, db.echoAddr(family))

		c, err := box.sockets.DialContext(s.ctx, "tcp", netip.AddrPortFrom(addr, 80).String())
		s.must(err)
		defer c.Close()
		s.expectEcho(c)
		open = append(open, c)
	}

	// The name has only the address of IPv4.
	allow(`{domainNames: [good.test]}`)
	s.expectCode(box, "NXDOMAIN", mdns.TypeA, "any.test.")
	s.expectEcho(open[0])
	s.expectCut(box, open[1])

	allow(`{domainNames: [other.test]}`)
	s.expectCut(box, open[0])
}

// expectCut also tries another connection to the same address.
func (s *site) expectCut(from *pod, c net.Conn) {
	s.Helper()
	deadline, _ := s.ctx.Deadline()
	c.SetDeadline(deadline)

	io.WriteString(c, "x")
	if _, err := c.Read(make([]byte, 1)); err == nil || os.IsTimeout(err) {
		s.Errorf("the connection to %v gives %v; want a reset", c.RemoteAddr(), err)
	}

	ctx, cancel := context.WithTimeout(s.ctx, 200*time.Millisecond)
	defer cancel()

	if again, err := from.sockets.DialContext(ctx, "tcp", c.RemoteAddr().String()); err == nil {
		again.Close()
		s.Errorf("%v can still be reached", c.RemoteAddr())
	}
}
