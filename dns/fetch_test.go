package dns

import (
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/memnet"
	mdns "github.com/miekg/dns"
)

func TestFetch(t *testing.T) {
	services := []clusterparts.Service{
		webService("10.0.0.1"),
		headlessService(1),
		{Namespace: "bank", Name: "in", ExternalName: webName},
		{Namespace: "bank", Name: "out", ExternalName: "www.test."},
	}

	for _, c := range []struct{ question, want, fetched string }{
		{"Web.SHOP.svc.cluster.local. A", "NOERROR 10.0.0.1", "shop"},
		{"db-0.db.shop.svc.cluster.local. A", "NOERROR 10.1.0.0", "shop"},
		{"_http._tcp." + webName + " SRV", "NOERROR 0 100 80 " + webName, "shop"},
		{"none.shop.svc.cluster.local. A", "NXDOMAIN", "shop"},
		{"in.bank.svc.cluster.local. A", "NOERROR 10.0.0.1 " + webName, "bank shop"},
		{"out.bank.svc.cluster.local. A", "NOERROR 192.0.2.0 www.test.", "bank"},
		{"web.shop.search.bank.cluster.local.ap.k8s.io. A", "NOERROR 10.0.0.1 " + webName, "bank shop"},
		{"web._bad.svc.cluster.local. A", "NXDOMAIN", ""},
		{"web.hidden.svc.cluster.local. A", "NXDOMAIN", ""},
		{"web.shop.cluster.local. A", "NXDOMAIN", ""},
	} {
		for _, mode := range []string{"udp", "tcp", "just fetched"} {
			runInMemory(t, func(t *testing.T, n *memnet.Net) {
				var z *Zone
				var mu sync.Mutex
				var fetched []string
				z = newZone(t, ZoneConfig{Fetch: func(namespace string) <-chan struct{} {
					mu.Lock()
					defer mu.Unlock()

					fetched = append(fetched, namespace)
					done := make(chan struct{})
					load := func() {
						defer close(done)
						for _, s := range services {
							if s.Namespace == namespace && z.SetService(s) != nil {
								t.Errorf("%s was rejected", s.Key())
							}
						}
					}

					if mode == "just fetched" {
						load()
						return nil
					}

					time.AfterFunc(100*time.Millisecond, load)
					return done
				}})

				if err := z.Sync(0); err != nil {
					t.Fatal(err)
				}

				route, search := z.Search()
				srv := serveInMemory(t, n, Config{
					Routes:    map[string]Source{"cluster.local": z, route: search, ".": &slowSource{records: 1}},
					Recursion: hostPrefix(n.Host("client")),
					View: func(netip.Addr) *View {
						return &View{Namespaces: map[string]bool{"shop": true, "bank": true, "_bad": true}}
					},
				})

				if mode == "tcp" {
					conn := dialInMemory(t, n)
					defer conn.Close()
					name, qtype, _ := strings.Cut(c.question, " ")
					m, _, err := new(mdns.Client).ExchangeWithConn(new(mdns.Msg).SetQuestion(name,
						mdns.StringToType[qtype]).SetEdns0(1232, false), conn)
					if err != nil || m.IsEdns0() == nil ||
						strings.Join(append([]string{mdns.RcodeToString[m.Rcode]}, answerData(m)...), " ") != c.want {
						t.Errorf("%s over TCP: %v, %v", c.question, m, err)
					}
				} else {
					wantAnswer(t, n, "client", c.question, c.want)
				}

				synctest.Wait()
				got, st := strings.Join(slices.Compact(fetched), " "), srv.Stats()
				if got != c.fetched || st.Waiting != 0 || st.UDP+st.TCP != 1 || st.NoError+st.NXDomain != 1 {
					t.Errorf("%s, %s: fetched %q, want %q; %+v", c.question, mode, got, c.fetched, st)
				}
			})
		}
	}
}

func TestFetchThatNeverEnds(t *testing.T) {
	runInMemory(t, func(t *testing.T, n *memnet.Net) {
		z := newZone(t, ZoneConfig{Fetch: func(string) <-chan struct{} { return make(chan struct{}) }})
		if err := z.Apply([]clusterparts.Service{webService("10.0.0.1")}); err != nil {
			t.Fatal(err)
		}

		srv := serveInMemory(t, n, Config{Routes: map[string]Source{"cluster.local": z}})
		const name = "web.bank.svc.cluster.local."
		var wg sync.WaitGroup
		defer wg.Wait()

		for range maxFetching {
			wg.Go(func() { askFrom(t, n, "client", questionA(name)) })
			synctest.Wait()
		}

		time.Sleep(1900 * time.Millisecond)
		wantAnswer(t, n, "client", name+" A", "SERVFAIL")
		wantAnswer(t, n, "client", webName+" A", "NOERROR 10.0.0.1")
		if st := srv.Stats(); st.Waiting != maxFetching {
			t.Errorf("before the timeout: %+v", st)
		}

		time.Sleep(200 * time.Millisecond)
		askFrom(t, n, "client", questionA(name))
		if st := srv.Stats(); st.Waiting != 1 || st.ServFail != maxFetching+1 {
			t.Errorf("after the timeout: %+v", st)
		}

		from := time.Now()
		srv.Close()
		if time.Since(from) > 0 {
			t.Error("Close waited for a fetch")
		}
	})
}
