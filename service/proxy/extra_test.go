package proxy

import (
	"encoding/binary"
	"fmt"
	"math"
	"net/netip"
	"testing"
	"testing/synctest"

	"github.com/pires/go-proxyproto"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/testing/leak"
)

// Source hashing spreads clients by weight, and moves only the clients of an added or removed endpoint.
func TestRendezvous(t *testing.T) {
	c := &targetSet{byClient: true}
	for i, weight := range []uint8{1, 3, 1, 2, 1} {
		c.targets = append(c.targets, target{
			addr:   netip.AddrPortFrom(netip.AddrFrom4([4]byte{10, 0, 0, byte(i)}), 80),
			weight: weight,
		})
	}

	less := &targetSet{byClient: true, targets: c.targets[:4]}
	const n = 80_000
	got := make([]int, 5)
	for i := range n {
		client := netip.AddrFrom4([4]byte(binary.BigEndian.AppendUint32(nil, 10<<24+uint32(i))))
		at := c.pickTarget(client, make([]bool, 5))
		got[at]++
		if now := less.pickTarget(client, make([]bool, 4)); at != 4 && now != at {
			t.Fatalf("%v went from %d to %d when 4 went", client, at, now)
		}
	}

	for i, k := range got {
		want := n * float64(c.targets[i].weight) / 8
		if math.Abs(float64(k)-want) > 5*math.Sqrt(want) {
			t.Errorf("endpoint %d of weight %d has %d of %d clients, want %.0f", i, c.targets[i].weight, k, n, want)
		}
	}
}

func TestUserspaceByClient(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		leak.Check(t)
		n, vip := newMemNetwork(t)
		var eps []netip.AddrPort
		for i := range 4 {
			b := serveTCP(t, n.Host(fmt.Sprint("backend", i)), fmt.Sprint(i), ":80")
			eps = append(eps, netip.AddrPortFrom(n.Host(fmt.Sprint("backend", i)).Addr(),
				unmappedAddrPort(b.Addr()).Port()))
		}

		p := openUser(t, Config{
			Network: n.Host("proxy"),
			Extra:   func(*clusterparts.Service) Extra { return Extra{ByClient: true} },
		})
		mustSet(t, p, serviceAt(vip, 80, "", eps...))

		seen := map[string]bool{}
		for i := range 30 {
			first := ""
			for range 5 {
				l, err := readGreeting(n.Host(fmt.Sprint("client", i)), vip+":80")
				if err != nil {
					t.Fatal(err)
				}
				if first == "" {
					first = l[:1]
				}
				if l[:1] != first {
					t.Fatalf("client %d is at %s, was at %s", i, l[:1], first)
				}
			}

			seen[first] = true
		}

		if len(seen) < 3 {
			t.Errorf("30 clients are at %v", seen)
		}

		p.Close()
		n.Close()
	})
}

// The PROXY protocol passes the client's address to the endpoint, even if the server speaks first.
func TestUserspaceProxyProtocol(t *testing.T) {
	leakCheck(t)
	n, vip := newMemNetwork(t)

	l, err := n.Host("backend").Listen(t.Context(), "tcp", ":80")
	if err != nil {
		t.Fatal(err)
	}

	b := &backend{Listener: &proxyproto.Listener{Listener: l}}
	b.wg.Go(func() {
		for {
			c, err := b.Accept()
			if err != nil {
				return
			}
			fmt.Fprintln(c, c.RemoteAddr(), c.LocalAddr())
			c.Close()
		}
	})
	t.Cleanup(b.stop)

	p := openUser(t, Config{
		Network: n.Host("proxy"),
		Extra:   func(s *clusterparts.Service) Extra { return Extra{ProxyProtocol: s.Name == "web"} },
	})
	mustSet(t, p, serviceAt(vip, 80, "", netip.AddrPortFrom(n.Host("backend").Addr(), 80)))
	got, err := readGreeting(n.Host("client"), vip+":80")

	var client, asked string
	if _, scan := fmt.Sscan(got, &client, &asked); scan != nil || err != nil {
		t.Fatal(got, err)
	}
	if c, err := netip.ParseAddrPort(client); err != nil || c.Addr() != n.Host("client").Addr() || asked != vip+":80" {
		t.Errorf("the endpoint sees %s at %s, want %s at %s:80", client, asked, n.Host("client").Addr(), vip)
	}
}
