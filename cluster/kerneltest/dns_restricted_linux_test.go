package kerneltest

import (
	"context"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/dns"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	mdns "github.com/miekg/dns"
)

const restrictingPolicy = `{apiVersion: policy.networking.k8s.io/v1alpha2, kind: ClusterNetworkPolicy,
  metadata: {name: sandbox, annotations: {clusterparts.github.io/restrict-dns: "true"}},
  spec: {tier: Admin, priority: 1, subject: {pods: {namespaceSelector: {}, podSelector: {matchLabels: {app: sandbox}}}},
    egress: [
      {action: Accept, to: [{pods: {namespaceSelector: {}, ` + dnsPods + `}}]},
      {action: Accept, to: [{domainNames: [good.test, "*.wild.test", "*.open.svc.cluster.local"]}]},
      {action: Accept, to: [{namespaces: {matchLabels: {kubernetes.io/metadata.name: shop}}}]},
      {action: Deny, to: [{networks: [0.0.0.0/0, "::/0"]}]}]}}`

// mockUpstream answers each question with a CNAME and the address of its target, and records the names.
type mockUpstream struct {
	addr netip.Addr

	mu    sync.Mutex
	names []string
}

func (u *mockUpstream) Resolve(_ context.Context, _ netip.AddrPort, request []byte) ([]byte, error) {
	var q mdns.Msg
	if err := q.Unpack(request); err != nil {
		return nil, err
	}

	u.mu.Lock()
	defer u.mu.Unlock()
	u.names = append(u.names, q.Question[0].Name)

	reply := new(mdns.Msg).SetReply(&q)
	alias, _ := mdns.NewRR(q.Question[0].Name + " 60 CNAME edge.cdn.test.")
	address, _ := mdns.NewRR("edge.cdn.test. 60 A " + u.addr.String())
	reply.Answer = []mdns.RR{alias, address}
	return reply.Pack()
}

func (u *mockUpstream) drain() []string {
	u.mu.Lock()
	defer u.mu.Unlock()
	names := u.names
	u.names = nil
	return slices.Compact(slices.Sorted(slices.Values(names)))
}

// askCode returns the code of the reply, or the error.
func (s *site) askCode(p *pod, protocol string, server netip.Addr, name string, qtype uint16) string {
	c, err := p.sockets.DialContext(s.ctx, protocol, netip.AddrPortFrom(server, 53).String())
	if err != nil {
		return err.Error()
	}
	defer c.Close()

	client := mdns.Client{Timeout: siteLimit / 10}
	reply, _, err := client.ExchangeWithConn(new(mdns.Msg).SetQuestion(name, qtype), &mdns.Conn{Conn: c})
	if err != nil {
		return err.Error()
	}

	return mdns.RcodeToString[reply.Rcode]
}

func (s *site) expectRestrictedNames(p *pod, servers []netip.Addr) {
	s.Helper()
	codes := map[string]string{
		"good.test.": "NOERROR", "a.wild.test.": "NOERROR",
		"db.default.svc.cluster.local.": "NOERROR", "db.shop.svc.cluster.local.": "NOERROR",
		"db.open.svc.cluster.local.": "NOERROR",

		"cached.test.": "NXDOMAIN", "text.good.test.": "NXDOMAIN", `text\.wild.test.`: "NXDOMAIN",
		"1.2.0.192.in-addr.arpa.": "NXDOMAIN", "db.bank.svc.cluster.local.": "NXDOMAIN",
	}
	for _, domain := range p.DNS.Search { // a client with ndots:5 asks these first, and goes on only after NXDOMAIN
		codes["good.test."+domain+"."] = "NXDOMAIN"
	}

	for _, server := range servers {
		for name, want := range codes {
			for protocol, qtype := range map[string]uint16{"udp": mdns.TypeA, "tcp": mdns.TypeTXT} {
				if got := s.askCode(p, protocol, server, name, qtype); got != want {
					s.Errorf("%s asks %v for %s by %s, and gets %s; want %s", p.Name, server, name, protocol, got, want)
				}
			}
		}
	}
}

func TestRestrictedDNSForwardsOnlyAllowedNames(t *testing.T) {
	scale.Gate(t)

	s := newSite(t, dualStack)
	upstream := &mockUpstream{addr: s.machineAddrs(worldHost)[0]}
	routes := map[string]dns.Source{".": dns.Custom(upstream)}
	world, err := dns.Open(dns.Config{Listen: []string{":53"}, Network: s.host("world"), Routes: routes})
	s.must(err)
	defer world.Close()

	resolvConf := fmt.Appendf(nil, "nameserver %v\nsearch corp.test\n", upstream.addr)
	s.must(os.WriteFile(filepath.Join(s.dir, "resolv.conf"), resolvConf, 0o644))
	s.configure = func(c *cluster.Config) { c.PodNetwork.Masquerade = true }
	s.startWithWorker()
	server := s.nodes["n1"]
	s.must(server.CreateDNSService(s.ctx))
	service, err := server.Services.Get(s.ctx, dnsServiceKey)
	s.must(err)

	for _, namespace := range []string{"default", "shop", "bank", "open"} {
		db := clusterparts.Service{Ports: []clusterparts.ServicePort{{Port: 80}}}
		s.stored(server.Services.Put(s.ctx, namespace+"/db", db))
	}
	for _, namespace := range []string{"shop", "bank"} {
		s.stored(server.Pods.Put(s.ctx, namespace+"/"+namespace, podOn("n1", "db")))
		s.eventually("the pod is ready", func() error {
			row, err := server.Pods.Get(s.ctx, namespace+"/"+namespace)
			if err == nil && !row.Value.Status.Ready {
				return fmt.Errorf("%+v", row.Value.Status)
			}
			return err
		})
	}

	s.apply(restrictingPolicy)
	free := s.startPod("free", "n1", "client")
	pods := []*pod{s.startPod("one", "n1", "sandbox"), s.startPod("two", "n2", "sandbox")}
	for _, name := range []string{"cached.test.", "db.bank.svc.cluster.local."} {
		if got := s.askCode(free, "udp", free.DNS.Servers[0], name, mdns.TypeA); got != "NOERROR" {
			t.Errorf("another pod gets %s for %s", got, name)
		}
	}
	upstream.drain()

	outside, err := s.host("world").Listen(s.ctx, "tcp", ":80")
	s.must(err)
	defer outside.Close()
	go serveNameAndClient(outside, "world")

	for _, p := range pods {
		s.expectRestrictedNames(p, slices.Concat(service.Value.VIPs, p.DNS.Servers))
		s.expectAnswer(p.sockets, netip.AddrPortFrom(upstream.addr, 80), "world", netip.Addr{})
	}

	// The server answers in the worker's place.
	s.must(s.nodes["n2"].Close())
	s.expectRestrictedNames(pods[1], pods[1].DNS.Servers[:1])

	if names := strings.Join(upstream.drain(), " "); names != "a.wild.test. good.test." {
		t.Errorf("the upstream has seen %s", names)
	}
}
