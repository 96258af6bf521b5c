package membership_test

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/internal/loopback/loopbacktest"
	"github.com/clusterparts/clusterparts/internal/testing/leak"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/membership"
)

// TestLoopback runs three members on real sockets.
func TestLoopback(t *testing.T) {
	leak.Check(t)
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()

	key := []byte("0123456789abcdef")
	var ms []*membership.Members
	var seeds []string
	for i := range 3 {
		m, err := membership.Open(membership.Config{
			Name: fmt.Sprintf("n%d", i), Cluster: "test", Seeds: seeds, Preset: membership.Local, Keys: [][]byte{key},
			Attributes: membership.Attributes{
				Annotations: map[string]string{"big": strings.Repeat("x", 40_000*(i%2))},
				Offers:      map[string]netip.AddrPort{"store": netip.MustParseAddrPort("127.0.0.1:7000")},
			},
		})
		if err != nil {
			t.Fatal(err)
		}
		defer m.Close()

		ms = append(ms, m)
		seeds = []string{ms[0].Addr().String()}
	}

	for _, m := range ms {
		if err := m.WaitReady(ctx, 3); err != nil {
			t.Fatal(err)
		}
		for _, x := range m.All() {
			awaitMember(ctx, t, m, x.Name, func(x membership.Member) bool {
				return x.State == membership.Alive && len(x.Attributes.Offers) == 1
			})
		}
	}

	if err := ms[1].Leave(ctx); err != nil {
		t.Fatal(err)
	}

	for _, m := range []*membership.Members{ms[0], ms[2]} {
		awaitMember(ctx, t, m, "n1", func(x membership.Member) bool { return x.State == membership.Left })
		t.Logf("%+v", m.Stats())
		t0 := time.Now()
		m.Close()
		t.Logf("closed in %v", time.Since(t0))
	}
}

// TestLoopbackMany runs 20 members (100 nightly) on real sockets in real time. All must join and detect departures.
func TestLoopbackMany(t *testing.T) {
	if testing.Short() || scale.Factor() < 1 {
		t.Skip("long")
	}

	leak.Check(t)
	n := 20
	if scale.Factor() >= nightlyScale {
		n = 100
	}

	var ms []*membership.Members
	all := func(what string, seen func(membership.Stats) int, want int) {
		t.Helper()
		began := time.Now()
		for _, m := range ms {
			for ; seen(m.Stats()) != want; time.Sleep(10 * time.Millisecond) {
				if time.Since(began) > time.Minute {
					t.Fatalf("%s: %s has %+v", what, m.Self().Name, m.Stats())
				}
			}
		}

		t.Logf("%s: %v", what, time.Since(began))
	}

	for i := range n {
		cfg := membership.Config{Name: nodeName(i), Cluster: "test"}
		if i > 0 {
			cfg.Seeds = []string{ms[0].Addr().String(), ms[i/2].Addr().String()}
		}

		m, err := membership.Open(cfg)
		if err != nil {
			t.Fatal(err)
		}
		defer m.Close()

		ms = append(ms, m)
		time.Sleep(100 * time.Millisecond) // starting 100 members at once would overload two cores
	}

	alive := func(s membership.Stats) int { return s.Alive }
	all("all meet", alive, n)
	ms[n-1].Close()
	if err := ms[n-2].Leave(t.Context()); err != nil {
		t.Error(err)
	}

	ms = ms[:n-2]
	all("one has left", func(s membership.Stats) int { return s.Left }, 1)
	all("one has failed", func(s membership.Stats) int { return s.Failed }, 1)
	all("the others live", alive, n-2)
}

// A member listens on the configured address and advertises a reachable one.
func TestListenForms(t *testing.T) {
	leak.Check(t)
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()

	for _, listen := range []string{"127.0.0.1:0", "[::1]:0", ":0", "0.0.0.0:0"} {
		t.Run(listen, func(t *testing.T) {
			if l, err := net.Listen("tcp", listen); err != nil {
				if listen != "[::1]:0" { // only IPv6 may be unavailable
					t.Fatal(err)
				}
				t.Skip(err)
			} else {
				l.Close()
			}

			key := []byte(rand.Text()[:16])
			open := func(name string, seeds ...string) *membership.Members {
				m, err := membership.Open(membership.Config{
					Name:    name,
					Cluster: "test",
					Listen:  listen,
					Keys:    [][]byte{key},
					Seeds:   seeds,
					Preset:  membership.Local,
				})
				if err != nil {
					t.Fatal(err)
				}
				t.Cleanup(func() { m.Close() })

				return m
			}

			a := open("a")
			if x := a.Self().Addr; !x.IsValid() || x.Addr().IsUnspecified() || x.Port() != a.Addr().Port() {
				t.Errorf("advertised %v, listens on %v", x, a.Addr())
			}

			b := open("b", a.Self().Addr.String())
			if err := b.WaitReady(ctx, 2); err != nil {
				t.Error(err)
			}
			if err := a.WaitReady(ctx, 2); err != nil {
				t.Error(err)
			}
		})
	}
}

// A member whose only seed is itself, under any address, is synced.
func TestOwnSeed(t *testing.T) {
	loopbacktest.NeedAll(t)
	leak.Check(t)
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()

	for range 10 { // another process may take the port first
		l, err := net.Listen("tcp", "0.0.0.0:0")
		if err != nil {
			t.Fatal(err)
		}

		_, port, _ := net.SplitHostPort(l.Addr().String())
		l.Close()

		m, err := membership.Open(membership.Config{
			Name:    "a",
			Cluster: "test",
			Listen:  "0.0.0.0:" + port,
			Keys:    [][]byte{[]byte(rand.Text()[:16])},
			Seeds:   []string{"127.0.0.1:" + port, "127.0.0.2:" + port},
		})
		if errors.Is(err, membership.ErrAddrInUse) {
			continue
		}

		if err != nil {
			t.Fatal(err)
		}
		defer m.Close()

		if err := m.WaitReady(ctx, 1); err != nil {
			t.Error(err)
		}

		return
	}

	t.Skip("no port")
}

// awaitMember waits until m's view of the named member satisfies ok.
func awaitMember(
	ctx context.Context, t *testing.T, m *membership.Members, name string, ok func(membership.Member) bool,
) {
	t.Helper()
	for ev, err := range m.Watch(ctx) {
		if err != nil {
			t.Fatalf("%s waits for %s: %v; it sees %+v", m.Self().Name, name, err, m.All())
		}
		if ev.Key == name && ok(ev.Value) {
			return
		}
	}
}
