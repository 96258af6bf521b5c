package nft

import (
	"context"
	"errors"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

// A chain and a set may share a name. Both are cleaned up after every generation.
func TestKernelSharedNames(t *testing.T) {
	h := newHost(t)
	c := openConn(t, h, Config{MaxSend: 6000})
	for n := range 4 { // each change is too large for one send
		p := samplePlan(300 + 300*(n%2))
		p.Sets = append(p.Sets, Set{Name: "mod-3", Key: []Type{TypeIPv4}})
		mod := p.Chain("mod-3")
		mod.Rules = append(mod.Rules, Rule{
			ID:    "nets",
			Exprs: append(IPv4.Match(), IPv4.SrcAddr(R0), MapGet("nets", R0, R1), Drop),
		})
		mustSync(t, c, p)
		expectTable(t, c, p)
		expectNoLeftovers(t, c, p)
	}
}

// A second-generation table is still recognized after its base chains lose their last rule.
func TestKernelNoBaseRule(t *testing.T) {
	c := openConn(t, newHost(t), Config{MaxSend: 6000})
	mustSync(t, c, samplePlan(50))
	if err := c.Apply(t.Context(), &Delta{Rebuild: true}, func() *Plan { return samplePlan(50) }); err != nil {
		t.Fatal(err)
	}

	p, err := c.Read(t.Context())
	if err != nil {
		t.Fatal(err)
	}

	for i := range p.Chains {
		for p.Chains[i].isBase() && len(p.Chains[i].Rules) > 0 { // one after the other, which fits
			next := *p
			next.Chains = slices.Clone(p.Chains)
			next.Chains[i].Rules = next.Chains[i].Rules[1:]
			if err := c.Apply(t.Context(), Diff(p, &next), func() *Plan { return &next }); err != nil {
				t.Fatal(err)
			}
			p = &next
		}
	}

	if c.gen != 1 {
		t.Fatal("the second generation has gone")
	}

	expectTable(t, c, p)
}

// countdown is a ctx that ends after its error was asked for n times: the process dies between two sends.
type countdown struct {
	context.Context
	n atomic.Int64
}

func (c *countdown) Err() error {
	if c.n.Add(-1) < 0 {
		return context.Canceled
	}
	return nil
}

// An interrupted large change leaves the old rules fully in force, and the next process recovers from there.
func TestKernelInterruptedLoad(t *testing.T) {
	h := newHost(t)
	old, new := samplePlan(300), samplePlan(500)
	new.Chains[2].Rules = new.Chains[2].Rules[1:]
	new.Set("classes").Elements = append(new.Set("classes").Elements, Element{Key: U32(4), Verdict: Goto("mod-4")})
	new.Chains = append(new.Chains, Chain{Name: "mod-4", Rules: new.Chains[3].Rules})
	first := openConn(t, h, Config{MaxSend: 6000})
	mustSync(t, first, old)

	cuts := 0
	for n := 1; ; n++ {
		c := openConn(t, h, Config{MaxSend: 6000})
		have, err := c.Read(t.Context())
		if err != nil {
			t.Fatal(err)
		}

		ctx := &countdown{Context: t.Context()}
		ctx.n.Store(int64(n))

		err = c.Apply(ctx, Diff(have, new), func() *Plan { return new })
		if err == nil {
			break
		}
		if !errors.Is(err, context.Canceled) {
			t.Fatal(err)
		}

		if _, err := c.ReadLayout(t.Context()); err != nil {
			t.Fatal(err)
		}

		got, err := openConn(t, h, Config{}).Read(t.Context())
		if err != nil {
			t.Fatal(err)
		}

		if d := Diff(got, old); !d.Empty() {
			t.Fatalf("cut off after %d looks at ctx, the old is no longer in force:\n%v", n, d)
		}

		cuts++
	}

	if cuts < 10 {
		t.Errorf("it was cut off only %d times", cuts)
	}

	c := openConn(t, h, Config{})
	mustSync(t, c, new)
	expectTable(t, c, new)
	expectNoLeftovers(t, c, new)
}

// Switching generations is atomic: packets that both the old and the new rules allow are never dropped.
func TestKernelNoGap(t *testing.T) {
	h := newHost(t)
	open := func(most int) *Conn { return openConn(t, h, Config{MaxSend: most}) }
	plan := func(from, n int) *Plan {
		p := samplePlan(0)
		p.Sets = p.Sets[:1]
		for i := from; i < from+n; i++ {
			p.Sets[0].Elements = append(p.Sets[0].Elements, Element{
				Key:  string(Bytes(nil).Addr(addrFromInt(i)).Proto(17).Port(9)),
				Data: U32(1),
			})
		}

		p.Sets[0].Elements = append(p.Sets[0].Elements, Element{
			Key:  string(Bytes(nil).Addr(addrFromInt(127 << 24)).Proto(17).Port(9)),
			Data: U32(1),
		})
		SortElements(p.Sets[0].Elements)
		p.Chains = []Chain{
			{Name: "out", Type: Filter, Hook: Output, DropByDefault: true, Rules: []Rule{{ID: "known", Exprs: append(IPv4.Match(), Jump("look"))}}},
			{Name: "look", Rules: []Rule{{ID: "look", Exprs: []Expr{IPv4.DstAddr(R0), LoadMeta(L4Proto, R1), DstPort(R2), MapGet("services", R0, R4), Compare(Eq, R4, U32(1)), Accept}}}},
		}
		return p
	}

	c := open(8000)
	mustSync(t, c, plan(0, 600))
	var stop atomic.Bool
	var sent atomic.Int64

	var failed int
	var wg sync.WaitGroup
	wg.Go(func() {
		h.Do(func() error {
			u, err := net.Dial("udp", "127.0.0.0:9")
			if err != nil {
				return err
			}
			defer u.Close()

			for !stop.Load() {
				if _, err := u.Write([]byte("x")); errors.Is(err, syscall.EPERM) { // dropped on the way out
					failed++
				}
				sent.Add(1)
			}

			return nil
		})
	})

	n := 0
	for end := time.Now().Add(time.Minute); n < max(5, scale.N(60)) ||
		sent.Load() < int64(n) && time.Now().Before(end); n++ {
		mustSync(t, c, plan(n%2*1000, 600))
	}

	stop.Store(true)
	wg.Wait()
	if failed > 0 || sent.Load() < int64(n) {
		t.Errorf("%d of %d packets were dropped in %d switches", failed, sent.Load(), n)
	}

	t.Logf("%d packets, %d switches", sent.Load(), n)
	// Negative control: without the element, the packets are dropped.
	p := plan(0, 10)
	p.Sets[0].Elements = p.Sets[0].Elements[:10]
	mustSync(t, c, p)

	h.Do(func() error {
		u, err := net.Dial("udp", "127.0.0.0:9")
		if err != nil {
			return err
		}
		defer u.Close()
		if _, err := u.Write([]byte("x")); !errors.Is(err, syscall.EPERM) {
			t.Errorf("what no rule accepts: %v", err)
		}
		return nil
	})
}

// A dynamic set with a different definition, left by another release or program, does not prevent creating the table.
func TestKernelDynamicReshaped(t *testing.T) {
	h := newHost(t)
	for _, most := range []int{0, 6000} {
		c := openConn(t, h, Config{MaxSend: most})
		old := samplePlan(50)
		old.Set("seen").Size = 50
		mustSync(t, c, old)
		mustSync(t, c, samplePlan(60))
		expectTable(t, c, samplePlan(60))
		expectNoLeftovers(t, c, samplePlan(60))
		if d := mustSync(t, c, samplePlan(60)); !d.Empty() {
			t.Errorf("a second Sync changed\n%v", d)
		}

		if err := c.DeleteTable(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
}
