package proxy

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"math/rand/v2"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/testing/leak"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

// One Set is one change: an address may move between services, a rejected service keeps its last version, and all do if
// the data plane fails.
func TestSetSeveral(t *testing.T) {
	leak.Check(t)
	p, f := openFake(t, Config{})

	ctx := t.Context()
	if err := p.Set(ctx, namedService("a", "10.96.0.1"), namedService("b", "10.96.0.2"),
		namedService("c", "10.96.0.3")); err != nil {
		t.Fatal(err)
	}
	if n := p.Stats().Changes; n != 1 {
		t.Errorf("%d changes, want 1", n)
	}

	has := func(want string) {
		t.Helper()
		got := ""
		for _, k := range slices.SortedFunc(maps.Keys(f.have), compareFrontendKeys) {
			got += fmt.Sprint(k.addr.Addr(), f.have[k].service, " ")
		}
		got = strings.ReplaceAll(got, "default/", " ")
		if got != want {
			t.Errorf("the plane has %q, want %q", got, want)
		}
	}

	no := errors.New("no")
	f.fail = no
	if err := p.Set(ctx, namedService("a", "10.96.0.9"), namedService("a", "10.96.0.8"),
		namedService("d", "10.96.0.1")); !errors.Is(err, no) {
		t.Error("the plane's error is lost")
	}

	has("10.96.0.1 a 10.96.0.2 b 10.96.0.3 c ")
	err := p.Set(ctx, namedService("a", "10.96.0.4"), namedService("b", "0.0.0.0"), namedService("c", "10.96.0.1"),
		namedService("e", "10.96.0.2"))
	if !isRejection(err) || strings.Count(err.Error(), "\n") != 1 {
		t.Errorf("b and e are to be refused: %v", err)
	}

	has("10.96.0.1 c 10.96.0.2 b 10.96.0.4 a ")
	if err := p.Delete(ctx, "default/b"); err != nil { // e waits for it
		t.Fatal(err)
	}

	has("10.96.0.1 c 10.96.0.2 e 10.96.0.4 a ")
}

func TestSetDeleteApply(t *testing.T) {
	leak.Check(t)
	p, f := openFake(t, Config{})
	ctx := t.Context()

	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}

	must(p.Set(ctx, namedService("a", "10.96.0.1")))
	must(p.Set(ctx, namedService("a", "10.96.0.1"))) // unchanged: fakePlane would reject a redundant update
	must(p.Set(ctx, namedService("b", "10.96.0.2")))
	wantNames(t, f, "a", "b")
	must(p.Set(ctx, namedService("a", "10.96.0.3"))) // another address
	headless := namedService("c", "10.96.0.4")
	headless.Headless = true
	must(p.Set(ctx, headless))
	alias := namedService("d", "10.96.0.5")
	alias.ExternalName = "example.org"
	must(p.Set(ctx, alias))
	wantNames(t, f, "a", "b")
	must(p.Delete(ctx, "default/b"))
	must(p.Delete(ctx, "default/b"))
	must(p.Delete(ctx, "default/never"))
	wantNames(t, f, "a")

	s := p.Stats()
	if s.Services != 3 || s.Fronts != 1 || s.Slots != 7 || s.Synced || s.Mode != NFTables || s.Changes != 4 {
		t.Errorf("stats %+v", s)
	}

	must(p.Apply(ctx, []clusterparts.Service{namedService("x", "10.96.0.1"), namedService("a", "10.96.0.3")}))
	wantNames(t, f, "a", "x")
	must(p.WaitRevision(ctx, 0))
	if s := p.Stats(); !s.Synced || f.syncs != 1 {
		t.Errorf("after Apply: %+v, %d syncs", s, f.syncs)
	}

	cs, err := p.Counters(ctx)
	if err != nil || len(cs) != 2 || cs[0].Service != "default/x" || cs[0].Connections != 80 ||
		cs[1].Addr.String() != "10.96.0.3:80" {
		t.Errorf("counters %+v, %v", cs, err)
	}

	if d, err := p.Verify(ctx); err != nil || len(d) != 1 {
		t.Errorf("drift %v, %v", d, err)
	}
}

// A change that the data plane rejects has no effect and can be retried.
func TestPlaneFails(t *testing.T) {
	leak.Check(t)
	p, f := openFake(t, Config{})
	ctx := t.Context()
	fault := errors.New("no")
	f.fail = fault
	if err := p.Set(ctx, namedService("a", "10.96.0.1")); !errors.Is(err, fault) {
		t.Fatal(err)
	}

	wantNames(t, f)
	if err := p.Set(ctx, namedService("a", "10.96.0.1")); err != nil {
		t.Fatal(err)
	}

	f.fail = fault
	if err := p.Delete(ctx, "default/a"); !errors.Is(err, fault) {
		t.Fatal(err)
	}

	wantNames(t, f, "a")
	f.fail = fault
	if err := p.Apply(ctx, []clusterparts.Service{namedService("b", "10.96.0.1")}); !errors.Is(err, fault) {
		t.Fatal(err)
	}

	wantNames(t, f, "a")
	if err := p.Apply(ctx, []clusterparts.Service{namedService("b", "10.96.0.1")}); err != nil {
		t.Fatal(err)
	}

	wantNames(t, f, "b")
}

// An invalid service is rejected, counted and logged once per version. Its last valid version stays.
func TestRefused(t *testing.T) {
	leak.Check(t)
	var log bytes.Buffer
	p, f := openFake(t, Config{Logger: slog.New(slog.NewTextHandler(&log, nil))})

	ctx := t.Context()
	if err := p.Set(ctx, namedService("a", "10.96.0.1")); err != nil {
		t.Fatal(err)
	}

	for i, spoil := range []func(*clusterparts.Service){
		func(s *clusterparts.Service) { s.VIPs = append(s.VIPs, netip.Addr{}) },
		func(s *clusterparts.Service) { s.VIPs[0] = netip.MustParseAddr("0.0.0.0") },
		func(s *clusterparts.Service) { s.VIPs[0] = netip.MustParseAddr("ff02::1") },
		func(s *clusterparts.Service) { s.Ports[0].Port = 0 },
		func(s *clusterparts.Service) { s.Ports[0].Protocol = "ICMP" },
		func(s *clusterparts.Service) {
			s.Ports = append(s.Ports, clusterparts.ServicePort{Name: "x", Port: 80})
		},
		func(s *clusterparts.Service) { s.VIPs = append(s.VIPs, netip.MustParseAddr("::ffff:10.96.0.2")) },
	} {
		s := namedService("a", "10.96.0.2")
		spoil(&s)
		for range 2 {
			var fe *clusterparts.FieldError
			err := p.Set(ctx, s)
			if !errors.As(err, &fe) || fe.Object != "Service default/a" || !strings.HasPrefix(fe.Path, "spec.") {
				t.Errorf("%d: %v, want a FieldError", i, err)
			}
		}

		if _, ok := f.have[frontendKey{proto: clusterparts.TCP, addr: netip.MustParseAddrPort("10.96.0.1:80")}]; !ok {
			t.Errorf("%d: the last good value is gone", i)
		}

		other := namedService("b", "10.96.0.9")
		if err := p.Apply(ctx, []clusterparts.Service{s, other}); err == nil {
			t.Errorf("%d: Apply takes it", i)
		}

		wantNames(t, f, "a", "b")
	}

	if n := p.Stats().Refused; n != 21 {
		t.Errorf("%d refused, want 21", n)
	}
	if n := strings.Count(log.String(), "\n"); n != 6 {
		t.Errorf("%d lines logged, want one a new reason:\n%s", n, &log)
	}
}

// Random calls, some of which fail in the data plane, are compared with a map.
func TestRandomCalls(t *testing.T) {
	leak.Check(t)
	for seed := range scale.Seeds(t, 200) {
		r := rand.New(rand.NewPCG(5, seed))
		p, f := openFake(t, Config{})
		want := map[string]string{} // service to VIP
		for range 60 {
			name, vip := fmt.Sprint("s", r.IntN(6)), fmt.Sprintf("10.96.0.%d", r.IntN(8))
			if r.IntN(8) == 0 {
				f.fail = errors.New("no")
			}

			taken := false
			for n, v := range want {
				taken = taken || v == vip && n != name
			}

			var err error
			switch r.IntN(4) {
			case 0:
				if err = p.Delete(t.Context(), "default/"+name); err == nil {
					delete(want, name)
				}
			case 1:
				all := []clusterparts.Service{}
				next := map[string]string{}
				for i := range 6 {
					if r.IntN(2) == 0 {
						n, v := fmt.Sprint("s", i), fmt.Sprintf("10.96.0.%d", i)
						all, next[n] = append(all, namedService(n, v)), v
					}
				}

				if err = p.Apply(t.Context(), all); err == nil {
					want = next
				}
			default:
				if taken {
					continue // covered by TestAddressConflict
				}
				if err = p.Set(t.Context(), namedService(name, vip)); err == nil {
					want[name] = vip
				}
			}

			f.fail = nil
			got := map[string]string{}
			for k, x := range f.have {
				got[strings.TrimPrefix(x.service, "default/")] = k.addr.Addr().String()
			}

			if !maps.Equal(got, want) {
				t.Fatalf("seed %d: the plane has %v, want %v (%v)", seed, got, want, err)
			}
		}

		p.Close()
	}
}

func TestClose(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for _, keep := range []OnClose{Remove, Keep} {
			p, f := openFake(t, Config{OnClose: keep})
			if err := p.Err(); err != nil {
				t.Errorf("Err before Close: %v", err)
			}

			f.block = make(chan struct{})
			var wg sync.WaitGroup
			for range 3 { // one in the data plane, two queued
				wg.Go(func() {
					err := p.Set(t.Context(), namedService("a", "10.96.0.1"))
					if !errors.Is(err, clusterparts.ErrClosed) {
						t.Errorf("Set: %v", err)
					}
				})
			}

			ctx, cancel := context.WithCancel(t.Context())
			synctest.Wait()
			wg.Go(func() {
				if err := p.Set(ctx, namedService("a", "10.96.0.1")); !errors.Is(err, context.Canceled) {
					t.Errorf("Set whose ctx ended: %v", err)
				}
			})

			synctest.Wait()
			cancel()
			synctest.Wait()

			for range 3 {
				wg.Go(func() {
					if err := p.Close(); err != nil {
						t.Error(err)
					}
				})
			}

			wg.Wait()
			<-p.Done()
			if err := p.Err(); !errors.Is(err, clusterparts.ErrClosed) {
				t.Errorf("Err: %v", err)
			}

			if f.kept == nil || *f.kept != (keep == Keep) {
				t.Errorf("the plane was told to keep: %v", f.kept)
			}

			for name, err := range map[string]error{
				"Set":    p.Set(t.Context(), namedService("a", "10.96.0.1")),
				"Delete": p.Delete(t.Context(), "x"),
				"Apply":  p.Apply(t.Context(), nil),
				"Follow": p.Follow(t.Context(), newServiceSource().Watch),
			} {
				if !errors.Is(err, clusterparts.ErrClosed) {
					t.Errorf("%s after Close: %v", name, err)
				}
			}

			_ = p.Stats()
		}
	})
}

func TestConfig(t *testing.T) {
	for _, c := range []struct {
		cfg   Config
		paths []string
	}{
		{Config{Mode: 9, OnClose: 9, Table: "a b", NetNS: "\x00", VerifyEvery: 1}, []string{"Mode", "OnClose", "NetNS", "VerifyEvery", "Table"}},
		{Config{NetNS: "/nowhere/at/all"}, []string{"NetNS"}},
		{Config{Mode: NFTables, NetNS: "/nowhere/at/all"}, []string{"NetNS"}},
		{
			Config{
				Mode:        Userspace,
				NetNS:       "/run/netns/x",
				VIPs:        []netip.Prefix{netip.MustParsePrefix("10.96.0.0/16")},
				Table:       "x",
				VerifyEvery: time.Minute,
				OnClose:     Keep,
			},
			[]string{"NetNS", "VIPs", "Table", "VerifyEvery", "OnClose"},
		},
		{Config{Table: strings.Repeat("x", 101)}, []string{"Table"}},
	} {
		_, err := Open(c.cfg)
		var got []string
		if j, ok := err.(interface{ Unwrap() []error }); ok { //nolint:errorlint // what is joined is what is tested
			for _, e := range j.Unwrap() {
				var fe *clusterparts.FieldError
				if errors.As(e, &fe) && fe.Object == "proxy.Config" {
					got = append(got, fe.Path)
				}
			}
		}

		if !slices.Equal(got, c.paths) {
			t.Errorf("%+v: faults at %v, want %v (%v)", c.cfg, got, c.paths, err)
		}
	}

	fault := errors.New("no")
	_, err := openWithPlane(Config{}, NFTables, func(Config, lockFunc) (dataPlane, error) { return nil, fault })
	if !errors.Is(err, fault) {
		t.Errorf("a plane that does not open: %v", err)
	}
}

// With nftables a virtual IP captures all traffic to its address, so the address must have no other use. A service with
// a rejected VIP keeps its entire last valid version. Userspace listens only on single ports of local addresses.
func TestVIPsOfOthers(t *testing.T) {
	leak.Check(t)
	vips := []netip.Prefix{netip.MustParsePrefix("10.96.0.0/16"), netip.MustParsePrefix("fd96::/112")}
	for _, c := range []struct {
		vip    string
		ranges []netip.Prefix
		fits   bool
	}{
		{"127.0.0.1", nil, false},
		{"::1", nil, false},
		{"::ffff:127.0.0.1", nil, false},
		{"127.96.0.1", vips, false},
		{"169.254.169.254", nil, false},
		{"fe80::1", nil, false},
		{"255.255.255.255", nil, false},
		{"192.0.2.1", nil, false},
		{"192.0.2.2", nil, true},
		{"192.0.2.2", vips, false},
		{"203.0.113.7", vips, false},
		{"fd97::1", vips, false},
		{"10.96.0.9", vips, true},
		{"fd96::9", vips, true},
		{"192.0.2.1", append(vips[:2:2], netip.MustParsePrefix("192.0.2.1/32")), true}, // explicitly allowed
	} {
		p, f := openFake(t, Config{VIPs: c.ranges})
		f.ours = netip.MustParseAddr("192.0.2.1")
		s := namedService("a", c.vip)

		s.VIPs = append([]netip.Addr{netip.MustParseAddr("10.96.0.1")}, s.VIPs...)
		s.Ports = append(s.Ports, clusterparts.ServicePort{Name: "b", Port: 81})
		for _, err := range []error{p.Set(t.Context(), s), p.Apply(t.Context(), []clusterparts.Service{s})} {
			var fe *clusterparts.FieldError
			if c.fits && err != nil {
				t.Errorf("%s with the ranges %v: %v", c.vip, c.ranges, err)
			} else if !c.fits && (!errors.As(err, &fe) || fe.Path != "spec.clusterIPs[1]" ||
				strings.Contains(err.Error(), "\n")) {
				t.Errorf("%s with the ranges %v: %v, want one FieldError for spec.clusterIPs[1]", c.vip, c.ranges, err)
			}
		}

		if n := len(f.have); c.fits != (n == 4) || !c.fits && (n > 0) != (c.vip == f.ours.String()) {
			// A local VIP is withheld alone.
			t.Errorf("%s with the ranges %v: %d frontends", c.vip, c.ranges, n)
		}
	}
}

// A service cannot hijack another's load-balancer address by declaring it as its virtual IP.
func TestVIPTakesNoLoadBalancerAddress(t *testing.T) {
	leak.Check(t)
	p, f := openFake(t, Config{VIPs: []netip.Prefix{netip.MustParsePrefix("10.96.0.0/16")}})
	a := namedService("a", "10.96.0.1")

	a.LoadBalancerIPs = []netip.Addr{netip.MustParseAddr("203.0.113.7")}
	if err := p.Set(t.Context(), a); err != nil {
		t.Fatal(err)
	}
	if err := p.Set(t.Context(), namedService("thief", "203.0.113.7")); !isRejection(err) {
		t.Errorf("taken: %v", err)
	}

	wantNames(t, f, "a")
}

// A partly served service is logged once, and counted for as long as that lasts.
func TestUnserved(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log strings.Builder
		p, _ := openFake(t, Config{Logger: slog.New(slog.NewTextHandler(&log, nil))})
		defer p.Close()

		expect := func(services int, lines ...string) {
			t.Helper()
			if n := p.Stats().Unserved; n != services {
				t.Errorf("%d services, want %d", n, services)
			}
			if k := strings.Count(log.String(), "is not served"); k != len(lines) {
				t.Errorf("%d lines, want %d:\n%s", k, len(lines), log.String())
			}

			for _, want := range lines {
				if !strings.Contains(log.String(), want) {
					t.Errorf("not logged: %s\n%s", want, log.String())
				}
			}

			log.Reset()
		}

		set := func(s clusterparts.Service) {
			t.Helper()
			if err := p.Set(t.Context(), s); err != nil {
				t.Fatal(err)
			}
		}

		plain, a := namedService("plain", "10.96.0.1"), namedService("a", "10.96.0.2")
		a.Affinity = time.Minute
		set(plain)
		set(a)
		expect(0)
		a.Ports[0].NodePort = 30000
		a.ExternalIPs = []netip.Addr{netip.MustParseAddr("192.0.2.1")}
		set(a)
		expect(1, `service=default/a fields="spec.externalIPs, spec.ports[].nodePort"`)
		set(a)
		expect(1)
		a.LoadBalancerIPs = a.ExternalIPs
		a.SourceRanges = []netip.Prefix{netip.MustParsePrefix("192.0.2.0/24")}
		a.HealthCheckNodePort = 30001
		set(a)
		expect(1, `fields="spec.externalIPs, spec.healthCheckNodePort, spec.ports[].nodePort"`)
		b := a
		b.Name, b.VIPs = "b", []netip.Addr{netip.MustParseAddr("10.96.0.3")}

		b.LoadBalancerIPs = []netip.Addr{netip.MustParseAddr("192.0.2.2")}
		if err := p.Apply(t.Context(), []clusterparts.Service{a, b, plain}); err != nil {
			t.Fatal(err)
		}

		expect(2, "service=default/b")
		bad := b
		bad.VIPs = []netip.Addr{{}}

		bad.ExternalIPs = nil
		if err := p.Set(t.Context(), bad); err == nil {
			t.Fatal("taken")
		}

		expect(2) // the last good value stays
		if err := p.Delete(t.Context(), a.Key()); err != nil {
			t.Fatal(err)
		}

		expect(1)
		set(a)
		expect(2, "service=default/a")
		if err := p.Apply(t.Context(), []clusterparts.Service{a, plain}); err != nil {
			t.Fatal(err)
		}

		expect(1)
		src := newServiceSource()
		src.Put("default/b", b, 1)
		src.Sync(1)
		ctx, cancel := context.WithCancel(t.Context())
		var wg sync.WaitGroup
		wg.Go(func() { p.Follow(ctx, src.Watch) })
		synctest.Wait()
		expect(1, "service=default/b")
		src.Put("default/b", plainOf(b), 2)
		synctest.Wait()
		expect(0)
		cancel()
		wg.Wait()
	})
}

func plainOf(s clusterparts.Service) clusterparts.Service {
	return namedService(s.Name, fmt.Sprint(s.VIPs[0]))
}

func TestCountersDoNotBlockChanges(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, plane := openFake(t, Config{})
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		setErr := errors.New("not called")
		plane.onReadCounters = func() { setErr = p.Set(ctx, namedService("web", "10.96.0.1")) }
		if _, err := p.Counters(ctx); err != nil || setErr != nil {
			t.Errorf("Counters: %v; Set while it reads: %v", err, setErr)
		}
	})
}
