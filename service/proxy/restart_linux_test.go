package proxy

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"net/netip"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/nft"
	"github.com/clusterparts/clusterparts/internal/testing/nstest"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
)

// An adopted table is completely represented in the ruleset. Services that are set afterwards replace their old
// elements, and the rest stays.
func TestAdopt(t *testing.T) {
	for seed := range scale.Seeds(t, 50) {
		r := rand.New(rand.NewPCG(5, seed))
		in := tableSettings{inside: podNetworks}

		services := map[int]clusterparts.Service{}
		tab := newServiceTable()
		set := func(i int) {
			s := randomService(r, i)
			services[i] = s
			tab.putService(s.Key(), mustFrontends(t, "node-9", "zone-1", s), false)
		}

		for i := range 5 {
			set(i)
		}

		left := buildRuleset("t", in, tab.allFrontends(), noSlots).buildPlan()
		p := nftablesPlane{rules: newRuleset("t", in), adopted: map[frontendKey][]netip.AddrPort{}}
		if !p.rules.adoptTable(left) {
			t.Fatalf("seed %d: not taken for what it is", seed)
		}

		if a, b := p.rules.buildPlan().String(), left.String(); a != b {
			t.Fatalf("seed %d: adopted was\n%s\nwant\n%s", seed, a, b)
		}

		for k, l := range p.rules.frontends {
			p.adopted[k] = l.slots
		}

		kernel := mapsOf(t, left)
		tab = newServiceTable()
		whole := true // nothing was kept for want of endpoints
		for _, i := range r.Perm(5) {
			set(i)
			c := tab.pendingChange()
			whole = whole && !slices.ContainsFunc(c.set, func(f frontend) bool { return len(f.targets) == 0 })
			st := p.rules.prepareUpdate(p.withoutRemovals(c))
			kernel.apply(t, seed, st.delta)
			p.rules.commitUpdate(st)
			tab.markApplied()
			kernel.equal(t, seed, p.rules.buildPlan())
			if whole {
				checkVIPs(t, seed, p.rules.buildPlan(), "node-9", "zone-1", slices.Collect(maps.Values(services)))
			}
		}
	}
}

// After a restart, Set takes effect before it returns, even for an adopted address or a very large change.
func TestKernelSetAfterRestart(t *testing.T) {
	scale.Gate(t)

	l := newLab(t, 3)
	p := l.open(Config{OnClose: Keep})
	other := web(l.endpoints[2])
	other.Name, other.VIPs = "other", []netip.Addr{netip.MustParseAddr("10.96.0.2")}
	l.apply(p, web(l.endpoints[0]), other)

	answers := func(vip, want string) {
		t.Helper()
		if got := l.answers(l.client, vip); len(got) != 1 || got[want] == "" {
			t.Errorf("%s: %v answered, want %s", vip, got, want)
		}
	}

	for i, many := range []int{0, 3000} {
		if err := p.Close(); err != nil {
			t.Fatal(err)
		}

		p = l.open(Config{OnClose: Keep})
		k := p.plane.(*nftablesPlane)
		k.owner.Conn.Close()
		var err error

		k.owner.Conn, err = nft.Open(nft.Config{
			NetNS:     l.node.Path(),
			Table:     nft.ProxyTable,
			Exclusive: true,
			MaxSend:   200_000,
		})
		if err != nil {
			t.Fatal(err)
		}

		all := []clusterparts.Service{web(l.endpoints[1-i])}
		for j := range many { // more than one transaction takes: a new generation
			all = append(all, numberedService(j, 3))
		}

		if err := p.Set(t.Context(), all...); err != nil {
			t.Fatal(err)
		}

		answers(vip4, l.endpoints[1-i].Addr.String())
		answers("10.96.0.2:80", l.endpoints[2].Addr.String()) // never set in this process
	}
}

// staticWatch gives a watch of services that ends with ctx.
func staticWatch(all ...clusterparts.Service) clusterparts.Watch[clusterparts.Service] {
	return clusterparts.Of(clusterparts.Service.Key, all...)
}

// A proxy restarts, cleanly or not, while a client connects continuously. No connection fails, and no rule or element
// is removed and re-added.
func TestKernelRestart(t *testing.T) {
	scale.Gate(t)

	l := newLab(t, 3)
	s, other := web(append(l.endpoints, l.endpoints6...)...), web(l.endpoints...)
	other.Name, other.VIPs = "other", []netip.Addr{netip.MustParseAddr("10.96.0.2")}
	p := l.open(Config{OnClose: Keep})
	l.apply(p, s, other)

	handles := func() map[string]uint64 {
		m := map[string]uint64{}
		for _, c := range l.table(nft.ProxyTable).Chains {
			for _, r := range c.Rules {
				m[c.Name+"/"+r.ID] = r.Handle
			}
		}
		return m
	}

	before := handles()
	d := l.probe(vip4, vip6, "10.96.0.2:80")
	for i := range 6 {
		if i%2 == 0 {
			if err := p.Close(); err != nil {
				t.Fatal(err)
			}
		} else { // simulate a kill: only the kernel's cleanup happens
			k := p.plane.(*nftablesPlane)
			k.owner.Conn.Close()
			k.owner.Conntrack.Close()
		}

		p = l.open(Config{OnClose: Keep})
		l.set(p, web()) // nothing is removed before the first complete snapshot
		l.set(p, other)
		if err := p.Delete(t.Context(), "default/other"); err != nil {
			t.Fatal(err)
		}

		if len(l.table(nft.ProxyTable).Set("ports4").Elements) != 4 {
			t.Fatal("something went before Synced")
		}

		ctx, cancel := context.WithCancel(t.Context())
		var wg sync.WaitGroup
		wg.Go(func() {
			if err := p.Follow(ctx, staticWatch(s, other)); err != nil {
				t.Error(err)
			}
		})

		if err := p.WaitRevision(t.Context(), 0); err != nil {
			t.Fatal(err)
		}
		if after := handles(); !maps.Equal(before, after) {
			t.Errorf("rules changed:\n%v\n%v", before, after)
		}

		cancel()
		wg.Wait()
	}

	d.end(l)
	l.apply(p, s) // a service missing from the snapshot is removed
	if n := len(l.table(nft.ProxyTable).Set("ports4").Elements); n != 2 {
		t.Errorf("%d frontends left, want 2", n)
	}

	p.Close()
	p = l.open(Config{})
	p.Close()
	if tab := l.table(nft.ProxyTable); tab != nil {
		t.Errorf("left after Remove:\n%v", tab)
	}
}

// A process is killed during updates. Its rules carry traffic until the next process takes over.
func TestKernelKilled(t *testing.T) {
	nstest.RequireNetfilter(t)
	services := func(i int) []clusterparts.Service {
		es := []clusterparts.Endpoint{
			endpoint("10.10.0.2"), endpoint("fd10:0::2"), endpoint("10.10.1.2"), endpoint("fd10:1::2"),
		}
		s := web(es[:2+i%2*2]...)
		s.Ports = s.Ports[:1]
		return []clusterparts.Service{s}
	}

	if ns := os.Getenv("PROXY_CHILD"); ns != "" {
		p, err := Open(Config{Mode: NFTables, NetNS: ns})
		if err != nil {
			t.Fatal(err)
		}

		for i := 0; ; i++ {
			if err := p.Apply(t.Context(), services(i)); err != nil {
				t.Fatal(err)
			}
			if i == 0 {
				fmt.Println("ready")
			}
		}
	}

	l := newSerialLab(t, 2)
	var d *prober
	for range 4 {
		child := exec.Command(os.Args[0], "-test.run=^TestKernelKilled$")
		child.Env = append(os.Environ(), fmt.Sprintf("PROXY_CHILD=/proc/%d/fd/%s", os.Getpid(),
			l.node.Path()[strings.LastIndex(l.node.Path(), "/")+1:]))
		child.Stderr = os.Stderr

		out, err := child.StdoutPipe()
		if err != nil {
			t.Fatal(err)
		}

		if err := child.Start(); err != nil {
			t.Fatal(err)
		}

		line := make([]byte, 6)
		_, err = io.ReadFull(out, line)
		if err == nil && d == nil {
			d = l.probe(vip4, vip6)
		}
		if err != nil || string(line) != "ready\n" {
			t.Errorf("the child says %q, %v", line, err)
		}

		if _, err := Open(Config{Mode: NFTables, NetNS: l.node.Path()}); !errors.Is(err, ErrInUse) {
			t.Errorf("beside another process: %v", err)
		}

		time.Sleep(50 * time.Millisecond)
		child.Process.Kill()
		child.Wait()
		if t.Failed() {
			return
		}
	}

	p := l.open(Config{})
	time.Sleep(50 * time.Millisecond) // traffic uses the leftover rules
	l.apply(p, services(1)...)
	if ds, err := p.Verify(t.Context()); err != nil || len(ds) > 0 {
		t.Errorf("drift %v, %v", ds, err)
	}

	d.end(l)
}

// An address that two services claim keeps its owner across a restart.
func TestKernelRestartKeepsOwner(t *testing.T) {
	scale.Gate(t)

	l := newLab(t, 2)
	a, b := web(l.endpoints[0]), web(l.endpoints[1])
	a.Name, b.Name = "a", "b"
	p := l.open(Config{OnClose: Keep})
	l.set(p, b)

	for i, start := range []func() error{
		func() error { return errors.Join(p.Set(t.Context(), a), p.Set(t.Context(), b)) },
		func() error { return p.Apply(t.Context(), []clusterparts.Service{a, b}) },
		func() error {
			ctx, cancel := context.WithCancel(t.Context())
			var wg sync.WaitGroup
			defer wg.Wait()
			defer cancel()
			wg.Go(func() { p.Follow(ctx, staticWatch(a, b)) })
			return p.WaitRevision(ctx, 0)
		},
	} {
		var refused *clusterparts.FieldError
		if err := start(); err != nil && !(errors.As(err, &refused) && refused.Object == "Service default/a") {
			t.Errorf("%d: %v", i, err)
		}
		if got := l.answers(l.client, vip4); len(got) != 1 || got["10.10.1.2"] == "" {
			t.Errorf("%d: %v answered, want b's endpoint", i, got)
		}
		if err := p.Close(); err != nil {
			t.Fatal(err)
		}

		p = l.open(Config{OnClose: Keep})
	}
}
