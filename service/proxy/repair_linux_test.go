package proxy

import (
	"context"
	"fmt"
	"net/netip"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/nft"
	"github.com/clusterparts/clusterparts/internal/testing/nstest"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/service/proxy/internal/rules"
)

// flush takes the node's table away, as nft flush ruleset does.
func (l *lab) flush() {
	l.t.Helper()
	c, err := nft.Open(nft.Config{NetNS: l.node.Path(), Table: nft.ProxyTable})
	if err != nil {
		l.t.Fatal(err)
	}
	defer c.Close()
	if err := c.DeleteTable(l.t.Context()); err != nil {
		l.t.Fatal(err)
	}
}

// deleteElements deletes elements of one of the node's sets.
func (l *lab) deleteElements(s *nft.Set, which func(nft.Element) bool) {
	l.t.Helper()
	c, err := nft.Open(nft.Config{NetNS: l.node.Path(), Table: nft.ProxyTable})
	if err != nil {
		l.t.Fatal(err)
	}
	defer c.Close()

	es, err := c.ConcurrentReader().ReadElements(l.t.Context(), s)
	if err != nil {
		l.t.Fatal(err)
	}

	gone := slices.DeleteFunc(es, func(e nft.Element) bool { return !which(e) })
	err = c.Apply(l.t.Context(), &nft.Delta{Table: nft.ProxyTable, Elements: []nft.ElementDelta{{Set: s, Del: gone}}},
		nil)
	if err != nil {
		l.t.Fatal(err)
	}
}

func (l *lab) waitRepairs(p *Proxy, times uint64) {
	l.t.Helper()
	waitUntil(l.t, fmt.Sprint("repair ", times), func() bool { return p.Stats().Repairs >= times })
}

// A deleted table is restored long before the next periodic check, and flows started in the meantime recover.
func TestKernelVerifyEvery(t *testing.T) {
	scale.Gate(t)

	l := newLab(t, 2)
	l.open(Config{Table: "another"}) // so that the kernel tracks connections all the time
	p := l.open(Config{VerifyEvery: time.Hour, OnClose: Keep})
	l.flush()
	l.waitRepairs(p, 1) // before there is a service
	s := web(append(l.endpoints, l.endpoints6...)...)
	l.set(p, s)
	want := l.table(nft.ProxyTable)

	for i, addr := range []string{"10.96.0.1:53", "[fd96::1]:53"} {
		l.flush()
		c := dialUDP(t, l.client, addr)
		c.Write([]byte("now an entry is made that is not translated"))
		l.waitRepairs(p, uint64(i+2))
		if _, err := askUDP(t, c); err != nil {
			t.Errorf("%s, a flow that began while there was no table: %v", addr, err)
		}
	}

	if d := nft.Diff(l.table(nft.ProxyTable), want); !d.Empty() {
		t.Errorf("to what it was before it lacks\n%v", d)
	}

	for _, vip := range []string{vip4, vip6} {
		if _, _, err := askTCP(l.client, vip); err != nil {
			t.Errorf("%s: %v", vip, err)
		}
	}

	if err := p.Close(); err != nil {
		t.Fatal(err)
	}

	if p.Stats().Repairs != 3 {
		t.Errorf("%d repairs, want 3", p.Stats().Repairs)
	}

	// Rules left by an earlier Proxy do not count as drift.
	before := l.table(nft.ProxyTable)
	p = l.open(Config{VerifyEvery: time.Second})
	time.Sleep(1500 * time.Millisecond)
	if _, _, err := askTCP(l.client, vip4); err != nil {
		t.Errorf("after a restart: %v", err)
	}
	if d := nft.Diff(before, l.table(nft.ProxyTable)); !d.Empty() || p.Stats().Repairs != 0 {
		t.Errorf("a table that was taken over is %v of what it was, %+v", d, p.Stats())
	}

	l.set(p, s)
	l.deleteElements(&rules.Sets[rules.V4][rules.SetServices], func(nft.Element) bool { return true })
	l.waitRepairs(p, 1)
}

// The background check and Counters do not block changes. The check does not mistake concurrent changes for drift, and
// finds real drift.
func TestKernelCheckWhileChanging(t *testing.T) {
	l := &lab{t: t, node: nstest.New(t).Host("node")}
	p := l.open(Config{VerifyEvery: -1})

	all := make([]clusterparts.Service, 2000)
	for i := range all {
		all[i] = numberedService(i, 3)
	}

	l.apply(p, all...)
	var sets atomic.Int64
	ctx, cancel := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	defer wg.Wait()
	defer cancel()

	wg.Go(func() {
		for i := 0; ctx.Err() == nil; i++ {
			s, other := numberedService(i%1000, 3+i%3), numberedService(2000+i, 1)
			for j := range s.Slices[0].Endpoints { // never the same: the check takes that for drift
				s.Slices[0].Endpoints[j].Addr = netip.AddrFrom4([4]byte{
					12 + byte(j), byte(i >> 16), byte(i >> 8), byte(i),
				})
			}

			err := p.Set(ctx, s, other)
			if err == nil {
				err = p.Delete(ctx, other.Key())
			}
			if err != nil && ctx.Err() == nil {
				t.Error(err)
			}

			sets.Add(1)
		}
	})

	meanwhile := func(what string, f func() error) {
		t.Helper()
		for range 20 { // on a busy machine other goroutines may not have run yet
			before := sets.Load()
			if err := f(); err != nil {
				t.Error(what, err)
			}
			if sets.Load()-before >= 3 {
				return
			}
		}

		t.Errorf("%s: no changes went on meanwhile", what)
	}

	held := 0 // to mend
	check := func() error {
		takes := 0
		err := p.plane.(*nftablesPlane).repairDrift(t.Context(),
			func(ctx context.Context) (context.Context, func(), error) {
				takes++
				if takes > nft.MaxDriftReads+1 {
					held++
				}
				return p.lockChanges(ctx)
			})

		return err
	}

	for range 3 {
		meanwhile("a check", check)
		meanwhile("Counters", func() error { _, err := p.Counters(t.Context()); return err })
	}

	if n := p.Stats().Repairs; n != 0 || held > 1 { // a dump of a changing table may miss the same element three times
		t.Errorf("%d repairs, held up %d times, where nobody else changed anything", n, held)
	}

	still := string(all[1500].VIPs[0].AsSlice()) // nobody changes this one
	l.deleteElements(&rules.Sets[rules.V4][rules.SetServices], func(e nft.Element) bool {
		return strings.HasPrefix(e.Key, still)
	})

	if err := check(); err != nil {
		t.Fatal(err)
	}
	if n := p.Stats().Repairs; n != 1 {
		t.Errorf("%d repairs of an element that somebody took, want 1", n)
	}
}

// A dormant table, and a rule that was replaced under the same comment, are detected and repaired.
func TestKernelTampered(t *testing.T) {
	l := newSerialLab(t, 1)
	p := l.open(Config{})
	l.apply(p, web(l.endpoints...))
	comment := regexp.MustCompile(`comment "choose4 [^"]*"`).FindString(l.node.Ruleset())
	rules := l.table(nft.ProxyTable).Chain("prerouting").Rules

	choose := rules[slices.IndexFunc(rules, func(r nft.Rule) bool { return r.ID == "choose4" })]
	for name, script := range map[string]string{
		"dormant":  "add table inet clusterparts-proxy { flags dormant; }",
		"replaced": fmt.Sprintf("replace rule inet %s prerouting handle %d drop %s", nft.ProxyTable, choose.Handle, comment),
	} {
		l.node.Nft(script)
		if d, err := p.Verify(t.Context()); len(d) == 0 || err != nil {
			t.Errorf("%s: Verify finds %v, %v", name, d, err)
		}
		if err := p.plane.(*nftablesPlane).repairDrift(t.Context(), p.lockChanges); err != nil {
			t.Fatal(err)
		}
		if _, _, err := askTCP(l.client, vip4); err != nil {
			t.Errorf("%s, after the check: %v", name, err)
		}
	}
}

func TestKernelRepair(t *testing.T) {
	l := newLab(t, 1)
	p := l.open(Config{})
	s := web(append(l.endpoints, l.endpoints6...)...)
	l.apply(p, s)

	spoil := func(d *nft.Delta) {
		t.Helper()
		c, err := nft.Open(nft.Config{NetNS: l.node.Path(), Table: nft.ProxyTable})
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()

		d.Table = nft.ProxyTable
		if err := c.Apply(t.Context(), d, nil); err != nil {
			t.Fatal(err)
		}
	}

	tab := l.table(nft.ProxyTable)
	services := tab.Set("services4")
	for i, d := range []*nft.Delta{
		{Elements: []nft.ElementDelta{{Set: services, Del: services.Elements[:1]}}},
		{DelRules: []nft.RuleRef{{Chain: "prerouting", ID: "choose4"}}},
		{AddRules: []nft.RuleAdd{{Chain: "output", Rule: nft.Rule{ID: "evil", Exprs: []nft.Expr{nft.Drop}}}}},
		{AddChains: []nft.Chain{{Name: "evil", Type: nft.Filter, Hook: nft.Forward, DropByDefault: true}}},
	} {
		spoil(d)
		if ds, err := p.Verify(t.Context()); err != nil || len(ds) != 1 {
			t.Errorf("%d: drift %v, %v", i, ds, err)
		}

		l.apply(p, s)
		if ds, err := p.Verify(t.Context()); err != nil || len(ds) != 0 {
			t.Errorf("%d: after repair: drift %v, %v", i, ds, err)
		}
		if _, _, err := askTCP(l.client, vip4); err != nil {
			t.Errorf("%d: %v", i, err)
		}
		if n := p.Stats().Repairs; n != uint64(i+1) {
			t.Errorf("%d: %d repairs", i, n)
		}
	}

	// An update that runs into drift repairs it.
	spoil(&nft.Delta{Elements: []nft.ElementDelta{{Set: services, Del: services.Elements[:1]}}})
	l.set(p, web())
	if ds, err := p.Verify(t.Context()); err != nil || len(ds) != 0 {
		t.Errorf("after a change that fell over drift: %v, %v", ds, err)
	}

	// Delete the whole table.
	c, err := nft.Open(nft.Config{NetNS: l.node.Path(), Table: nft.ProxyTable})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()

	if err := c.DeleteTable(t.Context()); err != nil {
		t.Fatal(err)
	}

	l.set(p, s)
	if _, _, err := askTCP(l.client, vip4); err != nil {
		t.Error(err)
	}
}

// The background check keeps running while Follow collects a snapshot, and applies nothing of that snapshot.
func TestKernelRepairAppliesNoPartialSnapshot(t *testing.T) {
	l := newLab(t, 0)
	p := l.open(Config{VerifyEvery: time.Second})
	l.apply(p, namedService("a", "10.96.0.1"), namedService("old", "10.96.0.2"))
	before := l.table(nft.ProxyTable)
	src := newServiceSource()
	src.Put("default/a", namedService("a", "10.96.0.1"), 1)
	src.Put("default/new", namedService("new", "10.96.0.3"), 2)
	ctx, cancel := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	defer wg.Wait()
	defer cancel()

	wg.Go(func() { p.Follow(ctx, src.Watch) })
	waitUntil(t, "the new service is collected", func() bool { return p.Stats().Services == 3 })
	l.deleteElements(before.Set("vips4"), func(nft.Element) bool { return true })
	l.waitRepairs(p, 1)
	if d := nft.Diff(before, l.table(nft.ProxyTable)); !d.Empty() {
		t.Errorf("the repair changed the table:\n%v", d)
	}

	src.Sync(2)
	if err := p.WaitRevision(ctx, 2); err != nil {
		t.Fatal(err)
	}

	var vips []byte
	for _, e := range l.table(nft.ProxyTable).Set("vips4").Elements {
		vips = append(vips, e.Key[3])
	}

	slices.Sort(vips)
	if !slices.Equal(vips, []byte{1, 3}) {
		t.Errorf("after Synced the VIPs end in %v, want 1 and 3", vips)
	}
}
