package proxy

import (
	"bufio"
	"fmt"
	"net"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/memnet"
	"github.com/clusterparts/clusterparts/internal/testing/leak"
)

// newAffinityNetwork returns a proxy and endpoints on an in-memory network.
func newAffinityNetwork(t *testing.T, endpoints int) (n *memnet.Net, p *Proxy, vip string, eps []netip.AddrPort) {
	t.Helper()
	n, vip = newMemNetwork(t)
	for i := range endpoints {
		b := serveTCP(t, n.Host(fmt.Sprint("backend", i)), fmt.Sprint(i), ":80")
		eps = append(eps, netip.AddrPortFrom(n.Host(fmt.Sprint("backend", i)).Addr(),
			unmappedAddrPort(b.Addr()).Port()))
	}
	return n, openUser(t, Config{Network: n.Host("proxy")}), vip, eps
}

func TestUserspaceAffinity(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		leak.Check(t)
		n, p, vip, eps := newAffinityNetwork(t, 4)
		service := func(keep time.Duration, eps ...netip.AddrPort) clusterparts.Service {
			s := serviceAt(vip, 80, "", eps...)
			s.Affinity = keep
			return s
		}

		who := func(client string) string {
			t.Helper()
			l, err := readGreeting(n.Host(client), vip+":80")
			if err != nil {
				t.Fatal(err)
			}
			return l[:1]
		}

		const keep = time.Minute
		mustSet(t, p, service(keep, eps...))
		stays := func(client, want, why string) {
			t.Helper()
			for range 30 {
				if got := who(client); got != want {
					t.Fatalf("%s: %s is at %s, was at %s", why, client, got, want)
				}
			}
		}

		homes, names := map[string]string{}, map[string]bool{}
		for i := range 20 { // each client has its own
			c := fmt.Sprint("client", i)
			homes[c] = who(c)
			names[homes[c]] = true
			stays(c, homes[c], "affinity")
		}

		if len(names) < 3 {
			t.Errorf("20 clients are at %d endpoints", len(names))
		}

		// Refreshed by new connections.
		const c = "client0"
		for range 3 {
			time.Sleep(keep * 3 / 4)
			stays(c, homes[c], "refreshed")
		}

		// An open connection does not refresh it.
		open, err := n.Host(c).DialContext(t.Context(), "tcp", vip+":80")
		if err != nil {
			t.Fatal(err)
		}

		r := bufio.NewReader(open)
		for left := keep + time.Second; left > 0; left -= 10 * time.Second {
			fmt.Fprintln(open, "still here")
			if _, err := r.ReadString('\n'); err != nil {
				t.Fatal(err)
			}
			time.Sleep(10 * time.Second)
		}

		moved := false
		for range 40 {
			moved = moved || who(c) != homes[c]
			time.Sleep(keep)
		}

		if !moved {
			t.Error("a client keeps its endpoint for ever")
		}

		open.Close()

		// A client that moved when its endpoint was removed does not return when the endpoint does.
		first := who(c)
		i := int(first[0] - '0')
		others := append(append([]netip.AddrPort{}, eps[:i]...), eps[i+1:]...)
		mustSet(t, p, service(keep, others...))

		second := who(c)
		if second == first {
			t.Fatalf("%s is gone, and serves", first)
		}

		mustSet(t, p, service(keep, eps...))
		stays(c, second, "the gone endpoint is back")

		// Without affinity a client goes anywhere.
		mustSet(t, p, service(0, eps...))
		names = map[string]bool{}
		for range 50 {
			names[who(c)] = true
		}

		if len(names) < 3 {
			t.Errorf("without affinity: only %v", names)
		}

		p.Close()
		n.Close()
	})
}

// All UDP flows of a client go to one endpoint, regardless of source port.
func TestUserspaceAffinityUDP(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		leak.Check(t)
		n, vip := newMemNetwork(t)

		var eps []netip.AddrPort
		done := make(chan struct{}, 3)
		for i := range 3 {
			h := n.Host(fmt.Sprint("backend", i))
			c, err := h.ListenPacket(t.Context(), "udp", ":53")
			if err != nil {
				t.Fatal(err)
			}

			eps = append(eps, netip.AddrPortFrom(h.Addr(), 53))
			go func() {
				defer func() { done <- struct{}{} }()
				buf := make([]byte, 99)
				for {
					_, from, err := c.ReadFrom(buf)
					if err != nil {
						return
					}
					c.WriteTo([]byte{'0' + byte(i)}, from)
				}
			}()
			defer func() { c.Close(); <-done }()
		}

		p := openUser(t, Config{Network: n.Host("proxy")})
		s := serviceAt(vip, 53, clusterparts.UDP, eps...)
		s.Affinity = time.Minute
		mustSet(t, p, s)

		var first string
		for range 30 {
			c, err := n.Host("client").DialContext(t.Context(), "udp", vip+":53")
			if err != nil {
				t.Fatal(err)
			}

			got, err := exchange(c)
			c.Close()
			if err != nil {
				t.Fatal(err)
			}
			if first == "" {
				first = got
			}

			if got != first {
				t.Fatalf("flows at %s and at %s", first, got)
			}
		}

		p.Close()
	})
}

func exchange(c net.Conn) (string, error) {
	c.SetDeadline(time.Now().Add(time.Second))
	if _, err := c.Write([]byte("q")); err != nil {
		return "", err
	}
	b := make([]byte, 9)
	n, err := c.Read(b)
	return string(b[:n]), err
}
