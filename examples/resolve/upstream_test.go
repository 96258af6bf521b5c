package main

import (
	"context"
	"crypto/tls"
	"io"
	"net"
	"net/netip"
	"os/exec"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/dns"
	"github.com/clusterparts/clusterparts/internal/certs"
	"github.com/clusterparts/clusterparts/internal/testing/leak"
	"github.com/clusterparts/clusterparts/internal/testing/need"
)

// upstream serves static records of one zone on loopback.
func upstream(t *testing.T, origin, name, addr string) netip.AddrPort {
	t.Helper()
	zone, err := dns.NewZone(dns.ZoneConfig{Origin: origin})
	if err != nil {
		t.Fatal(err)
	}

	if err := zone.Set(name, dns.Record{Type: "A", Data: addr}); err != nil {
		t.Fatal(err)
	}

	srv, err := dns.Open(dns.Config{Routes: map[string]dns.Source{origin: zone}})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { srv.Close() })

	return srv.Addr()
}

func TestUpstreams(t *testing.T) {
	leak.Check(t)
	world, corp := upstream(t, "test.", "www.example", "192.0.2.1"), upstream(t, "corp.test.", "db", "10.0.0.7")

	flags := []string{"-autopath", "-upstream", world.String(), "-stub", "Corp.test=" + corp.String()}
	for name, want := range map[string]string{
		"www.example.test":                                     "192.0.2.1\n",
		"db.corp.test":                                         "10.0.0.7\n",
		"web.shop.svc.cluster.local":                           "10.96.0.10\n",
		"web.search.shop.cluster.local.ap.k8s.io":              "10.96.0.10\n",
		"www.example.test.search.shop.cluster.local.ap.k8s.io": "192.0.2.1\n",
	} {
		status, out, errs := resolve(t, "", append(flags, "-query", name, "testdata")...)
		if status != 0 || out != want || errs != "" {
			t.Errorf("%s: status %d, %q, %q", name, status, out, errs)
		}
	}

	if status, _, errs := resolve(t,
		"", append(flags, "-recursion", "10.0.0.0/8", "-query", "db.corp.test", "testdata")...); status != 1 {
		t.Errorf("who may not ask: status %d, %q", status, errs)
	}

	dig := need.Program(t, "dig")

	ctx, cancel := context.WithCancel(t.Context())
	r, w := io.Pipe()
	status := make(chan int)
	go func() { status <- runResolve(ctx, append(flags, "testdata"), nil, w, io.Discard) }()
	buf := make([]byte, 200)

	n, err := r.Read(buf)
	if err != nil {
		t.Fatal(err)
	}

	port := regexp.MustCompile(`127\.0\.0\.1:(\d+)`).FindSubmatch(buf[:n])
	if port == nil {
		t.Fatalf("%q", buf[:n])
	}

	for _, how := range []string{"+noall", "+tcp", "+noedns", "+nocookie", "+dnssec"} {
		// The first from the upstream, others from the cache.
		out, err := exec.CommandContext(t.Context(), dig, "@127.0.0.1", "-p", string(port[1]), "WWW.example.test", how,
			"+answer", "+comments").CombinedOutput()
		text := string(out)
		if err != nil || !strings.Contains(text, "status: NOERROR") || !strings.Contains(text, "flags: qr rd ra;") ||
			!regexp.MustCompile(`(?mi)^WWW\.example\.test\.\s.*\s192\.0\.2\.1$`).MatchString(text) ||
			strings.Contains(text, "WARN") {
			t.Errorf("%s: %v: %s", how, err, out)
		}
	}

	cancel()
	if s := <-status; s != 0 {
		t.Errorf("status %d", s)
	}
}

func TestUpstreamsFromFile(t *testing.T) {
	file := writeTempFile(t, "search test\nnameserver "+upstream(t, "test.", "www", "192.0.2.1").String())
	status, out, errs := resolve(t, "", "-upstream", file, "-query", "www.test", "testdata")
	if status != 0 || out != "192.0.2.1\n" || errs != "" {
		t.Errorf("status %d, %q, %q", status, out, errs)
	}
}

func TestHostsBeforeAnUpstreamOverTCP(t *testing.T) {
	world := "tcp://" + upstream(t, "test.", "*", "192.0.2.1").String()
	flags := []string{"-upstream", world, "-host", "git.test=10.0.0.7", "-host", "Git.test.=fd00::7"}

	for name, want := range map[string]string{
		"git.test":       "10.0.0.7\nfd00::7\n",
		"pages.git.test": "192.0.2.1\n",
		"fd00::7":        "git.test.\n",
	} {
		status, out, errs := resolve(t, "", append(flags, "-query", name, "testdata")...)
		if status != 0 || out != want || errs != "" {
			t.Errorf("%s: status %d, %q, %q", name, status, out, errs)
		}
	}

	for _, invalid := range []string{"-host=git.test", "-upstream=127.0.0.1:1"} {
		if status, _, errs := resolve(t, "", append(flags, invalid, "-query", "git.test", "testdata")...); status != 2 {
			t.Errorf("%s: status %d, %q", invalid, status, errs)
		}
	}
}

type tlsNetwork struct {
	clusterparts.SystemNetwork
	cert tls.Certificate
}

func (n tlsNetwork) Listen(_ context.Context, network, address string) (net.Listener, error) {
	return tls.Listen(network, address, &tls.Config{Certificates: []tls.Certificate{n.cert}})
}

func TestFallthroughOverTLS(t *testing.T) {
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}

	ca, err := certs.NewAuthority("test", time.Hour)
	must(err)
	cert, key, err := ca.Issue("dns.test", time.Hour)
	must(err)
	pair, err := tls.X509KeyPair(cert, key)
	must(err)
	zone, err := dns.NewZone(dns.ZoneConfig{Origin: "in-addr.arpa"})
	must(err)
	must(zone.Load(strings.NewReader("9.9.96.10 PTR printer.test.")))
	up, err := dns.Open(dns.Config{Routes: map[string]dns.Source{".": zone}, Network: tlsNetwork{cert: pair}})
	must(err)
	defer up.Close()

	status, out, errs := resolve(t, "", "-upstream", "tls://"+up.Addr().String()+"#dns.test",
		"-tls-ca", writeTempFile(t, string(cert)),
		"-reverse", "10.96.0.0/16", "-fallthrough", "-query", "10.96.9.9", "testdata")
	if status != 0 || out != "printer.test.\n" || up.Stats().UDP > 0 {
		t.Errorf("status %d, %q, %q", status, out, errs)
	}
}

func TestOrderFlag(t *testing.T) {
	leak.Check(t)
	office, public := upstream(t, "test.", "www", "10.0.0.8"), upstream(t, "test.", "www", "192.0.2.1")

	flags := []string{"-upstream", office.String(), "-upstream", public.String(), "-query", "www.test", "testdata"}
	if status, out, errs := resolve(t, "", append(flags, "-order", "listed")...); status != 0 || out != "10.0.0.8\n" {
		t.Errorf("status %d, %q, %q", status, out, errs)
	}
	if status, _, errs := resolve(t, "", append(flags, "-order", "random")...); status != 2 {
		t.Errorf("an unknown order: status %d, %q", status, errs)
	}
}
