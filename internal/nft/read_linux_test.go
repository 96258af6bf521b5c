package nft

import (
	"net"
	"slices"
	"strconv"
	"strings"
	"testing"
)

// Another program must be able to list the rules and reload the listing, because rulesets are saved as a whole.
// Reloaded rules count as foreign, whatever their comments say.
func TestKernelList(t *testing.T) {
	h := newHost(t)
	c := openConn(t, h, Config{})
	p := samplePlan(5)
	mustSync(t, c, p)

	saved := h.Ruleset()
	if !strings.Contains(saved, "dispatch") {
		t.Errorf("the rules are not listed:\n%s", saved)
	}

	h.Nft("flush ruleset\n" + saved)
	d, err := c.Sync(t.Context(), p)
	if err != nil {
		t.Fatal(err)
	}

	n := 0
	for i := range p.Chains {
		n += len(p.Chains[i].Rules)
	}

	if len(d.DelRules) != n || len(d.AddRules) != n {
		t.Errorf("of %d rules that nft has loaded, %d were taken for others' and %d written again:\n%s",
			n, len(d.DelRules), len(d.AddRules), d)
	}

	d, err = c.Sync(t.Context(), p)
	if err != nil || !d.Empty() {
		t.Errorf("after that:\n%s, %v", d, err)
	}
}

// Counters of rules and elements are read back.
func TestKernelCounters(t *testing.T) {
	h := newHost(t)
	c := openConn(t, h, Config{})
	p := &Plan{Table: "test",
		Sets: []Set{{Name: "to", Key: []Type{TypeIPv4, TypePort}, Counter: true, Elements: []Element{
			{Key: string(Bytes(nil).Addr(addrFromInt(127<<24 + 1)).Port(7))},
			{Key: string(Bytes(nil).Addr(addrFromInt(127<<24 + 1)).Port(8))},
		}}},
		Chains: []Chain{{Name: "out", Type: Filter, Hook: Output, Rules: []Rule{
			{ID: "count", Exprs: append(IPv4.Match(), IPv4.DstAddr(R0), DstPort(R1), InSet("to", R0), Count)},
		}}},
	}

	mustSync(t, c, p)
	h.Do(func() error {
		u, err := net.Dial("udp", "127.0.0.1:8")
		if err != nil {
			return err
		}
		defer u.Close()
		for range 3 {
			u.Write([]byte("12345"))
		}
		return nil
	})

	got, err := c.Read(t.Context())
	if err != nil {
		t.Fatal(err)
	}

	// The write after an ICMP error fails without sending.
	if r := got.Chains[0].Rules[0]; r.Packets == 0 || r.Bytes != r.Packets*33 {
		t.Errorf("the rule counted %d packets, %d bytes", r.Packets, r.Bytes)
	}

	es, err := c.ReadElements(t.Context(), &p.Sets[0])
	if err != nil || len(es) != 2 || es[0].Packets != 0 || es[1].Packets != got.Chains[0].Rules[0].Packets {
		t.Errorf("the elements counted %+v, %v", es, err)
	}

	// An unchanged rule keeps its counter when rules are inserted before it.
	q := *p
	q.Chains = []Chain{p.Chains[0]}
	q.Chains[0].Rules = slices.Insert(slices.Clone(p.Chains[0].Rules), 0, Rule{ID: "before", Exprs: []Expr{Count}})
	mustSync(t, c, &q)

	again, err := c.ReadLayout(t.Context())
	if err != nil || len(again.Chains[0].Rules) != 2 || again.Chains[0].Rules[1].Packets == 0 {
		t.Errorf("after a rule before it: %+v, %v", again.Chains[0].Rules, err)
	}

	// Element counters carry over to a new generation.
	if err := c.Apply(t.Context(), &Delta{Rebuild: true}, func() *Plan { return &q }); err != nil {
		t.Fatal(err)
	}
	if on, err := c.ReadElements(t.Context(), &p.Sets[0]); err != nil || len(on) != 2 ||
		on[1].Packets != es[1].Packets || on[1].Bytes != es[1].Bytes {
		t.Errorf("a new generation counts on from %+v, %v; want %+v", on, err, es)
	}
}

// Changes by another program are detected and repaired, even if no named object is missing.
func TestKernelTampered(t *testing.T) {
	h := newHost(t)
	for _, most := range []int{0, 6000} {
		c := openConn(t, h, Config{MaxSend: most})
		p := samplePlan(50)
		mustSync(t, c, p)

		replace := func(chain, id string) {
			t.Helper()
			r := p.Chain(chain).Rules[slices.IndexFunc(p.Chain(chain).Rules, func(r Rule) bool { return r.ID == id })]

			rules, err := c.readRules(t.Context(), c.newBatch(c.gen).kernelName(chain))
			if err != nil {
				t.Fatal(err)
			}

			there := rules[slices.IndexFunc(rules, func(r kernelRule) bool { return r.ID == id })]
			b := c.newBatch(c.gen)
			b.addMessage(msgNewRule, 0x100, func(b []byte) []byte { // NLM_F_REPLACE
				b = appendU64(appendString(appendString(b, 1, "test"), 2, there.chain), 3, there.Handle)
				b = appendNested(b, 4, func(b []byte) []byte {
					return appendNested(b, 1, func(b []byte) []byte { return append(b, digestInput(Accept)...) })
				})
				comment := id + " " + r.exprDigest() + " g" + strconv.Itoa(int(c.gen))
				return appendAttr(b, 7, append(append([]byte{0, byte(len(comment) + 1)}, comment...), 0))
			})

			if err := c.sendBatch(b, "replacing a rule"); err != nil {
				t.Fatal(err)
			}
		}

		sleep := func() {
			t.Helper()
			b := c.newBatch(0)
			b.addMessage(msgNewTable, 0, func(b []byte) []byte { return appendU32(appendString(b, 1, "test"), 2, 1) })
			if err := c.sendBatch(b, "putting to sleep"); err != nil {
				t.Fatal(err)
			}
		}

		for i, tamper := range []func(){
			func() { replace("in", "rest") }, // before anybody has read it
			sleep,
			func() { replace("mod-3", "pick") },
			func() { sleep(); replace("in", "rest"); replace("nat-out", "nets") },
			func() { // with nothing in it
				if _, err := c.Sync(t.Context(), &Plan{Table: "test"}); err != nil {
					t.Fatal(err)
				}
				sleep()
			},
			func() { // a generation later
				if err := c.Apply(t.Context(), &Delta{Rebuild: true}, func() *Plan { return p }); err != nil {
					t.Fatal(err)
				}
				replace("mod-3", "pick")
			},
		} {
			tamper()
			for range 2 {
				have, err := c.Read(t.Context())
				if err != nil {
					t.Fatal(err)
				}
				if Diff(have, p).Empty() {
					t.Errorf("%d: not seen", i)
				}
			}

			if mustSync(t, c, p).Empty() {
				t.Errorf("%d: not put right", i)
			}

			expectTable(t, c, p)
		}
	}
}

// The owner's own changes during a read are not drift. Those of another program are still detected among them.
func TestKernelDrifted(t *testing.T) {
	c := openConn(t, newHost(t), Config{})
	n := 50
	mustSync(t, c, samplePlan(n))

	want := func() (*Plan, error) { // and then there is a change before the table is read
		p := samplePlan(n)
		n++
		services := samplePlan(n).Set("services")
		return p, c.Apply(t.Context(),
			&Delta{Table: "test", Elements: []ElementDelta{{Set: services, Add: services.Elements[n-1:]}}}, nil)
	}

	expect := func(want bool, f func() (*Plan, error)) {
		t.Helper()
		if got, err := c.Drifted(t.Context(), f); got != want || err != nil {
			t.Errorf("drifted: %v, %v; want %v", got, err, want)
		}
	}

	expect(false, want)
	expect(false, func() (*Plan, error) { return nil, nil })
	ifaces := samplePlan(0).Set("ifaces")

	err := c.Apply(t.Context(), &Delta{Table: "test", Elements: []ElementDelta{{Set: ifaces, Del: ifaces.Elements}}},
		nil)
	if err != nil {
		t.Fatal(err)
	}

	expect(true, want)
	gone := func(want bool) {
		t.Helper()
		if got, err := c.TableMissing(t.Context()); got != want || err != nil {
			t.Errorf("gone: %v, %v; want %v", got, err, want)
		}
	}

	gone(false)
	if err := c.DeleteTable(t.Context()); err != nil {
		t.Fatal(err)
	}

	gone(true)
	expect(true, func() (*Plan, error) { return samplePlan(n), nil })
}
