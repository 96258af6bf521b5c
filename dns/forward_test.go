package dns

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/memnet"
	mdns "github.com/miekg/dns"
)

// startUpstream starts a server with one zone of static records on a separate host.
func startUpstream(
	t *testing.T, n *memnet.Net, host, origin string, records map[string]string,
) (*Server, netip.AddrPort) {
	t.Helper()
	z := newZone(t, ZoneConfig{Origin: origin, TTL: time.Minute})
	for name, addr := range records {
		if err := z.Set(name, Record{Type: "A", Data: addr}); err != nil {
			t.Fatal(err)
		}
	}

	if err := z.Sync(0); err != nil {
		t.Fatal(err)
	}

	srv, err := Open(Config{Network: n.Host(host), Listen: []string{":53"}, Routes: map[string]Source{origin: z}})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { srv.Close() })

	return srv, netip.AddrPortFrom(n.Host(host).Addr(), 53)
}

func startForwarder(t *testing.T, n *memnet.Net, upstreams ...netip.AddrPort) *Forwarder {
	t.Helper()
	f, err := NewForwarder(ForwardConfig{Upstreams: upstreams, Network: n.Host("server")})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { f.Close() })
	return f
}

// Forwarded and cached answers match the client's query, and go only to permitted clients.
func TestForward(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := memnet.New(memnet.Config{Seed: 1})
		defer n.Close()

		up, world := startUpstream(t, n, "up", "com.", map[string]string{
			"www.example":  "192.0.2.1",
			`w\ w.example`: "192.0.2.1",
		})
		_, corp := startUpstream(t, n, "corp", "corp.test.", map[string]string{"db": "10.0.0.7"})
		fwd := startForwarder(t, n, world)
		srv := serveInMemory(t, n, Config{Recursion: hostPrefix(n.Host("friend")),
			Routes: map[string]Source{"cluster.local": webZone(t), ".": fwd, "corp.test.": startForwarder(t, n, corp)}})

		ask := func() {
			t.Helper()
			for i, name := range []string{"WWW.example.Com.", "www.example.com.", "w\\ w.EXAMPLE.com."} {
				for j := range 8 {
					q := questionA(name)
					q.RecursionDesired, q.CheckingDisabled = j&1 == 0, j&2 == 0
					if j&4 == 0 {
						q.SetEdns0(1232, i == 0)
					}

					m := askFrom(t, n, "friend", q)
					if m == nil || len(m.Answer) != 1 || m.Answer[0].Header().Ttl > 60 ||
						m.Answer[0].Header().Ttl < 50 || m.Question[0].Name != name ||
						m.RecursionDesired != q.RecursionDesired || m.CheckingDisabled != q.CheckingDisabled ||
						!m.RecursionAvailable || m.Authoritative ||
						(m.IsEdns0() != nil) != (j&4 == 0) || len(m.Extra) > 1 {
						t.Errorf("%d of %s: %v", j, name, m)
					}
				}
			}
		}

		ask()
		if st := fwd.Stats(); st.Asked != 6 || st.Hits != 18 || st.Answers != 6 || st.Upstreams[world].Answered != 6 {
			t.Errorf("%+v", st)
		}
		if m := askFrom(t, n, "friend", questionA("db.corp.test.")); m == nil || len(m.Answer) != 1 ||
			m.Answer[0].(*mdns.A).A.String() != "10.0.0.7" {
			t.Errorf("a stub domain: %v", m)
		}

		if m := askFrom(t, n, "stranger", questionA("www.example.com.")); m == nil || m.Rcode != mdns.RcodeRefused ||
			len(m.Answer) > 0 {
			t.Errorf("a stranger gets what was kept: %v", m)
		}

		up.Close()
		ask()
		from := time.Now()
		m := make(chan *mdns.Msg, 1)
		go func() { m <- askFrom(t, n, "friend", questionA("other.example.com.")) }()
		synctest.Wait()
		if m := askFrom(t, n, "friend", questionA(webName)); m == nil || len(m.Answer) != 1 ||
			time.Since(from) > time.Second/2 || !srv.Ready() {
			t.Errorf("a dead upstream holds up others: %v after %v", m, time.Since(from))
		}

		<-m
		time.Sleep(time.Second)
		if m := askFrom(t, n, "friend", questionA("other.example.com.")); m == nil ||
			m.Rcode != mdns.RcodeServerFailure {
			t.Errorf("without upstream: %v", m)
		}

		fwd.Close()
		ask()
		if m := askFrom(t, n, "friend", questionA("new.example.com.")); m == nil || m.Rcode != mdns.RcodeServerFailure {
			t.Errorf("closed: %v", m)
		}
	})
}

// validatingResolver sets AD if the query does.
type validatingResolver struct{}

func (validatingResolver) Resolve(_ context.Context, _ netip.AddrPort, request []byte) ([]byte, error) {
	var q mdns.Msg
	if err := q.Unpack(request); err != nil {
		return nil, err
	}
	m := new(mdns.Msg).SetReply(&q)
	m.AuthenticatedData = q.AuthenticatedData
	return m.Pack()
}

// AD is passed on only to clients that ask for it (RFC 6840, sections 5.7 and 5.8).
func TestAuthenticatedDataFlag(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := memnet.New(memnet.Config{Seed: 1})
		defer n.Close()

		up, err := Open(Config{
			Network: n.Host("up"),
			Listen:  []string{":53"},
			Routes:  map[string]Source{".": Custom(validatingResolver{})},
		})
		if err != nil {
			t.Fatal(err)
		}
		defer up.Close()

		srv := serveInMemory(t, n, Config{
			Recursion: hostPrefix(n.Host("friend")),
			Routes:    map[string]Source{".": startForwarder(t, n, netip.AddrPortFrom(n.Host("up").Addr(), 53))},
		})
		defer srv.Close()

		for i := range 8 {
			q := questionA("www.example.com.")
			ad, do := i&1 > 0, i&2 > 0
			q.AuthenticatedData = ad
			if do {
				q.SetEdns0(1232, true)
			}
			if m := askFrom(t, n, "friend", q); m == nil || m.AuthenticatedData != (ad || do) {
				t.Errorf("AD %t, DO %t: %v", ad, do, m)
			}
		}
	})
}

// The server follows a CNAME through a forwarder, because stub resolvers do not follow CNAMEs.
func TestAliasesLeadToForwarders(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := memnet.New(memnet.Config{Seed: 1})
		defer n.Close()

		_, up := startUpstream(t, n, "up", "com.", map[string]string{"www.example": "192.0.2.1"})
		z := webZone(t)
		for name, target := range map[string]string{
			"db":   "WWW.Example.com",
			"gone": "gone.example.com",
			"lost": "lost.test",
		} {
			err := z.SetService(clusterparts.Service{Namespace: "shop", Name: name, ExternalName: target})
			if err != nil {
				t.Fatal(err)
			}
		}

		var told hookCalls
		serveInMemory(t, n, Config{
			Recursion: hostPrefix(n.Host("friend")),
			Routes:    map[string]Source{"cluster.local": z, "com.": startForwarder(t, n, up)},
			Answered: func(
				_ context.Context, client netip.Addr, name string, addrs []netip.Addr, ttl time.Duration,
			) error {
				told.add(client, name, addrs, ttl)
				return nil
			},
		})

		q := questionA("DB.shop.svc.cluster.local.")
		for range 2 { // from the upstream, then from the cache
			m := askFrom(t, n, "friend", q)
			if m == nil || len(m.Answer) != 2 || m.Answer[0].Header().Name != q.Question[0].Name ||
				m.Answer[1].(*mdns.A).A.String() != "192.0.2.1" ||
				!m.RecursionAvailable || (m.IsEdns0() != nil) != (q.IsEdns0() != nil) || len(told.drain()) != 1 {
				t.Errorf("%v", m)
			}
			q.SetEdns0(1232, false)
		}

		m := askFrom(t, n, "friend", questionA("gone.shop.svc.cluster.local."))
		if m == nil || m.Rcode != mdns.RcodeNameError || len(m.Answer) != 1 || len(m.Ns) != 1 {
			t.Errorf("a target that is not there: %v", m)
		}

		for host, name := range map[string]string{"stranger": "db", "friend": "lost"} {
			// A client without recursion, and a target without a route.
			m := askFrom(t, n, host, questionA(name+".shop.svc.cluster.local."))
			if m == nil || m.Rcode != mdns.RcodeSuccess || len(m.Answer) != 1 {
				t.Errorf("%s: %v", host, m)
			}
		}
	})
}

// The server also follows a CNAME into another zone.
func TestAliasesLeadToOtherZones(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := memnet.New(memnet.Config{Seed: 1})
		defer n.Close()

		z, corp := webZone(t), newZone(t, ZoneConfig{Origin: "corp.test."})
		for name, target := range map[string]string{
			"db":   "DB.corp.test",
			"back": "web.corp.test",
			"gone": "gone.corp.test",
			"loop": "loop.corp.test",
		} {
			err := z.SetService(clusterparts.Service{Namespace: "shop", Name: name, ExternalName: target})
			if err != nil {
				t.Fatal(err)
			}
		}

		for _, r := range []struct{ name, kind, data string }{
			{"db", "A", "10.0.0.7"}, {"web", "CNAME", webName}, {"loop", "CNAME", "loop.shop.svc.cluster.local."},
		} {
			if err := corp.Set(r.name, Record{Type: r.kind, Data: r.data}); err != nil {
				t.Fatal(err)
			}
		}

		serveInMemory(t, n, Config{Routes: map[string]Source{"cluster.local": z, "corp.test": corp}})
		for name, want := range map[string]string{
			"db":   "NOERROR 2 10.0.0.7",
			"back": "NOERROR 3 10.0.0.1",
			"gone": "SERVFAIL 1",
			"loop": "SERVFAIL 9",
		} {
			m := askFrom(t, n, "client", questionA(name+".shop.svc.cluster.local."))
			if m == nil {
				t.Fatal("no answer")
			}

			got := fmt.Sprint(mdns.RcodeToString[m.Rcode], " ", len(m.Answer))
			if a, ok := m.Answer[len(m.Answer)-1].(*mdns.A); ok {
				got += " " + a.A.String()
			}

			if got != want {
				t.Errorf("%s: %s, not %s: %v", name, got, want, m)
			}
		}

		if err := corp.Sync(0); err != nil {
			t.Fatal(err)
		}

		m := askFrom(t, n, "client", questionA("gone.shop.svc.cluster.local."))
		if m == nil || m.Rcode != mdns.RcodeNameError || len(m.Answer) != 1 || len(m.Ns) != 1 {
			t.Errorf("a target that is not there: %v", m)
		}
	})
}

// With server-side search, one query replaces a walk through three search domains.
func TestSearch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := memnet.New(memnet.Config{Seed: 1})
		defer n.Close()

		_, up := startUpstream(t, n, "up", "com.", map[string]string{"www.example": "192.0.2.1"})
		z := webZone(t)
		if err := z.Set("www", Record{Type: "A", Data: "10.0.0.9"}); err != nil {
			t.Fatal(err)
		}

		at, source := z.Search()
		serveInMemory(t, n, Config{
			Recursion: hostPrefix(n.Host("friend")),
			Routes:    map[string]Source{"cluster.local": z, ".": startForwarder(t, n, up), at: source},
			View: func(client netip.Addr) *View {
				if client == n.Host("stranger").Addr() {
					return &View{Namespaces: map[string]bool{"shop": true}}
				}
				return nil
			},
		})

		const list = ".search.shop.cluster.local.ap.k8s.io."
		for name, want := range map[string]string{
			"web":                        "10.0.0.1",
			"WEB.bank":                   "10.0.0.2",
			"web.bank.svc":               "10.0.0.2",
			"web.bank.svc.cluster.local": "10.0.0.2",
			"www":                        "10.0.0.9",
			"www.example.com":            "192.0.2.1",
		} {
			m := askFrom(t, n, "friend", questionA(name+list))
			if m == nil || len(m.Answer) != 2 || m.Answer[0].Header().Name != name+list ||
				m.Answer[1].(*mdns.A).A.String() != want ||
				m.Answer[0].(*mdns.CNAME).Target != m.Answer[1].Header().Name {
				t.Errorf("%s: %v", name, m)
			}
		}

		for host, name := range map[string]string{
			"friend":   "no.example.com" + list,
			"stranger": "web.bank" + list,
			"other":    "www.example.com" + list,
			"fourth":   "web.shop.cluster.local.ap.k8s.io.",
		} {
			if m := askFrom(t, n, host, questionA(name)); m == nil || m.Rcode != mdns.RcodeNameError {
				t.Errorf("%s: %v", host, m)
			}
		}

		m := askFrom(t, n, "friend", new(mdns.Msg).SetQuestion("web"+list, mdns.TypeAAAA))
		if m == nil || m.Rcode != mdns.RcodeSuccess || len(m.Answer) != 1 || len(m.Ns) != 1 {
			t.Errorf("no address of that family: %v", m)
		}
	})
}

func TestNewForwarderRefuses(t *testing.T) {
	_, err := NewForwarder(ForwardConfig{
		Upstreams:      make([]netip.AddrPort, 1),
		Timeout:        1,
		MinTTL:         -1,
		MaxTTL:         1,
		MaxNegativeTTL: -1,
		MaxStale:       1 << 62,
	})

	for _, path := range []string{"Upstreams[0]", "Timeout", "MinTTL", "MaxTTL", "MaxNegativeTTL", "MaxStale"} {
		field := new(clusterparts.FieldError)
		if !errors.As(err, &field) || !strings.Contains(fmt.Sprint(err), "dns.ForwardConfig: "+path) {
			t.Errorf("%s is not named: %v", path, err)
		}
	}
}

func TestCachedAnswersAllocateNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := memnet.New(memnet.Config{Seed: 1})
		defer n.Close()

		_, up := startUpstream(t, n, "up", "com.", map[string]string{"www.example": "192.0.2.1"})
		fwd, got := startForwarder(t, n, up), make(chan bool)
		r := &testResponder{
			responder: responder{
				router:    newSuffixTable[Source](),
				recursion: []netip.Prefix{netip.MustParsePrefix("10.0.0.0/8")},
				maxUDP:    1232,
			},
		}

		r.router.addSuffix(".", fwd)
		request, err := questionA("Www.Example.com.").SetEdns0(1232, false).Pack()
		if err != nil {
			t.Fatal(err)
		}

		out, c := make([]byte, 1232+maxRecordLen), client{addr: netip.MustParseAddr("10.0.0.1")}
		if reply := r.reply(request, out, c); reply != nil || r.pendingSource == nil {
			t.Fatalf("%x", reply)
		}

		r.pendingSource.resolveAsync(nil, r.responder.q.asyncQuestion(), func([]byte) { close(got) })
		<-got
		if n := testing.AllocsPerRun(100, func() {
			if reply := r.reply(request, out, c); len(reply) == 0 || &reply[0] != &out[0] {
				t.Error("not answered in place")
			}
		}); n > 0 {
			t.Errorf("%v allocations", n)
		}
	})
}
