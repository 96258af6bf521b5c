package nft

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"net/netip"
	"os"
	"syscall"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/internal/testing/leak"
	"github.com/clusterparts/clusterparts/internal/testing/nstest"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

func newHost(t *testing.T) *nstest.Host {
	leak.Check(t)
	return nstest.New(t).Host("a")
}

func openConn(t *testing.T, h *nstest.Host, cfg Config) *Conn {
	t.Helper()
	cfg.NetNS, cfg.Table = h.Path(), "test"
	c, err := Open(cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	return c
}

func mustSync(t *testing.T, c *Conn, p *Plan) *Delta {
	t.Helper()
	d, err := c.Sync(t.Context(), p)
	if err != nil {
		t.Fatal(err)
	}
	return d
}

// expectTable fails unless the kernel's table matches p, ignoring generation names.
func expectTable(t *testing.T, c *Conn, p *Plan) {
	t.Helper()
	got, err := c.Read(t.Context())
	if err != nil {
		t.Fatal(err)
	}

	if d := Diff(got, p); !d.Empty() {
		s := d.String()
		t.Fatalf("the kernel is not as planned; it would take\n%s", s[:min(len(s), 2000)])
	}

	for i := range p.Sets { // all that was read, not only what Diff looks at
		a, b := *got.Set(p.Sets[i].Name), p.Sets[i]
		a.Name, b.Name = "", ""
		if !a.sameDefinition(&b) {
			t.Errorf("set %s has another shape: %+v", p.Sets[i].Name, a)
		}
	}
}

// expectNoLeftovers fails where there are chains or sets that are not p's, of whatever generation.
func expectNoLeftovers(t *testing.T, c *Conn, p *Plan) {
	t.Helper()
	got := map[string]bool{}
	for _, typ := range []uint16{msgGetChain, msgGetSet} {
		if _, err := c.requestDump(typ, appendString(nil, 1, "test"), func(b []byte) error {
			if typ == msgGetChain {
				_, ch, err := decodeChain(b)
				got["chain "+ch.Name] = true
				return err
			}
			_, s, err := decodeSet(b)
			got["set "+s.Name] = true
			return err
		}); err != nil {
			t.Fatal(err)
		}
	}

	for i := range p.Chains {
		delete(got, "chain "+c.newBatch(c.gen).kernelName(p.Chains[i].Name))
	}

	for i := range p.Sets {
		delete(got, "set "+c.newBatch(c.gen).kernelName(p.Sets[i].Name))
	}

	if len(got) > 0 {
		t.Errorf("left over: %v", got)
	}
}

// Sync reaches the plan from any prior state, in one transaction or by switching generations.
func TestKernelSync(t *testing.T) {
	h := newHost(t)
	for _, most := range []int{0, 6000} {
		c := openConn(t, h, Config{MaxSend: most})
		mustSync(t, c, samplePlan(50))
		expectTable(t, c, samplePlan(50))

		for seed := range scale.Seeds(t, 60) {
			r := rand.New(rand.NewPCG(2, seed))
			p := randomPlan(r)
			if seed%5 == 0 {
				p = samplePlan(r.IntN(200))
			}
			if r.IntN(4) == 0 { // as another process would
				c = openConn(t, h, Config{MaxSend: most})
			}

			have, err := c.Read(t.Context())
			if err != nil {
				t.Fatal(err)
			}

			if d := Diff(have, p); r.IntN(2) == 0 {
				err = c.Apply(t.Context(), d, func() *Plan { return p })
			} else {
				_, err = c.Sync(t.Context(), p)
			}

			if err != nil {
				t.Fatalf("seed %d: %v", seed, err)
			}

			expectTable(t, c, p)
			expectNoLeftovers(t, c, p)
			if d := mustSync(t, c, p); !d.Empty() {
				t.Fatalf("seed %d: a second Sync changed\n%v", seed, d)
			}
		}

		if err := c.DeleteTable(t.Context()); err != nil {
			t.Fatal(err)
		}
		if p, err := c.Read(t.Context()); p != nil || err != nil {
			t.Errorf("after Delete: %v, %v", p, err)
		}
		if err := c.DeleteTable(t.Context()); err != nil {
			t.Errorf("Delete of what is not there: %v", err)
		}
	}
}

func addrFromInt(n int) netip.Addr {
	return netip.AddrFrom4([4]byte{byte(n >> 24), byte(n >> 16), byte(n >> 8), byte(n)})
}

// A failed transaction changes nothing, reports the failing operation, and leaves the socket usable.
func TestKernelErrors(t *testing.T) {
	h := newHost(t)
	c := openConn(t, h, Config{})
	p := samplePlan(5)
	mustSync(t, c, p)

	services := p.Set("services")
	for _, f := range []struct {
		name string
		d    Delta
		want error
	}{
		{"element twice", Delta{Elements: []ElementDelta{{Set: services, Add: services.Elements[:1]}}}, syscall.EEXIST},
		{"element gone", Delta{Elements: []ElementDelta{{Set: services, Del: []Element{{Key: serviceKey("1.1.1.1", 1), Data: U32(1)}}}}}, syscall.ENOENT},
		{"set gone", Delta{DelSets: []string{"none"}}, syscall.ENOENT},
		{"set in use", Delta{DelSets: []string{"services"}}, syscall.EBUSY},
		{"chain in use", Delta{DelChains: []string{"mod-3"}}, syscall.EBUSY},
		{"rule gone", Delta{DelRules: []RuleRef{{"in", "none"}}}, syscall.ENOENT},
		{"before a rule gone", Delta{AddRules: []RuleAdd{{"in", Rule{ID: "x"}, "none"}}}, syscall.ENOENT},
		{"many faults", Delta{Elements: []ElementDelta{{Set: services, Del: manyElements(5000)}}}, syscall.ENOENT},
	} {
		f.d.Table = "test"
		f.d.AddChains = append(f.d.AddChains, Chain{Name: "also"})
		err := c.Apply(t.Context(), &f.d, func() *Plan { t.Fatal("asked for the whole plan"); return nil })
		var e *Error
		if !errors.Is(err, f.want) || !errors.As(err, &e) || e.At == "" {
			t.Errorf("%s: %v, want %v and where", f.name, err, f.want)
		}
		expectTable(t, c, p)
	}

	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	for name, err := range map[string]error{
		"Apply":    c.Apply(ctx, &Delta{Table: "test", DelSets: []string{"hits"}}, nil),
		"Delete":   c.DeleteTable(ctx),
		"Sync":     errorOf(c.Sync(ctx, p)),
		"Read":     errorOf(c.Read(ctx)),
		"Elements": errorOf(c.ReadElements(ctx, services)),
	} {
		if !errors.Is(err, context.Canceled) {
			t.Errorf("%s with a ctx that ended: %v", name, err)
		}
	}

	c.Close()
	if _, err := c.Read(t.Context()); err == nil {
		t.Error("Read of a closed Conn gives no error")
	}
	if _, err := Open(Config{Table: "a b"}); err == nil {
		t.Error("a bad table name is taken")
	}
	if _, err := Open(Config{Table: "test", NetNS: "/nowhere"}); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("a namespace that is not there: %v", err)
	}
}

func errorOf[T any](_ T, err error) error { return err }

func manyElements(n int) (es []Element) {
	for i := range n {
		es = append(es, Element{Key: string(Bytes(nil).Addr(addrFromInt(i + 1)).Proto(1).Port(1)), Data: U32(1)})
	}
	return es
}

// Each element with a limit is rate-limited independently.
func TestKernelLimits(t *testing.T) {
	h := newHost(t)
	c := openConn(t, h, Config{})
	p := &Plan{Table: "test",
		Sets: []Set{{Name: "rates", Key: []Type{TypePort}, Limits: true, Elements: []Element{
			{Key: string(Bytes(nil).Port(7)), Data: U32(10)},
			{Key: string(Bytes(nil).Port(8)), Data: U32(20)},
			{Key: string(Bytes(nil).Port(9)), Data: U32(1<<32 - 1)},
		}}},
		Chains: []Chain{{Name: "out", Type: Filter, Hook: Output}},
	}

	for port := uint16(7); port < 10; port++ {
		p.Chains[0].Rules = append(p.Chains[0].Rules, Rule{
			ID: fmt.Sprint(port),
			Exprs: []Expr{
				LoadMeta(L4Proto, R0),
				Compare(Eq, R0, "\x11"),
				DstPort(R0),
				Compare(Eq, R0, string(Bytes(nil).Port(port)[:2])),
				InSet("rates", R0),
				Count,
				Drop,
			},
		})
	}

	mustSync(t, c, p)
	began := time.Now()
	h.Do(func() error {
		for port := 7; port < 10; port++ {
			u, err := net.Dial("udp", fmt.Sprint("127.0.0.1:", port))
			if err != nil {
				return err
			}
			defer u.Close()
			for range 200 {
				u.Write([]byte("x"))
			}
		}

		return nil
	})

	lasted := uint64(time.Since(began)/time.Second) + 1
	got, err := c.Read(t.Context())
	if err != nil {
		t.Fatal(err)
	}

	for i, most := range []uint64{10, 20, 200} {
		if n := got.Chains[0].Rules[i].Packets; n < most || n > most*(1+lasted) || n > 200 {
			t.Errorf("%d packets, limit %d, in %d s", n, most, lasted)
		}
	}
}

// Every change advances the epoch, and nothing else does. AddFirst sets can be changed even if old and new ranges
// overlap.
func TestKernelEpochs(t *testing.T) {
	h := newHost(t)
	plan := func(n int) *Plan {
		p := &Plan{
			Table: "test",
			Sets: []Set{
				EpochMap("turns"),
				{Name: "ports", Key: []Type{TypeMark, TypePort}, Interval: true, AddFirst: true},
			},
			Chains: []Chain{{Name: "in", Type: Filter, Hook: Input, Rules: []Rule{
				{ID: "begin", Exprs: RecordEpoch("turns", R1)},
				{ID: "same", Exprs: append(MatchSameEpoch("turns", R0), Count, Accept)},
				{ID: "other", Exprs: []Expr{Count, Drop}}}}},
		}

		for i := range n {
			p.Sets[1].Elements = append(p.Sets[1].Elements, Element{
				Key: string(Bytes(nil).Mark(uint32(i)).Port(80)),
				End: string(Bytes(nil).Mark(uint32(i)).Port(uint16(90 + n))),
			})
		}

		return p
	}

	c := openConn(t, h, Config{})
	seen := map[string]bool{}
	turned := func(should bool) {
		t.Helper()
		es, err := c.ReadElements(t.Context(), &plan(0).Sets[0])
		if err != nil || len(es) != 2 || es[0].Data != U32(0) || es[0].Key != es[1].Data {
			t.Fatalf("turns %+v, %v", es, err)
		}
		if seen[es[0].Key] == should {
			t.Errorf("turn %q was there: %v", es[0].Key, !should)
		}
		seen[es[0].Key] = true
	}

	mustSync(t, c, plan(1))
	turned(true)
	for n := range 4 { // the remaining ranges change their bounds, so old and new ones overlap
		mustSync(t, c, plan(n))
		turned(true)
		expectTable(t, c, plan(n))
		mustSync(t, c, plan(n))
		turned(false)
	}

	if err := c.Apply(t.Context(), Diff(plan(3), plan(0)), nil); err != nil {
		t.Fatal(err)
	}

	turned(true)
	h.Ruleset()
}
