package dns

import (
	"context"
	"errors"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/clusterparts/clusterparts/internal/memnet"
	mdns "github.com/miekg/dns"
)

// namesSeen is an upstream that has a TXT record for every name, and records what it is asked.
type namesSeen struct {
	mu    sync.Mutex
	names []string
}

func (u *namesSeen) Resolve(_ context.Context, _ netip.AddrPort, request []byte) ([]byte, error) {
	var q mdns.Msg
	if err := q.Unpack(request); err != nil {
		return nil, err
	}

	u.mu.Lock()
	defer u.mu.Unlock()
	u.names = append(u.names, q.Question[0].Name)

	reply := new(mdns.Msg).SetReply(&q)
	header := mdns.RR_Header{Name: q.Question[0].Name, Rrtype: mdns.TypeTXT, Class: mdns.ClassINET, Ttl: 60}
	reply.Answer = []mdns.RR{&mdns.TXT{Hdr: header, Txt: []string{"outside"}}}
	return reply.Pack()
}

func (u *namesSeen) drain() []string {
	u.mu.Lock()
	defer u.mu.Unlock()
	names := u.names
	u.names = nil
	return slices.Compact(slices.Sorted(slices.Values(names)))
}

func TestViewKeepsNamesFromTheUpstream(t *testing.T) {
	runInMemory(t, func(t *testing.T, n *memnet.Net) {
		var seen namesSeen
		routes := map[string]Source{".": Custom(&seen)}
		upstream, err := Open(Config{Network: n.Host("up"), Listen: []string{":53"}, Routes: routes})
		if err != nil {
			t.Fatal(err)
		}
		defer upstream.Close()

		reverse := []netip.Prefix{netip.MustParsePrefix("10.0.0.0/8")}
		z := newZone(t, ZoneConfig{Reverse: reverse, ReverseFallthrough: true})
		bank := webService("10.0.0.2")
		bank.Namespace = "bank"
		err = errors.Join(z.SetService(webService("10.0.0.1")), z.SetService(bank), z.Sync(0),
			z.Set("good", Record{Type: "CNAME", Data: "good.test."}),
			z.Set("bad", Record{Type: "CNAME", Data: "alias.test."}))
		if err != nil {
			t.Fatal(err)
		}

		view := &View{
			Shows:    func(namespace string) bool { return namespace == "shop" },
			Forwards: func(name string) bool { return name == "good.test." },
		}
		searchRoute, search := z.Search()
		serveInMemory(t, n, Config{
			Recursion: []netip.Prefix{netip.MustParsePrefix("0.0.0.0/0")},
			Routes: map[string]Source{
				".":             startForwarder(t, n, netip.AddrPortFrom(n.Host("up").Addr(), 53)),
				"cluster.local": z, "10.in-addr.arpa": z, searchRoute: search, "custom.test": Custom(&seen),
			},
			View: func(client netip.Addr) *View {
				if client == n.Host("client").Addr() {
					return view
				}
				return nil
			},
		})

		wantAnswer(t, n, "free", "cached.test. TXT", `NOERROR "outside"`)
		seen.drain()

		overTCP := dialInMemory(t, n)
		defer overTCP.Close()
		for question, want := range map[string]string{
			"GOOD.test. TXT":          `NOERROR "outside"`,
			"good.cluster.local. TXT": `NOERROR "outside" good.test.`,
			webName + " A":            "NOERROR 10.0.0.1",

			"bad.cluster.local. TXT":                      "NOERROR alias.test.",
			"text.test.search.shop." + searchRoute + " A": "NXDOMAIN text.test.",
			"cached.test. TXT":                            "NXDOMAIN",
			"text.good.test. A":                           "NXDOMAIN",
			"text.test. ANY":                              "NXDOMAIN",
			`t\.xt.test. MX`:                              "NXDOMAIN",
			"text.custom.test. A":                         "NXDOMAIN",
			". NS":                                        "NXDOMAIN",
			"1.2.0.192.in-addr.arpa. PTR":                 "NXDOMAIN",
			"9.0.0.10.in-addr.arpa. PTR":                  "NXDOMAIN",
			"2.0.0.10.in-addr.arpa. PTR":                  "NXDOMAIN",
			"web.bank.svc.cluster.local. A":               "NXDOMAIN",
		} {
			overUDP := wantAnswer(t, n, "client", question, want)

			name, qtype, _ := strings.Cut(question, " ")
			if err := overTCP.WriteMsg(new(mdns.Msg).SetQuestion(name, mdns.StringToType[qtype])); err != nil {
				t.Fatal(err)
			}
			reply, err := overTCP.ReadMsg()
			if err != nil || reply.Rcode != overUDP.Rcode || len(reply.Answer) != len(overUDP.Answer) {
				t.Errorf("%s over TCP: %v, %v; want %s", question, reply, err, want)
			}
		}

		if names := seen.drain(); !slices.Equal(names, []string{"good.test."}) {
			t.Errorf("the upstream has seen %q", names)
		}
	})
}
