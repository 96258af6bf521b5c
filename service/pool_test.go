package service

import (
	"errors"
	"fmt"
	"net/netip"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

func newTestPool(t testing.TB, prefixes ...string) *Pool {
	t.Helper()
	cfg := PoolConfig{Seed: 1}
	for _, s := range prefixes {
		cfg.Prefixes = append(cfg.Prefixes, netip.MustParsePrefix(s))
	}

	p, err := NewPool(cfg)
	if err != nil {
		t.Fatal(err)
	}

	return p
}

// TestBands checks the examples of KEP-3070, and the allocation order of a whole range.
func TestBands(t *testing.T) {
	for _, c := range []struct {
		prefix  string
		static  int
		usable  int
		lastOne string
	}{
		{"10.0.0.0/28", 0, 14, ""},
		{"10.0.0.0/27", 16, 30, "10.0.0.16"},
		{"10.0.0.0/24", 16, 254, "10.0.0.16"},
		{"10.0.0.0/23", 32, 510, "10.0.0.32"},
		{"10.0.0.0/20", 256, 4094, "10.0.1.0"},
		{"10.0.0.0/16", 256, 65534, "10.0.1.0"},
		{"10.0.0.0/31", 0, 2, ""}, // no reserved addresses: RFC 3021, RFC 6164
		{"10.0.0.0/32", 0, 1, ""},
		{"fd00::/127", 0, 2, ""},
		{"fd00::1/128", 0, 1, ""},
		{"fd00::/120", 16, 255, "fd00::10"},
		{"fd00::/124", 0, 15, ""},
	} {
		p := newTestPool(t, c.prefix)
		pre := netip.MustParsePrefix(c.prefix)

		seen := map[netip.Addr]bool{}
		lowest := 0
		for i := range c.usable {
			a, err := p.Take(fmt.Sprint(i))
			if err != nil {
				t.Fatalf("%s: address %d of %d: %v", c.prefix, i, c.usable, err)
			}

			edge := a == pre.Addr() || pre.Addr().Is4() && !pre.Contains(a.Next())
			if seen[a] || !pre.Contains(a) || edge && c.usable > 2 {
				t.Fatalf("%s: address %d is %s", c.prefix, i, a)
			}

			seen[a] = true
			if c.static > 0 && a.Compare(netip.MustParseAddr(c.lastOne)) <= 0 {
				lowest++
				if i < c.usable-c.static {
					t.Fatalf("%s: address %d is %s, of the static band", c.prefix, i, a)
				}
			}
		}

		if lowest != c.static {
			t.Errorf("%s: static band of %d, want %d", c.prefix, lowest, c.static)
		}

		if _, err := p.Take("one more"); !errors.Is(err, ErrExhausted) {
			t.Errorf("%s: one more: %v", c.prefix, err)
		}
	}
}

func TestPortBands(t *testing.T) {
	for _, c := range []struct {
		first, last uint16
		static      int
	}{{30000, 32767, 86}, {30000, 30015, 0}, {30000, 30016, 16}, {1, 65535, 128}} {
		p, err := NewPool(PoolConfig{Ports: [2]uint16{c.first, c.last}})
		if err != nil {
			t.Fatal(err)
		}

		size := int(c.last-c.first) + 1
		for i := range size {
			n, err := p.TakePort(fmt.Sprint(i))
			if err != nil || n < c.first || n > c.last {
				t.Fatalf("%d: %d, %v", i, n, err)
			}
			if low := int(n-c.first) < c.static; low != (i >= size-c.static) {
				t.Fatalf("%d to %d: port %d came as number %d", c.first, c.last, n, i)
			}
		}

		if _, err := p.TakePort("more"); !errors.Is(err, ErrExhausted) {
			t.Errorf("one more: %v", err)
		}
	}
}

func TestPoolConfig(t *testing.T) {
	_, err := NewPool(PoolConfig{
		Prefixes: []netip.Prefix{
			netip.MustParsePrefix("10.0.0.1/24"),
			netip.MustParsePrefix("10.1.0.0/16"),
			netip.MustParsePrefix("10.1.2.0/24"),
		},
		Ports:  [2]uint16{5, 4},
		Others: []Range{{"route on eth0", netip.MustParsePrefix("10.1.0.0/20")}},
	})
	if err == nil {
		t.Fatal("taken")
	}

	var oe *OverlapError
	if !errors.As(err, &oe) {
		t.Errorf("no OverlapError in %v", err)
	}

	for _, want := range []string{"Prefixes[0]: 10.0.0.1/24 has host bits; 10.0.0.0/24 has none", "Ports:",
		"10.1.2.0/24 overlaps 10.1.0.0/16 of the pool itself", "10.1.0.0/16 overlaps 10.1.0.0/20 of route on eth0"} {
		if !strings.Contains(err.Error(), want) {
			t.Errorf("%q is not in %v", want, err)
		}
	}

	if _, err := NewPool(PoolConfig{}); err == nil {
		t.Error("an empty pool was made")
	}
}

func TestTakeAndFree(t *testing.T) {
	p := newTestPool(t, "10.0.0.0/24", "fd00::/64")
	a, err := p.Take("x")
	must(t, err)
	if b, _ := p.Take("x"); b != a {
		t.Errorf("the same owner got %s and %s", a, b)
	}

	six, err := p.TakeFamily("x", true)
	must(t, err)
	if !six.Is6() {
		t.Errorf("asked for IPv6, got %s", six)
	}

	must(t, p.TakeAddr("x", a))
	err = p.TakeAddr("y", a)

	var te *TakenError
	if !errors.As(err, &te) || te.Held.Owner != "x" || !errors.Is(err, ErrTaken) {
		t.Errorf("got %v", err)
	}

	for _, s := range []string{"10.0.0.0", "10.0.0.255", "10.0.1.1", "fd00::", "::1"} {
		if err := p.TakeAddr("y", netip.MustParseAddr(s)); !errors.Is(err, ErrOutside) {
			t.Errorf("%s: %v", s, err)
		}
	}

	must(t, p.TakeAddr("y", netip.MustParseAddr("fd00::ffff:ffff:ffff:ffff"))) // IPv6 has no broadcast address
	p.Free("x")
	must(t, p.TakeAddr("y", a))
	if got := len(p.Held("y")); got != 2 {
		t.Errorf("y holds %d", got)
	}

	p.Free("x")
	if _, err := p.Take(""); err == nil {
		t.Error("an empty owner was taken")
	}

	for _, c := range []Claim{
		{Owner: "z"},
		{Owner: "z", Addr: a, Port: 1},
		{Owner: "z", Prefix: netip.MustParsePrefix("10.0.0.1/24")},
	} {
		var fe *clusterparts.FieldError
		if err := p.TakeClaim(c); !errors.As(err, &fe) {
			t.Errorf("%+v: %v", c, err)
		}
	}
}

// A caller that retries on ErrExhausted must not get it for a request that can never succeed.
func TestImpossibleRequestsAreErrOutside(t *testing.T) {
	ports, err := NewPool(PoolConfig{Ports: [2]uint16{30000, 30001}})
	must(t, err)
	retired, err := NewPool(PoolConfig{
		Prefixes: []netip.Prefix{netip.MustParsePrefix("10.0.0.0/28")},
		Retired:  []netip.Prefix{netip.MustParsePrefix("fd00::/64")},
	})
	must(t, err)

	addr := func(_ netip.Addr, err error) error { return err }
	port := func(_ uint16, err error) error { return err }
	for _, c := range []struct {
		err  error
		says string
	}{
		{addr(newTestPool(t, "10.0.0.0/28").TakeFamily("x", true)), "has no IPv6"},
		{addr(newTestPool(t, "fd00::/64").TakeFamily("x", false)), "has no IPv4"},
		{addr(retired.TakeFamily("x", true)), "has no IPv6"},
		{addr(ports.Take("x")), "has no IPv4"},
		{port(newTestPool(t, "10.0.0.0/28").TakePort("x")), "gives none"},
	} {
		if !errors.Is(c.err, ErrOutside) || errors.Is(c.err, ErrExhausted) || !strings.Contains(c.err.Error(), c.says) {
			t.Errorf("%v, want ErrOutside that says %q", c.err, c.says)
		}
	}
}

// TestRetire migrates a pool to another range: existing allocations stay, and the old range gets no new ones.
func TestRetire(t *testing.T) {
	old, next := netip.MustParsePrefix("10.0.0.0/28"), netip.MustParsePrefix("10.0.1.0/28")
	before := newTestPool(t, old.String())
	had, err := before.Take("old")
	must(t, err)
	p, err := NewPool(PoolConfig{Prefixes: []netip.Prefix{next}, Retired: []netip.Prefix{old}, Seed: 1})
	must(t, err)
	must(t, p.Restore(before.Snapshot()))
	if a, err := p.Take("old"); err != nil || a != had {
		t.Errorf("old has %v now, %v", a, err)
	}

	for i := range 14 {
		if a, err := p.Take(fmt.Sprint(i)); err != nil || !next.Contains(a) {
			t.Errorf("%v, %v", a, err)
		}
	}

	if a, err := p.Take("one more"); !errors.Is(err, ErrExhausted) {
		t.Errorf("%v, %v", a, err)
	}

	must(t, p.TakeAddr("by name", had.Next()))
	var fe *clusterparts.FieldError
	if _, err := NewPool(PoolConfig{
		Prefixes: []netip.Prefix{next},
		Retired:  []netip.Prefix{{}},
	}); !errors.As(err, &fe) || fe.Path != "Retired[0]" {
		t.Errorf("a bad range: %v", err)
	}
}

func TestRepair(t *testing.T) {
	p := newTestPool(t, "10.0.0.0/24")
	at := func(i int) netip.Addr { return netip.AddrFrom4([4]byte{10, 0, 0, byte(i)}) }
	must(t, p.TakeAddr("ok", at(1)))
	must(t, p.TakeAddr("gone", at(2)))
	must(t, p.TakeAddr("left", at(3)))
	must(t, p.TakeAddr("both", at(4)))
	live := []Claim{
		{Owner: "ok", Addr: at(1)},
		{Owner: "new", Addr: at(3)},
		{Owner: "twin", Addr: at(4)},
		{Owner: "both", Addr: at(4)},
		{Owner: "missing", Addr: at(5)},
		{Owner: "out", Addr: netip.MustParseAddr("192.0.2.1")},
	}

	var got []string
	for _, pr := range p.Repair(live) {
		got = append(got, pr.String())
	}

	want := []string{"missing: 10.0.0.5 of missing (repaired)", "wrong owner: 10.0.0.3 of new, also of left (repaired)",
		"outside the pool: 192.0.2.1 of out", "duplicate: 10.0.0.4 of both, also of twin", "leaked: 10.0.0.2 of gone"}
	slices.Sort(got)
	slices.Sort(want)
	if !slices.Equal(got, want) {
		t.Errorf("got\n%s", strings.Join(got, "\n"))
	}

	must(t, p.TakeAddr("fresh", at(9)))
	p.Repair(live)

	third := p.Repair(live)
	if _, held := p.Owner(Claim{Addr: at(2)}); held {
		t.Errorf("the leak is still there after three: %v", third)
	}
	if _, held := p.Owner(Claim{Addr: at(9)}); !held {
		t.Error("what was taken a moment ago was freed")
	}
}

// TestLargeRanges: an IPv6 /64 costs nothing, and a /12 that is 95 % full is quick.
func TestLargeRanges(t *testing.T) {
	before := liveHeapBytes()
	six := newTestPool(t, "fd00::/64", "fd01::/48")
	if grew := int64(liveHeapBytes()) - int64(before); grew > 1<<20 {
		t.Errorf("an empty /64 and /48 take %d bytes", grew)
	}

	for i := range 1000 {
		if _, err := six.Take(fmt.Sprint(i)); err != nil {
			t.Fatal(err)
		}
	}

	runtime.KeepAlive(six)
	nodes, err := NewPool(PoolConfig{
		Prefixes:   []netip.Prefix{netip.MustParsePrefix("fd00::/16")},
		PrefixBits: 64,
		Seed:       1,
	})

	must(t, err)
	a, errA := nodes.TakePrefix("a")

	b, errB := nodes.TakePrefix("b")
	if errA != nil || errB != nil || a.Overlaps(b) || a != a.Masked() ||
		!netip.MustParsePrefix("fd00::/16").Overlaps(a) {
		t.Errorf("%v, %v; %v, %v", a, errA, b, errB)
	}

	bits := 12
	if scale.Factor() < 1 {
		bits = 18
	}

	// Apart from cache effects, Free and Take cost the same at 95 % full as when nearly empty. A linear search would be
	// thousands of times slower.
	for range 3 {
		few, full := timeTake(t, bits, 1), timeTake(t, bits, 95)
		t.Logf("/%d: %v for Free and Take at 1 %%, %v at 95 %%", bits, few, full)
		if full < 100*few {
			return
		}
	}

	t.Error("it is slow where little is left")
}

// timeTake fills a range to the given percentage, then times Free and Take.
func timeTake(t *testing.T, bits, percent int) time.Duration {
	p := newTestPool(t, fmt.Sprintf("10.0.0.0/%d", bits))
	owner := make([]string, 1<<(32-bits)*percent/100-1)
	for i := range owner {
		owner[i] = fmt.Sprint(i)
		if _, err := p.Take(owner[i]); err != nil {
			t.Fatal(err)
		}
	}

	// The fastest of many short batches: a busy machine does not interrupt them all.
	const batches, ops = 200, 100
	best := time.Hour
	for batch := range batches {
		start := time.Now()
		for i := range ops {
			o := owner[(batch*ops+i)%len(owner)]
			p.Free(o)
			if _, err := p.Take(o); err != nil {
				t.Fatal(err)
			}
		}
		best = min(best, time.Since(start))
	}

	return max(1, best/ops)
}

func FuzzPoolRestore(f *testing.F) {
	f.Add("a", "10.0.0.1", "b", "10.0.0.0/25", uint16(1))
	f.Add("", "10.0.0.0", "b", "fd00::/128", uint16(0))
	f.Fuzz(func(t *testing.T, o1, k1, o2, k2 string, port uint16) {
		cfg := PoolConfig{
			Prefixes: []netip.Prefix{netip.MustParsePrefix("10.0.0.0/24"), netip.MustParsePrefix("fd00::/32")},
			Ports:    [2]uint16{1, 10},
			Seed:     1,
		}
		if port%2 == 0 {
			cfg.Prefixes, cfg.PrefixBits = cfg.Prefixes[:1], 25
		}

		p, err := NewPool(cfg)
		must(t, err)
		c1, _ := parseClaimKey(k1)

		c2, _ := parseClaimKey(k2)
		c1.Owner, c2.Owner = o1, o2
		if err := p.Restore([]Claim{c1, c2, {Owner: o1, Port: port}}); err == nil {
			s := p.Snapshot()
			must(t, p.Restore(s))
			if len(s) > 3 {
				t.Errorf("%v", s)
			}
		} else if len(p.Snapshot()) != 0 {
			t.Error("a refused snapshot left something")
		}

		_ = p.SetClaim(c1)
		_ = p.SetClaim(c2)
		_ = p.DeleteClaim(k1)
		_, _ = p.Take("x")
		_, _ = p.TakePrefix("y")
		p.Repair([]Claim{c1, c2})
	})
}
