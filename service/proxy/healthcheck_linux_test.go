package proxy

import (
	"io"
	"net/http"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

// Health check ports answer once they are free, and two services may exchange theirs.
func TestKernelHealthPorts(t *testing.T) {
	scale.Gate(t)

	l := newLab(t, 1)
	p := l.open(Config{NodeAddrs: []netip.Addr{netip.MustParseAddr("10.9.0.1")}, Network: l.node})
	of := func(name string, vip byte, port uint16) clusterparts.Service {
		s := web(l.endpoints...)
		s.Name = name
		s.VIPs = []netip.Addr{netip.AddrFrom4([4]byte{10, 96, 0, vip})}
		s.ExternalPolicy = clusterparts.PolicyLocal
		s.HealthCheckNodePort = port
		return s
	}

	other, err := l.node.Listen(t.Context(), "tcp", "10.9.0.1:30081")
	if err != nil {
		t.Fatal(err)
	}

	client := http.Client{Transport: &http.Transport{DialContext: l.client.DialContext, DisableKeepAlives: true}}
	answers := func(port, name string) {
		t.Helper()
		for end := time.Now().Add(labTimeout); ; time.Sleep(50 * time.Millisecond) {
			r, err := client.Get("http://10.9.0.1:" + port)
			if err == nil {
				body, err := io.ReadAll(r.Body)
				r.Body.Close()
				if err == nil && strings.Contains(string(body), `"`+name+`"`) {
					return
				}
			}

			if time.Now().After(end) {
				t.Fatalf("%s never answers at %s: %v", name, port, err)
			}
		}
	}

	l.set(p, of("a", 1, 30081))
	l.set(p, of("b", 2, 30082))
	answers("30082", "b")
	other.Close()
	answers("30081", "a")
	l.set(p, of("a", 1, 30082))
	l.set(p, of("b", 2, 30081))
	answers("30081", "b")
	answers("30082", "a")
}

// Without a node name every endpoint counts as local, so the health check must not report that there are none.
func TestKernelHealthWithoutNode(t *testing.T) {
	l := newLab(t, 1)
	p := l.open(Config{NodeAddrs: []netip.Addr{netip.MustParseAddr("10.9.0.1")}, Network: l.node})
	l.endpoints[0].Node = "here"
	s := web(l.endpoints...)
	s.LoadBalancerIPs = []netip.Addr{netip.MustParseAddr("203.0.113.7")}
	s.ExternalPolicy, s.HealthCheckNodePort = clusterparts.PolicyLocal, 30081
	l.set(p, s)
	if _, _, err := askTCP(l.client, "203.0.113.7:80"); err != nil {
		t.Error(err)
	}

	l.wantHealth(
		`200 OK {"localEndpoints":1,"service":{"name":"web","namespace":"default"},"serviceProxyHealthy":true}`,
	)
}

// A health check succeeds only in a family with local endpoints, and only once the rules are in effect.
func TestKernelHealthByFamily(t *testing.T) {
	l := newLab(t, 1)
	p := l.open(Config{
		NodeAddrs: []netip.Addr{netip.MustParseAddr("10.9.0.1"), netip.MustParseAddr("fd09::1")},
		Network:   l.node,
	})
	s := web(l.endpoints...)

	s.ExternalPolicy, s.HealthCheckNodePort = clusterparts.PolicyLocal, 30081
	if err := p.setServices(t.Context(), []clusterparts.Service{s}, true); err != nil {
		t.Fatal(err)
	}

	const rest = `,"service":{"name":"web","namespace":"default"},"serviceProxyHealthy":`
	l.wantHealth(`503 Service Unavailable {"localEndpoints":1` + rest + "false}")
	l.apply(p, s)
	l.wantHealth(`200 OK {"localEndpoints":1` + rest + "true}")
	l.wantHealthAt("[fd09::1]", `503 Service Unavailable {"localEndpoints":0`+rest+"true}")
}

// wantHealth queries the health check port as a load balancer would.
func (l *lab) wantHealth(want string) {
	l.t.Helper()
	l.wantHealthAt("10.9.0.1", want)
}

func (l *lab) wantHealthAt(host, want string) {
	l.t.Helper()
	web := http.Client{Transport: &http.Transport{DialContext: l.client.DialContext, DisableKeepAlives: true}}

	r, err := web.Get("http://" + host + ":30081/healthz")
	if err != nil {
		l.t.Fatal(err)
	}
	defer r.Body.Close()

	if body, err := io.ReadAll(r.Body); r.Status+" "+strings.TrimSpace(string(body)) != want || err != nil {
		l.t.Errorf("%s %s, want %s", r.Status, body, want)
	}
}
