package dns

import (
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/memnet"
)

func TestSetRoutes(t *testing.T) {
	runInMemory(t, func(t *testing.T, n *memnet.Net) {
		_, world := startUpstream(t, n, "world", "test.", map[string]string{"*": "192.0.2.1"})
		_, corp := startUpstream(t, n, "corp", "test.", map[string]string{"*": "10.0.0.7"})
		srv := serveInMemory(t, n, Config{
			Routes:    map[string]Source{".": startForwarder(t, n, world)},
			Recursion: hostPrefix(n.Host("client")),
		})

		conn := dialInMemory(t, n)
		defer conn.Close()

		wantAddr := func(want string) {
			t.Helper()
			wantAnswer(t, n, "client", "db.corp.test. A", "NOERROR "+want)

			mustSucceed(t, conn.WriteMsg(questionA("db.corp.test.")))
			if m, err := conn.ReadMsg(); err != nil || !slices.Equal(answerData(m), []string{want}) {
				t.Errorf("on an open connection: %v, %v; want %s", m, err, want)
			}
		}

		routes := srv.Routes()
		routes["Corp.Test"] = startForwarder(t, n, corp)
		wantAddr("192.0.2.1")

		mustSucceed(t, srv.SetRoutes(routes))
		delete(routes, "Corp.Test")
		wantAddr("10.0.0.7")
		wantAnswer(t, n, "stranger", "db.corp.test. A", "REFUSED")

		routes["cluster.local"] = newZone(t, ZoneConfig{})
		mustSucceed(t, srv.SetRoutes(routes))
		wantAddr("192.0.2.1")

		wantAnswer(t, n, "client", webName+" A", "SERVFAIL")
		if srv.Ready() {
			t.Error("ready with an unsynced zone")
		}
	})
}

func TestSetRoutesRefuses(t *testing.T) {
	z := webZone(t)
	srv := serveZones(t, z)
	before := srv.Routes()

	for _, routes := range []map[string]Source{
		nil, {"a": z, "b": nil}, {"a": (*Forwarder)(nil)}, {"*.a": z}, {"a..b": z}, {"a": z, "A.": z},
	} {
		err := srv.SetRoutes(routes)
		if !errors.As(err, new(*clusterparts.FieldError)) || !maps.Equal(srv.Routes(), before) {
			t.Errorf("%v: %v, and the routes are %v", routes, err, srv.Routes())
		}
	}

	srv.Close()
	for _, err := range []error{srv.SetRoutes(before), srv.SetHosts(nil)} {
		if !errors.Is(err, clusterparts.ErrClosed) {
			t.Errorf("after Close: %v", err)
		}
	}
}

// Under either set of routes the alias leads to 10.0.0.1, and under a mixture of both to another address.
func TestSetRoutesIsAtomic(t *testing.T) {
	routesVia := func(target string) map[string]Source {
		return map[string]Source{
			"corp.test":     loadedZone(t, "www CNAME "+target+".cluster.local."),
			"cluster.local": wildcardZone(t, target),
		}
	}

	runInMemory(t, func(t *testing.T, n *memnet.Net) {
		opened := make(chan *Server, 1)
		opened <- serveInMemory(t, n, Config{
			Routes: routesVia("old"),
			View: func(netip.Addr) *View { // called in the middle of a request
				srv := <-opened
				if err := srv.SetRoutes(routesVia("new")); err != nil {
					t.Error(err)
				}
				opened <- srv
				return nil
			},
		})

		wantAnswer(t, n, "client", "www.corp.test. A", "NOERROR 10.0.0.1 old.cluster.local.")
		wantAnswer(t, n, "client", "www.corp.test. A", "NOERROR 10.0.0.1 new.cluster.local.")
	})
}

// wildcardZone gives name the address 10.0.0.1, and all other names 10.0.0.2.
func wildcardZone(t *testing.T, name string) *Zone {
	t.Helper()
	z := newZone(t, ZoneConfig{})
	mustSucceed(t, z.Set(name, Record{Type: "A", Data: "10.0.0.1"}))
	mustSucceed(t, z.Set("*", Record{Type: "A", Data: "10.0.0.2"}))
	return z
}

// replaceForwarder routes "." to next, and at once closes the forwarder that had the route.
func replaceForwarder(t *testing.T, srv *Server, next *Forwarder) {
	t.Helper()
	routes := srv.Routes()
	old := routes["."].(*Forwarder)
	routes["."] = next

	mustSucceed(t, srv.SetRoutes(routes))
	mustSucceed(t, old.Close())
}

func TestReplacedForwarderLosesNoQuery(t *testing.T) {
	runInMemory(t, func(t *testing.T, n *memnet.Net) {
		_, up := startUpstream(t, n, "up", "test.", map[string]string{"*": "192.0.2.1"})
		silent := upstreamAt(n, "silent")
		srv := serveInMemory(t, n, Config{
			Routes: map[string]Source{
				".":         startForwarder(t, n, silent...),
				"corp.test": loadedZone(t, "www CNAME away.test."),
			},
			Recursion: hostPrefix(n.Host("client")),
		})

		var clients sync.WaitGroup
		clients.Go(func() { wantAnswer(t, n, "client", "www.corp.test. A", "NOERROR 192.0.2.1 away.test.") })
		for i := range 9 {
			clients.Go(func() {
				m := askFrom(t, n, "client", questionA(fmt.Sprint(i, ".test.")).SetEdns0(1232, false))
				if m == nil || len(m.Answer) != 1 || m.IsEdns0() == nil {
					t.Errorf("query %d: %v", i, m)
				}
			})
		}

		time.Sleep(100 * time.Millisecond)
		replaceForwarder(t, srv, startForwarder(t, n, silent...))
		replaceForwarder(t, srv, startForwarder(t, n, up))
		clients.Wait()

		if st := srv.Stats(); st.UDP != 10 || st.NoError != 10 || st.ServFail != 0 || st.Waiting != 0 {
			t.Errorf("%+v", st)
		}
	})
}

func TestReroutingEnds(t *testing.T) {
	runInMemory(t, func(t *testing.T, n *memnet.Net) {
		silent := upstreamAt(n, "silent")
		srv := serveInMemory(t, n, Config{
			Routes:    map[string]Source{".": startForwarder(t, n, silent...)},
			Recursion: hostPrefix(n.Host("client")),
		})

		askFrom(t, n, "client", questionA("www.test."))
		for range 7 {
			replaceForwarder(t, srv, startForwarder(t, n, silent...))
			time.Sleep(time.Second)
		}

		if st := srv.Stats(); st.ServFail != 1 || st.Waiting != 0 {
			t.Errorf("%+v", st)
		}
	})
}

func TestWildcardIgnoresNamesOutsideItsZone(t *testing.T) {
	runInMemory(t, func(t *testing.T, n *memnet.Net) {
		routes := map[string]Source{".": loadedZone(t, "* A 192.0.2.1")}
		srv, err := Open(Config{Network: n.Host("server"), Listen: []string{":53"}, Routes: routes})
		mustSucceed(t, err)
		defer srv.Close()

		wantAnswer(t, n, "client", ". NS", "NXDOMAIN")
		wantAnswer(t, n, "client", "example.org. A", "NXDOMAIN")
	})
}
