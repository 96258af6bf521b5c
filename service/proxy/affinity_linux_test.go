package proxy

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/nft"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/service/proxy/internal/rules"
)

// addClientAddrs gives the client host more addresses, each a client of its own.
func (l *lab) addClientAddrs(n int) (clients, clients6 []netip.Addr) {
	link := "node"
	for i := range n {
		a, a6 := netip.AddrFrom4([4]byte{10, 9, 0, byte(10 + i)}), netip.MustParseAddr(fmt.Sprintf("fd09::%x", 0x10+i))
		l.client.Addr(link, a.String()+"/24")
		l.client.Addr(link, a6.String()+"/64")
		clients, clients6 = append(clients, a), append(clients6, a6)
	}
	return clients, clients6
}

// endpointFor says which endpoint answers a client.
func (l *lab) endpointFor(client netip.Addr, network, addr string) string {
	l.t.Helper()
	var conn net.Conn
	err := l.client.Do(func() (err error) {
		ctx, cancel := context.WithTimeout(l.t.Context(), labTimeout)
		defer cancel()
		conn, err = (&net.Dialer{LocalAddr: sourceBindAddr(network, client)}).DialContext(ctx, network, addr)
		return err
	})

	if err != nil {
		l.t.Fatalf("%s to %s %s: %v", client, network, addr, err)
	}
	defer conn.Close()

	conn.SetDeadline(time.Now().Add(labTimeout))
	var b []byte
	if network == "tcp" {
		b, err = io.ReadAll(conn)
	} else if _, err = conn.Write([]byte("who")); err == nil {
		b = make([]byte, 100)
		var n int
		n, err = conn.Read(b)
		b = b[:n]
	}

	if err != nil {
		l.t.Fatalf("%s to %s %s: %v", client, network, addr, err)
	}

	server, _, _ := strings.Cut(string(b), " ")
	return server
}

func TestKernelAffinity(t *testing.T) {
	scale.Gate(t)

	l := newLab(t, 3)
	clients, clients6 := l.addClientAddrs(20)
	cfg := Config{
		OnClose: Keep,
		Node:    "here",
		Inside:  []netip.Prefix{netip.MustParsePrefix("10.10.0.0/16"), netip.MustParsePrefix("fd10::/16")},
	}

	p := l.open(cfg)
	for i := range l.endpoints { // external clients get fewer endpoints
		l.endpoints[i].Node, l.endpoints6[i].Node = "here", "here"
	}

	l.endpoints[2].Node, l.endpoints6[2].Node = "there", "there"
	s := web(append(l.endpoints, l.endpoints6...)...)
	s.Affinity = time.Hour
	s.LoadBalancerIPs = []netip.Addr{netip.MustParseAddr("203.0.113.7"), netip.MustParseAddr("2001:db8::7")}
	s.ExternalPolicy = clusterparts.PolicyLocal
	l.apply(p, s)

	type place struct {
		from          []netip.Addr
		network, addr string
	}
	places := []place{
		{clients, "tcp", vip4},
		{clients6, "tcp", vip6},
		{clients, "udp", "10.96.0.1:53"},
		{clients6, "udp", "[fd96::1]:53"},
		{clients, "tcp", "203.0.113.7:80"},
		{clients6, "tcp", "[2001:db8::7]:80"},
	}

	home := map[string]string{}
	stay := func(why string, places ...place) {
		t.Helper()
		for _, at := range places {
			seen := map[string]bool{}
			for _, c := range at.from {
				key := c.String() + " " + at.network + at.addr
				for range max(2, scaledDown(4)) {
					got := l.endpointFor(c, at.network, at.addr)
					if home[key] == "" {
						home[key] = got
					}
					if got != home[key] {
						t.Fatalf("%s: %s is at %s, was at %s", why, key, got, home[key])
					}
				}

				seen[home[key]] = true
			}

			if len(seen) < 2 && why == "affinity" {
				t.Errorf("all clients of %s are at %v", at.addr, seen)
			}
		}
	}

	stay("affinity", places...)

	if err := p.Close(); err != nil {
		t.Fatal(err)
	}
	p = l.open(cfg)
	l.apply(p, s)
	stay("after a restart", places...)

	// Removing an endpoint ends affinity to it. A client that has moved does not return when the endpoint does.
	gone := s
	gone.Slices = web(append(l.endpoints[1:], l.endpoints6[1:]...)...).Slices
	l.set(p, gone)

	moved := 0
	for key, at := range home {
		if at == l.endpoints[0].Addr.String() || at == l.endpoints6[0].Addr.String() {
			delete(home, key)
			moved++
		}
	}

	if moved == 0 {
		t.Fatal("nobody was at the first endpoint")
	}

	stay("one endpoint less", places...)
	for key, at := range home {
		if at == l.endpoints[0].Addr.String() || at == l.endpoints6[0].Addr.String() {
			t.Errorf("%s is at an endpoint that is gone", key)
		}
	}

	l.set(p, s)
	stay("the endpoint is back", places...)

	// A client may get any endpoint without affinity, or after the affinity timeout.
	free := func(why string, pause time.Duration) {
		t.Helper()
		first := l.endpointFor(clients[0], "tcp", vip4)
		for range 40 {
			time.Sleep(pause)
			if l.endpointFor(clients[0], "tcp", vip4) != first {
				return
			}
		}
		t.Errorf("%s: a client keeps its endpoint", why)
	}

	s.Affinity = time.Second
	l.set(p, s)
	free("after a pause", 1200*time.Millisecond)
	s.Affinity = 0
	l.set(p, s)
	free("no affinity", 0)
	if d, err := p.Verify(t.Context()); err != nil || len(d) > 0 {
		t.Errorf("drift %v, %v", d, err)
	}

	if st := p.Stats(); st.Forgotten != 0 || st.Repairs != 0 {
		t.Errorf("stats %+v", st)
	}

	l.apply(p)
	for _, set := range l.table(nft.ProxyTable).Sets {
		if len(set.Elements) > 0 && !slices.Contains([]string{"classes", "keepers", "inside4", "inside6"}, set.Name) {
			t.Errorf("left: %s: %v", set.Name, set.Elements)
		}
	}
}

// When the affinity map is full, new clients still connect, without affinity, and Stats reports it.
func TestKernelAffinityFull(t *testing.T) {
	l := newLab(t, 2)
	p := l.open(Config{VerifyEvery: -1})
	s := web(append(l.endpoints, l.endpoints6...)...)
	s.Affinity = time.Hour
	l.apply(p, s)

	k := p.plane.(*nftablesPlane)
	size, batch := rules.MaxAffinityEntries, 1<<17
	if scale.Factor() < 1 { // filling the real map takes seconds, so install the same table with a small one
		size, batch = 1<<10, 1<<10
		plan := k.rules.buildPlan()
		plan.Set("affinity4").Size = 1 << 10
		l.flush()
		if _, err := k.owner.Conn.Sync(t.Context(), plan); err != nil {
			t.Fatal(err)
		}
	}

	set := l.table(nft.ProxyTable).Set("affinity4")
	from := time.Now()
	for at := 0; at < size; at += batch {
		e := nft.ElementDelta{Set: set}
		for i := range batch {
			client := netip.AddrFrom4([4]byte{11, byte((at + i) >> 16), byte((at + i) >> 8), byte(at + i)})
			e.Add = append(e.Add, nft.Element{
				Key:  string(nft.Bytes(nil).Addr(client).Addr(client).Addr(client).Addr(client)),
				Data: strings.Repeat("\x00", 16),
			})
		}

		err := k.owner.Conn.Apply(t.Context(), &nft.Delta{Table: nft.ProxyTable, Elements: []nft.ElementDelta{e}}, nil)
		if err != nil {
			t.Fatal(err)
		}
	}

	t.Log("filled in", time.Since(from))
	for range 10 {
		if _, _, err := askTCP(l.client, vip4); err != nil {
			t.Fatal(err)
		}
	}

	if _, err := p.Counters(t.Context()); err != nil {
		t.Fatal(err)
	}
	if n := p.Stats().Forgotten; n < 10 || n > 12 {
		t.Errorf("%d connections forgotten, want 10", n)
	}
}

// Source hashing pins each client to an endpoint without state, and a change moves only the changed endpoint's share.
func TestKernelByClient(t *testing.T) {
	scale.Gate(t)

	l := newLab(t, 3)
	clients, clients6 := l.addClientAddrs(60)
	p := l.open(Config{Extra: func(*clusterparts.Service) Extra { return Extra{ByClient: true} }})

	at := func() map[string]string {
		t.Helper()
		got := map[string]string{}
		for _, c := range clients {
			got[c.String()] = l.endpointFor(c, "tcp", vip4)
		}
		for _, c := range clients6 {
			got[c.String()] = l.endpointFor(c, "tcp", vip6)
		}
		return got
	}

	var before map[string]string
	for i, n := range []int{2, 2, 3, 2} {
		l.apply(p, web(slices.Concat(l.endpoints[:n], l.endpoints6[:n])...))
		now := at()
		count := map[string]int{}
		for c, e := range now {
			count[e]++
			third := []string{l.endpoints[2].Addr.String(), l.endpoints6[2].Addr.String()}
			was := before[c]
			if before != nil && was != e && !slices.Contains(third, was) && !slices.Contains(third, e) {
				t.Errorf("step %d: %s went from %s to %s, and neither changed", i, c, was, e)
			}
		}

		if len(count) != 2*n {
			t.Errorf("step %d: clients are at %v", i, count)
		}

		before = now
	}

	if st := p.Stats(); st.Imbalance > 0.01 {
		t.Errorf("imbalance %v", st.Imbalance)
	}
}
