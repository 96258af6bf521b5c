package dns

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/memnet"
	"github.com/clusterparts/clusterparts/internal/testing/leak"
	mdns "github.com/miekg/dns"
)

// brokenSocket fails each read.
type brokenSocket struct{ net.PacketConn }

func (brokenSocket) ReadFrom([]byte) (int, net.Addr, error) { return 0, nil, errors.New("broken") }

type brokenNetwork struct{ net.ListenConfig }

func (n *brokenNetwork) ListenPacket(ctx context.Context, network, address string) (net.PacketConn, error) {
	pc, err := n.ListenConfig.ListenPacket(ctx, network, address)
	return brokenSocket{pc}, err
}

func (n *brokenNetwork) DialContext(context.Context, string, string) (net.Conn, error) {
	return nil, errors.ErrUnsupported
}

// A permanent socket error stops the server, which reports the cause.
func TestBrokenSocket(t *testing.T) {
	leak.Check(t)
	var logged bytes.Buffer

	srv, err := Open(Config{Routes: map[string]Source{".": newZone(t, ZoneConfig{})}, Network: new(brokenNetwork),
		Logger: slog.New(slog.NewTextHandler(&logged, nil))})
	if err != nil {
		t.Fatal(err)
	}

	<-srv.Done()
	if err := srv.Err(); err == nil || errors.Is(err, clusterparts.ErrClosed) ||
		strings.Count(logged.String(), "\n") != 1 {
		t.Errorf("%v, logged %q", err, logged.String())
	}
	if err := srv.Close(); err != nil {
		t.Error(err)
	}
}

func TestOpenRefuses(t *testing.T) {
	leak.Check(t)
	_, err := Open(Config{
		Listen:        []string{"nonsense", "127.0.0.1:0"},
		Routes:        map[string]Source{"a..b": nil, "*.b": nil},
		AnsweredNames: []string{"a.", "*.b"},
		MaxUDP:        100,
		MaxTCP:        -1,
		TCPIdle:       time.Nanosecond,
		Clients:       make([]netip.Prefix, 1),
		Recursion:     make([]netip.Prefix, 1),
		RateLimit:     -1,
		LameDuck:      time.Hour,
		QueryLogEvery: -1,
	})

	for _, path := range []string{
		"Listen[0]", `Routes["a..b"]`, `Routes["*.b"]`, "AnsweredNames[1]", "MaxUDP", "MaxTCP", "TCPIdle", "Clients[0]",
		"Recursion[0]", "RateLimit", "LameDuck", "QueryLogEvery",
	} {
		if !strings.Contains(fmt.Sprint(err), "dns.Config: "+path) {
			t.Errorf("%s is not named: %v", path, err)
		}
	}

	// A caller that ignores NewZone's error has a nil zone.
	_, err = Open(Config{
		Routes: map[string]Source{"a.": nil, "b.": (*Zone)(nil), "c.": (*Forwarder)(nil), "d.": Custom(nil)},
	})
	for _, name := range []string{"a.", "b.", "c.", "d."} {
		if !strings.Contains(fmt.Sprint(err), fmt.Sprintf("Routes[%q]: nil", name)) {
			t.Errorf("%s is not named: %v", name, err)
		}
	}

	if _, err := Open(Config{}); !strings.Contains(fmt.Sprint(err), "Routes") {
		t.Error(err)
	}

	_, err = NewZone(ZoneConfig{
		Origin:     "a..b",
		TTL:        1500 * time.Millisecond,
		Reverse:    []netip.Prefix{netip.MustParsePrefix("0.0.0.0/0"), {}},
		Namespaces: []string{"a.b"},
		Pods:       "all",
	})
	for _, path := range []string{"Origin", "TTL", "Reverse[0]", "Reverse[1]", "Namespaces[0]", "Pods"} {
		if !strings.Contains(fmt.Sprint(err), "dns.ZoneConfig: "+path) {
			t.Errorf("%s is not named: %v", path, err)
		}
	}

	srv := serveZones(t, newZone(t, ZoneConfig{}))
	_, err = Open(Config{
		Listen: []string{"127.0.0.1:0", srv.Addr().String()},
		Routes: map[string]Source{".": newZone(t, ZoneConfig{})},
	})

	var oe *net.OpError
	if !errors.As(err, &oe) || !errors.Is(err, ErrAddrInUse) || strings.Contains(err.Error(), "\n") {
		t.Errorf("an address in use: %v", err)
	}

	if _, err := Open(Config{
		Routes: map[string]Source{"a.": newZone(t, ZoneConfig{}), "A": newZone(t, ZoneConfig{})},
	}); !strings.Contains(fmt.Sprint(err), "Routes") {
		t.Errorf("one route twice: %v", err)
	}

	for _, listen := range []string{":0", "localhost:0"} {
		other, err := Open(Config{Listen: []string{listen}, Routes: map[string]Source{".": newZone(t, ZoneConfig{})}})
		if err != nil {
			t.Errorf("%s: %v", listen, err)
			continue
		}
		other.Close()
	}

	if srv.Err() != nil {
		t.Error(srv.Err())
	}

	for range 3 {
		if err := srv.Close(); err != nil {
			t.Error(err)
		}
	}
}

// Callers of Resolve may pass IPv4-mapped addresses and addresses with zones.
func TestClientsWithOddAddresses(t *testing.T) {
	var asked []netip.Addr
	srv, err := Open(Config{
		Routes:  map[string]Source{"cluster.local": webZone(t)},
		View:    func(a netip.Addr) *View { asked = append(asked, a); return nil },
		Clients: []netip.Prefix{netip.MustParsePrefix("10.0.0.0/8"), netip.MustParsePrefix("fe80::/10")},
	})
	if err != nil {
		t.Fatal(err)
	}
	defer srv.Close()

	text, err := questionA(webName).Pack()
	if err != nil {
		t.Fatal(err)
	}

	for _, from := range []string{"[::ffff:10.1.1.1]:1", "[fe80::1%eth0]:1"} {
		var m mdns.Msg
		reply, err := srv.Resolve(t.Context(), netip.MustParseAddrPort(from), text)
		if err != nil || m.Unpack(reply) != nil || m.Rcode != mdns.RcodeSuccess {
			t.Errorf("%s: %v %v", from, err, &m)
		}
	}

	if got := fmt.Sprint(asked); got != "[10.1.1.1 fe80::1]" {
		t.Errorf("views of %s", got)
	}
}

func TestOnlyClientsMayAsk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := memnet.New(memnet.Config{Seed: 1})
		defer n.Close()

		srv := serveInMemory(t, n, Config{Clients: hostPrefix(n.Host("friend"))})
		defer srv.Close()

		if m := askFrom(t, n, "friend", questionA(webName)); m == nil || len(m.Answer) != 1 {
			t.Errorf("a client: %v", m)
		}

		for _, q := range []*mdns.Msg{questionA(webName), questionA("x y."), questionA("no.test.")} {
			if m := askFrom(t, n, "stranger", q); m == nil || m.Rcode != mdns.RcodeRefused || len(m.Answer) != 0 {
				t.Errorf("a stranger: %v", m)
			}
		}
	})
}

// A hidden namespace does not exist for the client, however it asks.
func TestView(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := memnet.New(memnet.Config{Seed: 1})
		defer n.Close()

		shop, stranger := &View{Namespaces: map[string]bool{"shop": true}}, n.Host("stranger").Addr()
		z := webZone(t)

		err := errors.Join(z.Set("www", Record{Type: "CNAME", Data: "web.bank.svc"}),
			z.Set("x.bank.svc", Record{Type: "A", Data: "10.0.0.3"}))
		if err != nil {
			t.Fatal(err)
		}

		routes := map[string]Source{}
		for _, o := range z.Origins() {
			routes[o] = z
		}

		srv := serveInMemory(t, n, Config{Routes: routes, View: func(client netip.Addr) *View {
			if client == stranger {
				return shop
			}
			return nil
		}})
		defer srv.Close()

		for _, q := range []*mdns.Msg{
			questionA("web.bank.svc.cluster.local."),
			questionA("bank.svc.cluster.local."),
			questionA("x.bank.svc.cluster.local."),
			questionA("www.cluster.local."),
			new(mdns.Msg).SetQuestion("_http._tcp.web.bank.svc.cluster.local.", mdns.TypeSRV),
			new(mdns.Msg).SetQuestion("2.0.0.10.in-addr.arpa.", mdns.TypePTR),
		} {
			if m := askFrom(t, n, "friend", q); m == nil || m.Rcode != mdns.RcodeSuccess {
				t.Errorf("who is shown all: %v", m)
			}
			if m := askFrom(t, n, "stranger", q); m == nil || m.Rcode != mdns.RcodeNameError {
				t.Errorf("who is shown shop: %v", m)
			}
		}

		if m := askFrom(t, n, "stranger", questionA(webName)); m == nil || len(m.Answer) != 1 {
			t.Errorf("who is shown shop: %v", m)
		}
	})
}

func TestLameDuck(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := memnet.New(memnet.Config{Seed: 1})
		defer n.Close()

		z := newZone(t, ZoneConfig{})
		srv := serveInMemory(t, n, Config{Routes: map[string]Source{"cluster.local": z}, LameDuck: 30 * time.Second})
		if srv.Ready() {
			t.Error("ready before its zone is synced")
		}

		if err := z.Apply([]clusterparts.Service{webService("10.0.0.1")}); err != nil || !srv.Ready() {
			t.Errorf("not ready: %v", err)
		}

		ended := make(chan error, 1)
		go func() { ended <- srv.Shutdown(t.Context()) }()
		time.Sleep(29 * time.Second)
		if m := askFrom(t, n, "client", questionA(webName)); srv.Ready() || m == nil || len(m.Answer) != 1 {
			t.Errorf("ready %v, answers %v", srv.Ready(), m)
		}

		time.Sleep(2 * time.Second)
		if err := <-ended; err != nil || srv.Ready() {
			t.Error(err)
		}
		if m := askFrom(t, n, "client", questionA(webName)); m != nil {
			t.Errorf("answers after its end: %v", m)
		}
	})
}

func TestQueryLog(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := memnet.New(memnet.Config{Seed: 1})
		defer n.Close()

		var logged bytes.Buffer
		srv := serveInMemory(t, n, Config{QueryLog: slog.New(slog.NewTextHandler(&logged, nil)), QueryLogEvery: 1})
		for range 3 {
			askFrom(t, n, "client", questionA(webName))
		}

		srv.Close()
		want := fmt.Sprintf("client=%v", n.Host("client").Addr())

		text := logged.String()
		if strings.Count(text, "\n") != 3 || !strings.Contains(text, want) ||
			!strings.Contains(text, "name="+webName+" type=A rcode=NOERROR") {
			t.Error(text)
		}
	})
}

// A server on a wildcard replies from the address that was queried; clients ignore other replies.
func TestAnswersFromTheAddressAsked(t *testing.T) {
	leak.Check(t)
	srv, err := Open(Config{Listen: []string{":0"}, Routes: map[string]Source{".": webZone(t)}})
	if err != nil {
		t.Fatal(err)
	}
	defer srv.Close()

	for _, host := range []string{"127.0.0.1", "::1"} {
		c := mdns.Client{Timeout: 10 * time.Second}
		m, _, err := c.Exchange(questionA(webName),
			netip.AddrPortFrom(netip.MustParseAddr(host), srv.Addr().Port()).String())
		if err != nil || len(m.Answer) != 1 {
			t.Errorf("%s: %v %v", host, m, err)
		}
	}
}

// Draining may begin between Accept and the first step of the connection's goroutine.
func TestDrainingGivesNewConnectionItsGrace(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		client, server := net.Pipe()
		defer client.Close()

		set := newTCPConnSet(1, time.Minute)
		c := set.admitConn(server)
		defer c.Close()

		set.startDraining()
		for _, want := range []time.Duration{drainGrace, 0} { // for the first request only
			c.markIdle()
			began := time.Now()
			if _, err := c.Read(make([]byte, 1)); err == nil || time.Since(began) != want {
				t.Errorf("Read returned %v after %v; want a timeout after %v", err, time.Since(began), want)
			}
		}
	})
}

func TestShutdownAnswersRequestInTransit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := memnet.New(memnet.Config{Seed: 1})
		defer n.Close()

		z := newZone(t, ZoneConfig{})
		if err := z.Apply([]clusterparts.Service{webService("10.0.0.1")}); err != nil {
			t.Fatal(err)
		}

		srv := serveInMemory(t, n, Config{Routes: map[string]Source{"cluster.local": z}})
		c := dialInMemory(t, n)
		defer c.Close()

		q, err := new(mdns.Msg).SetQuestion("web.shop.svc.cluster.local.", mdns.TypeA).Pack()
		if err != nil {
			t.Fatal(err)
		}

		framed := append(binary.BigEndian.AppendUint16(nil, uint16(len(q))), q...)
		if _, err := c.Conn.Write(framed[:10]); err != nil {
			t.Fatal(err)
		}

		for srv.Stats().TCPConns == 0 {
			time.Sleep(time.Millisecond)
		}

		ended := make(chan error, 1)
		go func() { ended <- srv.Shutdown(t.Context()) }()
		time.Sleep(drainGrace / 2)
		if _, err := c.Conn.Write(framed[10:]); err != nil {
			t.Fatal(err)
		}
		if m, err := c.ReadMsg(); err != nil || len(m.Answer) != 1 {
			t.Errorf("%v %v", m, err)
		}

		if err := <-ended; err != nil {
			t.Error(err)
		}
		if err := srv.Err(); !errors.Is(err, clusterparts.ErrClosed) {
			t.Error(err)
		}

		ctx, cancel := context.WithCancel(t.Context())
		cancel()
		if err := srv.Shutdown(ctx); err != nil {
			t.Errorf("Shutdown of a closed server: %v", err)
		}
	})
}
