package netpolicy

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

// flood starts n UDP flows, waits until each is either answered or counted as limited by e, and returns how many were
// answered.
func (s *site) flood(e *Enforcer, from, to netip.Addr, port uint16, n int) int {
	s.t.Helper()
	limited := func() int {
		c, err := e.Counters(s.t.Context())
		s.must(err)
		return int(c.Ingress.Limited.Packets)
	}

	before := limited()
	var wg sync.WaitGroup
	defer wg.Wait()

	answers := make(chan bool, n)
	for range n {
		// A reused source port would make the flow an established one.
		s.floodPorts++
		c, err := s.hosts[from].ListenPacket(s.t.Context(),
			"udp", netip.AddrPortFrom(from, 10000+s.floodPorts%50000).String())
		s.must(err)
		defer c.Close()

		_, err = c.WriteTo([]byte("x"), net.UDPAddrFromAddrPort(netip.AddrPortFrom(to, port)))
		s.must(err)
		wg.Go(func() {
			if _, _, err := c.ReadFrom(make([]byte, 1)); err == nil {
				answers <- true
			}
		})
	}

	for end := time.Now().Add(patience); limited()-before+len(answers) < n; time.Sleep(20 * time.Millisecond) {
		if time.Now().After(end) {
			s.t.Fatalf("of %d flows, %d were answered and %d limited", n, len(answers), limited()-before)
		}
	}

	return len(answers)
}

// maxWithinLimit returns how many flows a limit may have allowed since start: a full bucket, and a refill per second
// begun.
func maxWithinLimit(limit int, start time.Time) int {
	return limit * (2 + int(time.Since(start)/time.Second))
}

// New connections over a rule's limit, which both families share, are dropped, counted and logged as limited.
// Established connections and other rules are unaffected.
func TestLimit(t *testing.T) {
	scale.Gate(t)
	t.Parallel()
	for _, inside := range []bool{false, true} {
		t.Run(fmt.Sprint("inside=", inside), func(t *testing.T) {
			t.Parallel()
			s := newSite(t)
			w := siteWorld(sitePod(0, "web"), sitePod(1, "ok"), sitePod(2, "no"))
			e := s.openEnforcers(inside, Config{LogDenied: true, OnClose: Remove}, w.Pods[0])[0]
			udp := func(port uint16) []Port { return []Port{{Protocol: clusterparts.UDP, Port: port}} }
			p := onlyFrom(t, "web", "ok")
			p.Ingress = []Rule{{Peers: p.Ingress[0].Peers, Ports: udp(80), Limit: 10}, {Ports: udp(81)}}
			s.must(e.Apply(t.Context(), mustNew(t, w, p)))

			ctx, cancel := context.WithCancel(t.Context())
			logged := make(chan Denial, 10000)
			var wg sync.WaitGroup
			defer wg.Wait()
			defer cancel()

			wg.Go(func() {
				for d, err := range e.Denied(ctx) {
					if ctx.Err() != nil {
						return
					}
					if err != nil {
						t.Errorf("reading what is denied: %v", err)
						return
					}
					logged <- d
				}
			})

			start := time.Now()
			n := s.flood(e, addrs4[17], addrs4[16], 80, 100)

			n6 := s.flood(e, addrs6[17], addrs6[16], 80, 100)
			if most := maxWithinLimit(10, start); n < 10 || n+n6 > most {
				t.Errorf("%d and %d connections passed, at most %d should", n, n6, most)
			}
			if n := s.flood(e, addrs4[17], addrs4[16], 81, 100); n != 100 {
				t.Errorf("%d of 100 passed without a limit", n)
			}

			c, err := e.Counters(ctx)
			s.must(err)
			if c.Ingress.Limited.Packets != uint64(200-n-n6) || c.Ingress.Denied.Packets != 0 {
				t.Errorf("%d and %d passed: %+v", n, n6, c)
			}

			for end := time.Now().Add(patience); len(logged) == 0 && time.Now().Before(end); {
				s.flood(e, addrs4[17], addrs4[16], 80, 50)
			}

			if len(logged) == 0 {
				t.Fatal("nothing was logged")
			}

			d := <-logged
			if !d.Limited || d.Direction != Ingress || !strings.HasSuffix(d.String(),
				"too many a second: rule (NetworkPolicy n1/web-from-ok ingress[0]), at most 10 a second") {
				t.Errorf("%+v: %v", d, d)
			}

			// With a ClusterPolicy, excess connections do not fall through to later rules.
			all := []ClusterPeer{{Namespaces: mustSelector(t, "")}}
			admin := ClusterPolicy{
				Name:    "few",
				Tier:    Admin,
				Subject: all[0],
				Ingress: []ClusterRule{
					{Action: Accept, Peers: all, Ports: udp(53), Limit: 5},
					{Action: Accept, Peers: all},
				},
			}

			s.must(e.Apply(ctx, newPolicies(t, w, Objects{ClusterPolicies: []ClusterPolicy{admin}})))
			start = time.Now()
			if n := s.flood(e, addrs4[18], addrs4[16], 53, 100); n < 5 || n > maxWithinLimit(5, start) {
				t.Errorf("%d passed in %v", n, time.Since(start))
			}
			if n := s.flood(e, addrs4[18], addrs4[16], 80, 100); n != 100 {
				t.Errorf("%d of 100 passed by the next rule", n)
			}

			if ds, err := e.Verify(ctx); err != nil || len(ds) > 0 {
				t.Errorf("%v %v", ds, err)
			}
		})
	}
}
