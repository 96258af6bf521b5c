package kerneltest

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/internal/testing/sitetest"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/dns"
	"github.com/clusterparts/clusterparts/internal/testing/need"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

const (
	dnsServiceKey  = "kube-system/kube-dns"
	dnsServiceName = "kube-dns.kube-system.svc.cluster.local."
	outsideName    = "www.example.test."

	allowEgress = `{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: all},
  spec: {podSelector: {}, policyTypes: [Egress], egress: [%s]}}`
	inSystem     = `namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: kube-system}}`
	dnsPods      = `podSelector: {matchLabels: {k8s-app: kube-dns}}`
	portsByValue = `ports: [{port: 53, protocol: UDP}, {port: 53, protocol: TCP}]`
	portsByName  = `ports: [{port: dns, protocol: UDP}, {port: dns-tcp, protocol: TCP}]`
)

// newSiteWithDNS has a server, a worker, the service kube-dns, and a resolver of the machines that knows outsideName.
func newSiteWithDNS(t *testing.T) (s *site, vips []netip.Addr) {
	s = newSite(t, dualStack)
	outside := s.machineAddrs(worldHost)[0]
	zone, err := dns.NewZone(dns.ZoneConfig{Origin: "example.test."})
	s.must(err)
	s.must(errors.Join(zone.Set("www", dns.Record{Type: "A", Data: outside.String()}), zone.Sync(0)))

	routes := map[string]dns.Source{"example.test.": zone}
	upstream, err := dns.Open(dns.Config{Listen: []string{":53"}, Network: s.host("world"), Routes: routes})
	s.must(err)
	t.Cleanup(func() { upstream.Close() })
	s.must(os.WriteFile(filepath.Join(s.dir, "resolv.conf"), fmt.Appendln(nil, "nameserver", outside), 0o644))

	s.configure = func(*cluster.Config) {}
	s.startWithWorker()
	s.must(s.nodes["n1"].CreateDNSService(s.ctx))

	row, err := s.nodes["n1"].Services.Get(s.ctx, dnsServiceKey)
	s.must(err)
	if len(row.Value.VIPs) != len(dualStack) {
		t.Fatalf("kube-dns has the addresses %v", row.Value.VIPs)
	}

	return s, row.Value.VIPs
}

func resolverAt(from dialer, protocol string, server netip.Addr) *net.Resolver {
	return &net.Resolver{PreferGo: true, Dial: func(ctx context.Context, _, _ string) (net.Conn, error) {
		return from.DialContext(ctx, protocol, netip.AddrPortFrom(server, 53).String())
	}}
}

// expectNames asks each server by UDP and by TCP.
func (s *site) expectNames(what string, from dialer, servers []netip.Addr, name string, want netip.Addr) {
	s.Helper()
	for _, server := range servers {
		for _, protocol := range []string{"udp", "tcp"} {
			got, err := s.lookUp(resolverAt(from, protocol, server), name, want)
			if !slices.Equal(got, []netip.Addr{want}) {
				s.Errorf("%s: %v resolves %s by %s to %v, %v; want %v", what, server, name, protocol, got, err, want)
			}
		}
	}
}

func (s *site) expectNoNames(what string, from dialer, server netip.Addr) {
	s.Helper()
	for _, protocol := range []string{"udp", "tcp"} {
		ctx, cancel := context.WithTimeout(s.ctx, 100*time.Millisecond)
		got, err := resolverAt(from, protocol, server).LookupNetIP(ctx, "ip4", dnsServiceName)
		cancel()
		if err == nil {
			s.Errorf("%s: %v answers by %s with %v", what, server, protocol, got)
		}
	}
}

// Each of the usual rules lets the pods of a server and of a worker ask the node's resolver, directly and at the
// addresses of kube-dns.
func TestUsualRulesForDNS(t *testing.T) {
	scale.Gate(t)

	s, vips := newSiteWithDNS(t)
	pods := []*pod{s.startPod("one", "n1", "client"), s.startPod("two", "n2", "client")}
	servers := slices.Concat(vips, pods[0].DNS.Servers)

	// This comes first: a query that happens to have the source port of an answered one would pass as part of its flow.
	s.apply(fmt.Sprintf(allowEgress, ""))
	for _, p := range pods {
		s.expectNoNames("under default-deny", p.sockets, vips[0])
		s.expectNoNames("under default-deny", p.sockets, p.DNS.Servers[0])
	}

	s.stored(s.nodes["n1"].Policies.Delete(s.ctx, "default/all"))
	s.settle()

	// The worker has not yet been asked for any name in kube-system.
	s.expectNames("without policies", pods[1].sockets, vips, outsideName, s.machineAddrs(worldHost)[0])

	for _, p := range pods {
		_, records, err := resolverAt(p.sockets, "udp", vips[0]).LookupSRV(s.ctx, "dns-tcp", "tcp", dnsServiceName)
		if len(records) != 1 || records[0].Port != 53 || records[0].Target != dnsServiceName {
			t.Errorf("%s gets the SRV records %v, %v", p.Name, records, err)
		}
	}

	other, err := s.host("n1").Listen(s.ctx, "tcp", ":2222")
	s.must(err)
	defer other.Close()
	go serveNameAndClient(other, "machine")

	expectOnlyDNS := func(rule string) {
		for _, p := range pods {
			s.expectNames(rule, p.sockets, servers, dnsServiceName, vips[0])
		}
		s.expectSilence(pods[0].sockets, netip.AddrPortFrom(pods[0].DNS.Servers[0], 2222))
	}

	for _, rule := range []string{
		`{to: [{` + inSystem + `, ` + dnsPods + `}], ` + portsByValue + `}`,
		`{to: [{` + inSystem + `}], ` + portsByName + `}`,
		`{to: [{namespaceSelector: {}, ` + dnsPods + `}], ` + portsByValue + `}`,
		`{to: [{namespaceSelector: {}}]}`,
	} {
		s.apply(fmt.Sprintf(allowEgress, rule))
		expectOnlyDNS(rule)
	}

	s.apply(fmt.Sprintf(allowEgress, ""))
	s.apply(`{apiVersion: policy.networking.k8s.io/v1alpha2, kind: ClusterNetworkPolicy, metadata: {name: dns},
  spec: {tier: Admin, priority: 1, subject: {namespaces: {}},
    egress: [{action: Accept, to: [{pods: {` + inSystem + `, ` + dnsPods + `}}]}]}}`)
	expectOnlyDNS("a cluster-wide rule")

	s.stored(s.nodes["n1"].Policies.Delete(s.ctx, "default/all"))

	// Pods with HostNetwork ask from the machine's addresses.
	for _, p := range pods {
		s.expectNames("the machine", s.host(p.Status.Node), servers, outsideName, s.machineAddrs(worldHost)[0])
	}

	s.expectOwnServerToTakeOver(pods, vips[0])
}

// expectOwnServerToTakeOver gives kube-dns a selector, as the manifest of a user's DNS server would.
func (s *site) expectOwnServerToTakeOver(pods []*pod, vip netip.Addr) {
	own := podOn("n1", "coredns")
	s.stored(s.nodes["n1"].Pods.Put(s.ctx, "kube-system/coredns", own))
	s.stored(s.nodes["n1"].Services.Update(s.ctx, dnsServiceKey, func(service *clusterparts.Service) error {
		service.Selector = own.Labels
		service.Ports[1].TargetPort = 8080
		return nil
	}))

	s.must(s.nodes["n1"].CreateDNSService(s.ctx))
	s.settle()
	for _, p := range pods {
		s.awaitAnswer(p.sockets, netip.AddrPortFrom(vip, 53))
		for range 10 {
			s.expectAnswer(p.sockets, netip.AddrPortFrom(vip, 53), "coredns", netip.Addr{})
		}
	}
}

// Processes on a worker find a service by its short name if their dnsPolicy says so, and reach it.
func TestDNSPoliciesOfProcesses(t *testing.T) {
	need.Programs(t, "bash")

	s := sitetest.New(t, sitetest.IPv4, cluster.PodNetwork{VXLAN: cluster.VXLAN{Mode: cluster.VXLANAlways}}, "")
	w1 := s.Machine("w1", s.Router, "")
	s.Join(w1)
	w1.StartPod("default/web").Expose()

	const reach = "read -r name _ </dev/tcp/web/8080; echo $name"
	const show = "grep -v ^nameserver /etc/resolv.conf"
	search := []string{"own.test"}
	cases := map[string]struct {
		hostNetwork  bool
		resolver     workload.Resolver
		script, want string
	}{
		"first":      {false, workload.Resolver{}, reach, "web"},
		"with-host":  {true, workload.Resolver{Cluster: true}, reach, "web"},
		"first-host": {true, workload.Resolver{Search: search}, show, "search own.test"},
		"default":    {false, workload.Resolver{Machine: true, Search: search}, show, "search own.test"},
		"none-host":  {true, workload.Resolver{Only: true, Servers: []string{"::1"}}, "cat /etc/resolv.conf", "nameserver ::1"},
	}

	for name, c := range cases {
		_, err := s.Server.Pods.Put(s.Ctx, "default/"+name, workload.Pod{
			Command:     []string{"bash", "-c", c.script},
			HostNetwork: c.hostNetwork,
			Resolver:    c.resolver,
			Restart:     workload.Never,
		})
		s.Must(err)
	}

	for name, c := range cases {
		s.Eventually(func() error {
			row, err := s.Server.Pods.Get(s.Ctx, "default/"+name)
			if err == nil && !row.Value.Finished() {
				err = fmt.Errorf("%s has not finished: %+v", name, row.Value.Status)
			}
			return err
		})

		logs, err := s.Server.Logs(s.Ctx, "default/"+name, cluster.LogOptions{})
		s.Must(err)
		text, err := io.ReadAll(logs)
		s.Must(errors.Join(err, logs.Close()))
		if got := strings.TrimSpace(string(text)); got != c.want {
			t.Errorf("%s prints %q; want %q", name, got, c.want)
		}
	}
}
