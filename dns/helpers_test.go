package dns

import (
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/memnet"
	"github.com/clusterparts/clusterparts/internal/testing/leak"
	"github.com/clusterparts/clusterparts/internal/testing/logtest"
	mdns "github.com/miekg/dns"
)

func mustSucceed(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func newZone(t testing.TB, cfg ZoneConfig) *Zone {
	t.Helper()
	if cfg.Origin == "" {
		cfg.Origin = "cluster.local."
	}
	z, err := NewZone(cfg)
	if err != nil {
		t.Fatal(err)
	}
	return z
}

// serveZones serves zones on loopback until the test ends.
func serveZones(t testing.TB, zones ...*Zone) *Server {
	t.Helper()
	leak.Check(t)

	cfg := Config{Routes: map[string]Source{}}
	for _, z := range zones {
		for _, o := range z.Origins() {
			cfg.Routes[o] = z
		}
	}

	srv, err := Open(cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { srv.Close() })

	return srv
}

// testResponder answers like a server with one zone, without sockets.
type testResponder struct {
	responder
	q query
}

func newTestResponder(z *Zone) *testResponder {
	r := &testResponder{responder: responder{router: newSuffixTable[Source](), maxUDP: 1232}}
	for _, o := range z.Origins() {
		r.router.addSuffix(o, z)
	}
	return r
}

func (s *testResponder) reply(request, buf []byte, c client) []byte {
	s.parseRequest(&s.q, request)
	return s.responder.buildReply(&s.q, buf, c)
}

func exchange(t testing.TB, srv *Server, network string, q *mdns.Msg) *mdns.Msg {
	t.Helper()
	c := mdns.Client{Net: network, UDPSize: 65535, Timeout: 10 * time.Second}
	m, _, err := c.Exchange(q, srv.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	return m
}

func queryUDP(t testing.TB, srv *Server, name, qtype string) *mdns.Msg {
	t.Helper()
	return exchange(t, srv, "udp", new(mdns.Msg).SetQuestion(name, mdns.StringToType[qtype]))
}

// rawUDP sends a datagram and returns the reply.
func rawUDP(t testing.TB, srv *Server, request []byte) []byte {
	t.Helper()
	c, err := net.Dial("udp", srv.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()

	c.SetDeadline(time.Now().Add(10 * time.Second))
	if _, err := c.Write(request); err != nil {
		t.Fatal(err)
	}

	buf := make([]byte, 65535)
	n, err := c.Read(buf)
	if err != nil {
		t.Fatal(err)
	}

	return buf[:n]
}

// answerData returns the sorted RDATA of the answers.
func answerData(m *mdns.Msg) []string {
	var all []string
	for _, rr := range m.Answer {
		all = append(all, strings.TrimPrefix(rr.String(), rr.Header().String()))
	}
	slices.Sort(all)
	return all
}

func webService(addrs ...string) clusterparts.Service {
	s := clusterparts.Service{
		Namespace: "shop",
		Name:      "web",
		Ports:     []clusterparts.ServicePort{{Name: "http", Port: 80}},
	}
	for _, a := range addrs {
		s.VIPs = append(s.VIPs, netip.MustParseAddr(a))
	}
	return s
}

func headlessService(n int) clusterparts.Service {
	sl := &clusterparts.EndpointSlice{Ports: []clusterparts.EndpointPort{{Name: "peer", Port: 7000}}}
	for i := range n {
		sl.Endpoints = append(sl.Endpoints, clusterparts.Endpoint{
			Addr: netip.AddrFrom4([4]byte{10, 1, byte(i >> 8), byte(i)}), Hostname: fmt.Sprint("db-", i), Ready: true,
		})
	}

	return clusterparts.Service{
		Namespace: "shop",
		Name:      "db",
		Headless:  true,
		Slices:    []*clusterparts.EndpointSlice{sl},
	}
}

// serveInMemory opens a server on a host called server.
func serveInMemory(t *testing.T, n *memnet.Net, cfg Config) *Server {
	t.Helper()
	cfg.Network, cfg.Listen = n.Host("server"), []string{":53"}
	if cfg.Routes == nil {
		cfg.Routes = map[string]Source{"cluster.local": webZone(t)}
	}

	srv, err := Open(cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { srv.Close() })

	return srv
}

// askFrom sends a request from a host and returns the reply, or nil if none arrives within a second.
func askFrom(t *testing.T, n *memnet.Net, host string, q *mdns.Msg) *mdns.Msg {
	t.Helper()
	c, err := n.Host(host).DialContext(t.Context(), "udp", "server:53")
	if err != nil {
		t.Error(err)
		return nil
	}
	defer c.Close()

	text, err := q.Pack()
	if err != nil {
		t.Error(err)
		return nil
	}

	c.SetDeadline(time.Now().Add(time.Second))
	if _, err := c.Write(text); err != nil {
		t.Error(err)
	}

	buf, m := make([]byte, 5000), new(mdns.Msg)
	size, err := c.Read(buf)
	if err != nil {
		return nil
	}

	if err := m.Unpack(buf[:size]); err != nil || m.Id != q.Id {
		t.Errorf("%v %v", m, err)
	}

	return m
}

func webZone(t testing.TB) *Zone {
	t.Helper()
	z := newZone(t, ZoneConfig{Reverse: []netip.Prefix{netip.MustParsePrefix("10.0.0.0/8")}})
	bank := webService("10.0.0.2")
	bank.Namespace = "bank"
	if err := z.Apply([]clusterparts.Service{webService("10.0.0.1"), bank}); err != nil {
		t.Fatal(err)
	}
	return z
}

const webName = "web.shop.svc.cluster.local."

func questionA(name string) *mdns.Msg { return new(mdns.Msg).SetQuestion(name, mdns.TypeA) }

func hostPrefix(h *memnet.Host) []netip.Prefix { return []netip.Prefix{netip.PrefixFrom(h.Addr(), 32)} }

// dialInMemory opens a TCP connection to the server of serveInMemory.
func dialInMemory(t *testing.T, n *memnet.Net) *mdns.Conn {
	t.Helper()
	c, err := n.Host("client").DialContext(t.Context(), "tcp", "server:53")
	if err != nil {
		t.Fatal(err)
	}
	c.SetDeadline(time.Now().Add(10 * time.Second))
	return &mdns.Conn{Conn: c}
}

// runInMemory runs test in virtual time, with a network in memory.
func runInMemory(t *testing.T, test func(*testing.T, *memnet.Net)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		n := memnet.New(memnet.Config{Seed: 1})
		t.Cleanup(func() { n.Close() })
		test(t, n)
	})
}

// wantAnswer checks the code and sorted data that a host gets for a question such as "www.test. A".
func wantAnswer(t *testing.T, n *memnet.Net, host, question, want string) *mdns.Msg {
	t.Helper()
	name, qtype, _ := strings.Cut(question, " ")

	m := askFrom(t, n, host, new(mdns.Msg).SetQuestion(name, mdns.StringToType[qtype]))
	if m == nil {
		t.Fatalf("%s: no reply", question)
	}

	if got := strings.Join(append([]string{mdns.RcodeToString[m.Rcode]}, answerData(m)...), " "); got != want {
		t.Errorf("%s: %s, want %s", question, got, want)
	}

	return m
}

// logBuffer collects log lines.
type logBuffer struct{ logtest.Buffer }

func (l *logBuffer) newLogger() *slog.Logger { return slog.New(slog.NewTextHandler(l, nil)) }

func (l *logBuffer) wantOnce(t *testing.T, phrases ...string) {
	t.Helper()
	for _, p := range phrases {
		if n := strings.Count(l.String(), p); n != 1 {
			t.Errorf("%q is logged %d times:\n%s", p, n, l)
		}
	}
}
