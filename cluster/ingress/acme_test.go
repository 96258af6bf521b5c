package ingress_test

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"sync/atomic"
	"testing"
	"time"

	"github.com/miekg/dns"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/ingress"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/testing/need"
	"github.com/clusterparts/clusterparts/internal/testing/porttest"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

// startPebble returns an authority that finds each host on this machine, and asks it at a port, and the URL of its
// root.
func startPebble(t *testing.T, port int) (authority *ingress.ACME, root string) {
	program := need.Program(t, "pebble")

	socket, err := net.ListenPacket("udp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { socket.Close() })

	go dns.ActivateAndServe(nil, socket, dns.HandlerFunc(func(w dns.ResponseWriter, q *dns.Msg) {
		reply := new(dns.Msg).SetReply(q)
		if q.Question[0].Qtype == dns.TypeA {
			reply.Answer = []dns.RR{
				&dns.A{
					Hdr: dns.RR_Header{Name: q.Question[0].Name, Rrtype: dns.TypeA, Class: dns.ClassINET},
					A:   net.IPv4(127, 0, 0, 1),
				},
			}
		}

		w.WriteMsg(reply)
	}))

	donor := httptest.NewTLSServer(nil) // of a certificate, and a client that trusts it
	t.Cleanup(donor.Close)

	key, _ := x509.MarshalPKCS8PrivateKey(donor.TLS.Certificates[0].PrivateKey)
	api, management, dir := porttest.Addr(t), porttest.Addr(t), t.TempDir()
	settings, _ := json.Marshal(map[string]any{"pebble": map[string]any{
		"listenAddress":           api,
		"managementListenAddress": management,
		"certificate":             "cert",
		"privateKey":              "key",
		"httpPort":                port,
		"tlsPort":                 port,
	}})

	for name, data := range map[string][]byte{
		"cert": pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: donor.Certificate().Raw}),
		"key":  pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: key}), "settings": settings,
	} {
		if err := os.WriteFile(filepath.Join(dir, name), data, 0o600); err != nil {
			t.Fatal(err)
		}
	}

	pebble := exec.Command(program, "-config", "settings", "-dnsserver", socket.LocalAddr().String())
	pebble.Dir, pebble.Env = dir, []string{"PEBBLE_VA_NOSLEEP=1", "PEBBLE_AUTHZREUSE=0"}
	if err := pebble.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { pebble.Process.Kill(); pebble.Wait() })

	return &ingress.ACME{
		Directory: "https://" + api + "/dir",
		Client:    donor.Client(),
	}, "https://" + management + "/roots/0"
}

// agedSecret passes for one of the authority, with a certificate that has an hour of its three left when it is due.
func agedSecret(l *lab, authority *ingress.ACME, due time.Time, hosts ...string) cluster.Secret {
	public, key, _ := ed25519.GenerateKey(nil)
	template := &x509.Certificate{DNSNames: hosts, NotBefore: due.Add(-2 * time.Hour), NotAfter: due.Add(time.Hour)}
	certificate, err := x509.CreateCertificate(rand.Reader, template, template, public, key)
	l.check(nil, err)
	private, _ := x509.MarshalPKCS8PrivateKey(key)
	return cluster.Secret{
		Type:        "kubernetes.io/tls",
		Annotations: map[string]string{ingress.AnnotationIssuedBy: authority.Directory},
		Data: map[string][]byte{
			"tls.crt": pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: certificate}),
			"tls.key": pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: private}),
		},
	}
}

func TestOneCertificateIsOrderedAndRenewedForAllGateways(t *testing.T) {
	scale.Gate(t)

	if runtime.GOOS != "linux" {
		t.Skip("the nodes need the whole loopback network")
	}

	var current atomic.Pointer[lab]
	var turn atomic.Int64
	front := httptest.NewServer(&httputil.ReverseProxy{Rewrite: func(r *httputil.ProxyRequest) {
		// Each of the authority's requests meets another gateway.
		r.Out.URL.Scheme = "http"
		r.Out.URL.Host = current.Load().gateway(fmt.Sprint("n", 1+turn.Add(1)%3)).Addrs()["http"].String()
		if r.Out.Host == "" || r.Out.Host[0] == 'x' {
			r.Out.Host = "elsewhere.test"
		}
	}})
	defer front.Close()

	authority, rootURL := startPebble(t, front.Listener.Addr().(*net.TCPAddr).Port)
	// On the real clock, a machine that stalls for a second must not cost a node its lease, and the leader its order.
	local := cluster.LocalConfig{Node: cluster.Config{Failover: time.Minute}}
	run(t, local, ingress.Config{HTTP: "127.0.0.1:0", HTTPS: "127.0.0.1:0", ACME: authority}, func(l *lab) {
		current.Store(l)
		roots := x509.NewCertPool()
		l.eventually("the authority answers", func() bool {
			response, err := authority.Client.Get(rootURL)
			if err != nil {
				return false
			}
			defer response.Body.Close()

			root, _ := io.ReadAll(response.Body)
			response, err = authority.Client.Get(authority.Directory)
			if err == nil {
				response.Body.Close()
			}

			return err == nil && response.StatusCode == http.StatusOK && roots.AppendCertsFromPEM(root)
		})

		expectIssued := func(host string, want uint64) {
			l.Helper()
			var issued uint64
			l.eventually("all gateways have a certificate for "+host, func() bool {
				if row, _ := l.n.Routes.Get(l.ctx, "default/shop"); len(row.Value.Status.Problems) > 1 {
					l.Fatal(row.Value.Status.Problems)
				}

				issued = 0
				for _, n := range l.Nodes() {
					c, err := tls.Dial("tcp", l.gateway(n.Name()).Addrs()["https"].String(),
						&tls.Config{ServerName: host, RootCAs: roots})
					if err != nil {
						return false
					}
					c.Close()
					issued += n.Stats().Addons["ingress"].(ingress.Stats).Issued
				}

				return issued >= want
			})

			if issued != want {
				l.Errorf("%d certificates were issued; want %d", issued, want)
			}
		}

		l.check(l.n.Routes.Put(l.ctx, "default/shop", workload.Route{
			Hosts:   []string{"shop.test"},
			Service: "web",
			ACME:    true,
		}))

		expectIssued("shop.test", 1)
		l.check(l.n.Routes.Put(l.ctx, "default/shop", workload.Route{
			Hosts:   []string{"shop.test", "www.shop.test"},
			Service: "web",
			ACME:    true,
		}))

		expectIssued("www.shop.test", 2)

		due := time.Now().Add(2 * time.Second).Truncate(time.Second)
		l.check(l.n.Secrets.Put(l.ctx, "default/shop-tls", agedSecret(l, authority, due, "shop.test", "www.shop.test")))
		expectIssued("shop.test", 3)
		if time.Now().Before(due) {
			l.Error("it was renewed before two thirds of its life")
		}

		l.check(l.n.Routes.Put(l.ctx, "default/astray", workload.Route{
			Hosts:   []string{"x.test"},
			Service: "web",
			ACME:    true,
		}))
		l.awaitProblem("Route/default/astray", "ordering the certificate in Secret default/astray-tls")

		// Another namespace gets none, with a rule for the host or without.
		l.apply(asking(ingressFor("b", "ruled", "shop.test", "/b"), "shop.test") +
			asking(ingressFor("c", "unruled", "c.test", "/"), "shop.test"))
		l.awaitProblem("Ingress/b/ruled", "Secret b/tls: the host shop.test belongs to another namespace")
		l.awaitProblem("Ingress/c/unruled", "Secret c/tls: the namespace has no rule for the host shop.test")

		l.check(l.n.Secrets.Delete(l.ctx, "default/shop-tls"))
		l.awaitProblem("Route/default/shop", "the CA has issued 2 certificates for these hosts within a week")
		for _, key := range []string{"b/tls", "c/tls", "default/shop-tls"} {
			if _, err := l.n.Secrets.Get(l.ctx, key); err == nil {
				l.Errorf("there is a Secret %s", key)
			}
		}
	})
}
