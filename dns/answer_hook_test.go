package dns

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts/internal/memnet"
	mdns "github.com/miekg/dns"
)

// hookCalls records the calls of Config.Answered.
type hookCalls struct {
	mu   sync.Mutex
	told []string
}

func (c *hookCalls) add(client netip.Addr, name string, addrs []netip.Addr, ttl time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.told = append(c.told, fmt.Sprint(client, name, addrs, ttl > 50*time.Second && ttl <= time.Minute))
}

func (c *hookCalls) drain() []string {
	c.mu.Lock()
	defer c.mu.Unlock()
	told := c.told
	c.told = nil
	return told
}

// The hook sees every address that does not belong to a service before the client does.
func TestAnswered(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := memnet.New(memnet.Config{Seed: 1})
		defer n.Close()

		_, up := startUpstream(t, n, "up", "com.", map[string]string{
			"www.example":    "192.0.2.1",
			`w\ w.example`:   "192.0.2.2",
			"closed.example": "192.0.2.3",
			"other":          "192.0.2.4",
			"stuck.example":  "192.0.2.5",
		})

		z := webZone(t)
		if err := errors.Join(z.Set("www", Record{Type: "A", Data: "192.0.2.6", TTL: time.Minute}),
			z.Set("text", Record{Type: "TXT", Data: "x"}),
			z.Set("web2", Record{Type: "CNAME", Data: "www"})); err != nil {
			t.Fatal(err)
		}

		var got hookCalls
		srv := serveInMemory(t, n, Config{
			Recursion:     hostPrefix(n.Host("friend")),
			Routes:        map[string]Source{"cluster.local": z, ".": startForwarder(t, n, up)},
			AnsweredNames: []string{"Example.com", "cluster.local."},
			Answered: func(
				ctx context.Context, client netip.Addr, name string, addrs []netip.Addr, ttl time.Duration,
			) error {
				if name == "stuck.example.com." {
					<-ctx.Done()
					return ctx.Err()
				}

				time.Sleep(time.Second / 10)
				got.add(client, name, addrs, ttl)
				if name == "closed.example.com." {
					return errors.New("no")
				}

				return nil
			},
		})

		friend := n.Host("friend").Addr().String()
		for _, c := range []struct{ name, told string }{
			{"WWW.example.com.", "www.example.com.[192.0.2.1] true"},
			{`w\ w.example.com.`, `w\ w.example.com.[192.0.2.2] true`},
			{"www.cluster.local.", "www.cluster.local.[192.0.2.6] true"},
			{"web2.cluster.local.", "web2.cluster.local.[192.0.2.6] false"}, // the CNAME has a TTL of 5 s
			{"other.com.", ""}, {"text.cluster.local.", ""}, {webName, ""}, {"no.example.com.", ""},
		} {
			for range 3 { // from the upstream, then from the cache
				before := time.Now()
				m := askFrom(t, n, "friend", questionA(c.name))

				told := got.drain()
				if m == nil || len(told) > 0 && len(m.Answer) == 0 || len(told) > 0 != (c.told != "") ||
					len(told) > 0 && (told[0] != friend+" "+c.told && told[0] != friend+c.told || len(told) > 1) {
					t.Errorf("%s: %q %v", c.name, told, m)
				}

				if waited := time.Since(before) >= time.Second/10; waited != (c.told != "") {
					t.Errorf("%s took %v", c.name, time.Since(before))
				}
			}
		}

		m := askFrom(t, n, "friend", questionA("closed.example.com."))
		if m == nil || m.Rcode != mdns.RcodeServerFailure || len(m.Answer) > 0 {
			t.Errorf("the firewall did not open: %v", m)
		}

		before := srv.Stats()
		var wg sync.WaitGroup
		for range hookWorkers + hookQueueLen + 500 { // the network drops some
			wg.Go(func() { askFrom(t, n, "friend", questionA("stuck.example.com.")) })
		}

		time.Sleep(time.Second / 2)
		if m := askFrom(t, n, "friend", questionA(webName)); m == nil || len(m.Answer) != 1 {
			t.Errorf("beside a firewall that is stuck: %v", m)
		}

		wg.Wait()
		time.Sleep(time.Second)

		st := srv.Stats()
		if asked, failed := st.UDP-before.UDP-1, st.ServFail-before.ServFail; asked <= hookWorkers || failed != asked ||
			st.Waiting != 0 {
			t.Errorf("%d of %d are told, %d wait", failed, asked, st.Waiting)
		}

		go askFrom(t, n, "friend", questionA("stuck.example.com."))
		time.Sleep(time.Second / 2)
		srv.Close() // does not wait for the one-second timeout
	})
}

func TestAnsweredOverTCP(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := memnet.New(memnet.Config{Seed: 1})
		defer n.Close()

		z := newZone(t, ZoneConfig{})
		if err := z.Set("www", Record{Type: "A", Data: "192.0.2.1"}, Record{Type: "A", Data: "192.0.2.2"}); err != nil {
			t.Fatal(err)
		}

		var told []netip.Addr
		srv := serveInMemory(t, n, Config{
			Routes: map[string]Source{".": z},
			Answered: func(_ context.Context, _ netip.Addr, _ string, addrs []netip.Addr, _ time.Duration) error {
				told = addrs
				return nil
			},
		})
		defer srv.Close()

		c := dialInMemory(t, n)
		defer c.Close()

		m, _, err := new(mdns.Client).ExchangeWithConn(questionA("www.cluster.local."), c)
		if err != nil {
			t.Fatal(err)
		}

		slices.SortFunc(told, netip.Addr.Compare)
		if fmt.Sprint(told) != "[192.0.2.1 192.0.2.2]" || len(m.Answer) != 2 {
			t.Errorf("%v %v", told, m)
		}
	})
}

// A firewall allows names as clients write them, so the hook gets the name that a search has found.
func TestAnsweredAfterSearch(t *testing.T) {
	runInMemory(t, func(t *testing.T, n *memnet.Net) {
		_, up := startUpstream(t, n, "up", "com.", map[string]string{"*": "192.0.2.1"})
		z := webZone(t)
		mustSucceed(t, z.Set("www", Record{Type: "A", Data: "192.0.2.6"}))
		route, search := z.Search()

		names := make(chan string, 10)
		serveInMemory(t, n, Config{
			Recursion:     hostPrefix(n.Host("client")),
			Routes:        map[string]Source{route: search, ".": startForwarder(t, n, up)},
			Hosts:         map[string][]Record{"git.example.com": {{Type: "A", Data: "192.0.2.7"}}},
			AnsweredNames: []string{"example.com", "cluster.local"},
			Answered: func(_ context.Context, _ netip.Addr, name string, _ []netip.Addr, _ time.Duration) error {
				names <- name
				return nil
			},
		})

		for short, want := range map[string]string{
			"API.example.com": "api.example.com.",
			"git.example.com": "git.example.com.",
			"www":             "www.cluster.local.",
			"other.com":       "",
			"web":             "",
		} {
			m := askFrom(t, n, "client", questionA(short+".search.shop."+route))
			got := ""
			if len(names) > 0 {
				got = <-names
			}
			if m == nil || len(m.Answer) != 2 || got != want {
				t.Errorf("%s: the hook got %q, want %q: %v", short, got, want, m)
			}
		}
	})
}
