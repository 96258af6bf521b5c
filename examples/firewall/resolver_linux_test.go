package main

import (
	"context"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/dns"
)

// nameserver answers for example. on the node's own loopback, and is in the resolv.conf that it returns.
func (l *lab) nameserver(host string, records map[string]string) (zone *dns.Zone, conf string) {
	l.t.Helper()
	must := func(err error) {
		if err != nil {
			l.t.Fatal(err)
		}
	}

	zone, err := dns.NewZone(dns.ZoneConfig{Origin: "example."})
	must(err)
	for name, addr := range records {
		must(zone.Set(name, dns.Record{Type: "A", Data: addr, TTL: time.Second}))
	}

	must(zone.Sync(1))
	srv, err := dns.Open(dns.Config{
		Listen:  []string{host + ":53"},
		Routes:  map[string]dns.Source{"example.": zone},
		Network: l.node,
	})

	must(err)
	l.t.Cleanup(func() { srv.Close() })

	conf = filepath.Join(l.t.TempDir(), "resolv.conf")
	must(os.WriteFile(conf, []byte("# ours\nsearch test\nnameserver "+host+"\n"), 0o600))
	return zone, conf
}

// startWithDomain starts a firewall under which pods may connect to a domain name alone. Another one may be allowed
// later.
func (l *lab) startWithDomain(name string, args ...string) (p *process, allow func(name string)) {
	l.t.Helper()
	file := filepath.Join(l.t.TempDir(), "policy.yaml")
	allow = func(name string) { l.allow(file, name) }
	allow(name)
	p = l.run(append(append([]string{"apply"}, args...), "-", file)...)
	if got := p.line(); !strings.HasPrefix(got, "2 policies over 3 pods are in force: 3 pods guarded here") {
		l.t.Fatalf("said %q: %s", got, &p.errs)
	}
	return p, allow
}

func (l *lab) allow(file, name string) {
	l.t.Helper()
	if err := replaceFile(file, []byte(`
apiVersion: policy.networking.k8s.io/v1alpha2
kind: ClusterNetworkPolicy
metadata: {name: names}
spec:
  tier: Admin
  priority: 1
  subject: {namespaces: {}}
  egress:
  - {action: Accept, to: [{networks: [10.2.0.1/32]}], protocols: [{udp: {destinationPort: {number: 53}}}]}
  - {action: Accept, to: [{domainNames: ["`+name+`"]}]}
  - {action: Deny, to: [{networks: [0.0.0.0/0]}]}
`)); err != nil {
		l.t.Fatal(err)
	}
}

// Domain names in policies are resolved automatically, and the rules track changes to DNS records and policies.
func TestNames(t *testing.T) {
	t.Parallel()
	l := newLab(t)
	zone, conf := l.nameserver("127.0.0.1", map[string]string{"db": "10.3.0.2", "cron": "10.3.0.2"})
	p, allow := l.startWithDomain("db.example", "-resolv", conf)
	l.expectConnect("web", false)
	if err := zone.Set("db", dns.Record{Type: "A", Data: "10.1.0.2", TTL: time.Second}); err != nil {
		t.Fatal(err)
	}

	l.expectConnect("web", true)
	allow("cron.example")
	if got := p.line(); !strings.HasPrefix(got, "2 policies over 3 pods are in force: 3 pods guarded here") {
		t.Errorf("said %q", got)
	}

	l.expectConnect("web", false)
	if err := zone.Set("cron", dns.Record{Type: "A", Data: "10.1.0.2", TTL: time.Second}); err != nil {
		t.Fatal(err)
	}

	l.expectConnect("web", true)
	p.terminate()
}

// Pods that use the firewall's resolver can connect as soon as they have the answer, including for wildcard names.
func TestNamesAsked(t *testing.T) {
	t.Parallel()
	l := newLab(t)
	_, conf := l.nameserver("127.0.0.1", map[string]string{"db.wild": "10.1.0.2"})
	p, _ := l.startWithDomain("*.wild.example", "-resolv", conf, "-dns", "10.2.0.1:53")
	l.expectConnect("web", false)

	r := net.Resolver{PreferGo: true, Dial: func(ctx context.Context, network, _ string) (net.Conn, error) {
		return l.pods["web"].DialContext(ctx, network, "10.2.0.1:53")
	}}

	addrs, err := r.LookupNetIP(t.Context(), "ip4", "db.wild.example.")
	if err != nil || len(addrs) != 1 {
		t.Fatalf("%v %v: %s", addrs, err, &p.errs)
	}

	l.expectConnect("web", true)
	p.terminate()
}

func TestResolvConfIsReadAgain(t *testing.T) {
	t.Parallel()
	l := newLab(t)
	_, conf := l.nameserver("127.0.0.1", map[string]string{"db": "10.3.0.2"})
	_, next := l.nameserver("127.0.0.2", map[string]string{"db": "10.1.0.2"})
	l.startWithDomain("db.example", "-resolv", conf)
	l.expectConnect("web", false)
	if err := os.Rename(next, conf); err != nil {
		t.Fatal(err)
	}

	l.expectConnect("web", true)
}
