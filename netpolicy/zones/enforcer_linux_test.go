package zones

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/conntrack"
	"github.com/clusterparts/clusterparts/internal/nft"
	"github.com/clusterparts/clusterparts/internal/testing/leak"
	"github.com/clusterparts/clusterparts/internal/testing/nstest"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/internal/testing/watchtest"
)

// An Enforcer meets the contract for consumers of a watch.
func TestEnforcerFollows(t *testing.T) {
	ns := nstest.NewWithNetfilter(t).Host("a")
	watchtest.Consumer(t, func(t *testing.T) watchtest.Consuming {
		e, err := Open(Config{NetNS: ns.Path(), OnClose: Remove, VerifyEvery: -1})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { e.Close() })

		pods := watchtest.NewSource(&watchtest.Store{}, func(i, n int) clusterparts.Pod {
			p := clusterparts.Pod{
				Namespace: "n",
				Name:      watchtest.Key(i),
				Labels:    clusterparts.Labels{"n": strconv.Itoa(n)},
				Addrs:     []netip.Addr{netip.AddrFrom4([4]byte{10, 0, 0, byte(i)})},
			}
			if n < 0 {
				p.Addrs = []netip.Addr{{}}
			}

			return p
		})

		in := clusterparts.In(pods.Watch, e.SetPod, e.DeletePod)
		return watchtest.Consuming{
			Sources: []watchtest.Feeder{pods},
			Follow:  func(ctx context.Context) error { return clusterparts.Follow(ctx, e.Sync, in) },
			Has: func(_, i int) (n int, has bool) {
				_ = e.owner.Do(context.Background(), func(context.Context) error {
					n, err = strconv.Atoi(e.pods.pods["n/"+watchtest.Key(i)].Labels["n"])
					return nil
				})
				return n, err == nil
			},
			Synced: func() bool { _, synced := e.owner.Revision.Get(); return synced },
			Bad:    -1,
		}
	})
}

func TestConfig(t *testing.T) {
	_, err := Open(Config{Table: "a b", OnClose: 7, VerifyEvery: time.Millisecond, NetNS: "/nowhere"})
	const want = `zones.Config: Table: "a b": must be 1 to 100 letters, digits, '-' and '_'
zones.Config: VerifyEvery: 1ms is below 1 s
zones.Config: NetNS: no network namespace: stat /nowhere: no such file or directory
zones.Config: OnClose: 7 is neither Keep nor Remove`
	if err == nil || err.Error() != want {
		t.Errorf("%v", err)
	}
}

// The repair loop undoes changes by another program.
func TestKernelRepairs(t *testing.T) {
	leak.Check(t)
	ns := nstest.NewWithNetfilter(t).Router("a").Path()

	e, err := Open(Config{NetNS: ns, VerifyEvery: time.Second})
	if err != nil {
		t.Fatal(err)
	}
	defer e.Close()

	if err := e.Apply(t.Context(), nil); !errors.As(err, new(*clusterparts.FieldError)) {
		t.Errorf("no firewall: %v", err)
	}
	if err := e.Apply(t.Context(), mustParse(t, tableA)); err != nil {
		t.Fatal(err)
	}
	if s := e.Stats(); s != (Stats{Zones: 5, Rules: 13, Commits: 1}) || e.Err() != nil {
		t.Errorf("%+v, %v", s, e.Err())
	}

	other, err := nft.Open(nft.Config{NetNS: ns, Table: nft.ZonesTable})
	if err != nil {
		t.Fatal(err)
	}
	defer other.Close()

	var ports *nft.Set
	if have, err := other.Read(t.Context()); err != nil {
		t.Fatal(err)
	} else {
		ports = have.Set(setPorts)
		if len(ports.Elements) == 0 {
			t.Fatal("no ports")
		}
	}

	err = other.Apply(t.Context(),
		&nft.Delta{Table: nft.ZonesTable, Elements: []nft.ElementDelta{{Set: ports, Del: ports.Elements}}}, nil)
	if err != nil {
		t.Fatal(err)
	}

	for end := time.Now().Add(answerTimeout); e.Stats().Repairs == 0; time.Sleep(10 * time.Millisecond) {
		if time.Now().After(end) {
			t.Fatal("not repaired")
		}
	}

	if d, err := e.Verify(t.Context()); len(d) > 0 || err != nil {
		t.Errorf("after the repair: %v, %v", d, err)
	}

	e.Close()
	<-e.Done()
	if !errors.Is(e.Err(), clusterparts.ErrClosed) {
		t.Errorf("after Close: %v", e.Err())
	}
}

// A firewall survives when its process is killed, and the next process adopts it. Throughout, forbidden traffic is
// blocked and allowed traffic passes.
func TestKernelKilled(t *testing.T) {
	scale.Gate(t)

	if ns := os.Getenv("ZONES_CHILD"); ns != "" {
		e, err := Open(Config{NetNS: ns, OnClose: Remove})
		if err != nil {
			t.Fatal(err)
		}

		if err := e.Apply(t.Context(), mustParse(t, tableA)); err != nil {
			t.Fatal(err)
		}

		fmt.Println("ready")
		_, _ = io.Copy(io.Discard, os.Stdin) // until it is killed
		return
	}

	t.Parallel()
	s := newSite(t)
	ns := s.hosts["a"].Path()
	start := func() (kill func()) {
		child := exec.Command(os.Args[0], "-test.run=^TestKernelKilled$")
		child.Env = append(os.Environ(), fmt.Sprintf("ZONES_CHILD=/proc/%d/fd/%s", os.Getpid(), filepath.Base(ns)))
		child.Stderr = os.Stderr
		in, err := child.StdinPipe()
		s.must(err)
		out, err := child.StdoutPipe()
		s.must(err)
		s.must(child.Start())

		line := make([]byte, 6)
		if _, err := io.ReadFull(out, line); err != nil || string(line) != "ready\n" {
			t.Errorf("the child says %q, %v", line, err)
		}

		return func() {
			_ = child.Process.Kill()
			if err := child.Wait(); err == nil {
				t.Error("the child ended by itself")
			}
			in.Close()
		}
	}

	kill := start()

	var wg sync.WaitGroup
	defer wg.Wait()

	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()

	var tries [2]atomic.Int64
	flood := func(i int, to string, port uint16, want Action, timeout time.Duration) {
		wg.Go(func() {
			for ; ctx.Err() == nil; tries[i].Add(1) {
				_, got := s.probeFlow("world", clusterparts.TCP,
					netip.AddrPortFrom(s.addrs[to][tries[i].Load()%2], port), timeout)
				if got != want {
					t.Errorf("try %d of %s: %s", tries[i].Load(), to, got)
					return
				}
			}
		})
	}

	flood(0, "web", 80, Accept, answerTimeout)
	for range 5 {
		flood(1, "inside", 22, Drop, 5*time.Millisecond)
	}

	more := func() {
		t.Helper()
		a, b := tries[0].Load(), tries[1].Load()
		// No deadline: each try has its own, and a flood ends only by failing the test.
		for ; tries[0].Load() < a+20 || tries[1].Load() < b+20; time.Sleep(time.Millisecond) {
			if t.Failed() {
				t.Fatal("the flood has stopped")
			}
		}
	}

	more()
	if _, err := Open(Config{NetNS: ns}); !errors.Is(err, ErrInUse) {
		t.Errorf("beside another process: %v", err)
	}

	kill()
	more()
	kill = start()
	more()
	kill()
	e := s.enforce("a", mustParse(t, tableA))
	more()

	for i := range 20 { // other rules for others
		s.must(e.Apply(t.Context(), parseWithRules(t, tableA, fmt.Sprintf("external bastion accept tcp/%d", 1000+i))))
	}

	more()
	if n := e.Stats().Repairs; n != 0 {
		t.Errorf("%d repairs", n)
	}
}

// Link-local ICMPv6 is not forwarded, even though it belongs to no connection.
func TestKernelLinkLocalICMPv6(t *testing.T) {
	scale.Gate(t)
	t.Parallel()
	s := newSite(t)
	e := s.enforce("a", mustParse(t, tableA))

	s.must(s.hosts["world"].Do(func() error {
		for _, typ := range []byte{130, 135, 143} {
			c, err := (&net.Dialer{}).DialContext(t.Context(), "ip6:ipv6-icmp", s.addrs["inside"][1].String())
			if err != nil {
				return err
			}
			defer c.Close()
			if _, err := c.Write(append([]byte{typ, 0, 0, 0}, make([]byte, 20)...)); err != nil {
				return err
			}
		}

		return nil
	}))

	for end := time.Now().Add(answerTimeout); ; time.Sleep(time.Millisecond) {
		c, err := e.Counters(t.Context())
		s.must(err)
		if c.Untracked.Packets == 3 {
			return
		}
		if time.Now().After(end) {
			t.Fatalf("passed: %+v", c)
		}
	}
}

// Limits count new connections, and logs record one packet per connection.
func TestKernelLimitAndLog(t *testing.T) {
	scale.Gate(t)
	t.Parallel()
	s := newSite(t)
	log, err := conntrack.OpenLog(conntrack.LogConfig{NetNS: s.hosts["a"].Path(), Group: nft.LogGroup})
	s.must(err)
	defer log.Close()

	e := s.enforce("a", parseWithRules(t, strings.Replace(tableA, "tcp/80 tcp/8080 ping", "ping", 1),
		"external perimeter accept tcp/80 limit:2/s log", "external internal reject all log"))
	s.expectFlow("world", clusterparts.TCP, "web", 80, Accept, "world") // two of them

	var wg sync.WaitGroup
	for range 20 {
		wg.Go(func() {
			s.probeFlow("world", clusterparts.TCP, netip.AddrPortFrom(s.addrs["web"][0], 80), 100*time.Millisecond)
		})
	}

	wg.Wait()
	s.expectFlow("world", clusterparts.TCP, "inside", 80, Reject, "")
	c, err := e.Counters(t.Context())
	s.must(err)
	if c.Limited.Packets == 0 {
		t.Errorf("nothing beyond the limit: %+v", c)
	}

	seen := map[string]int{}
	for seen["zones reject"] < 2 {
		ctx, cancel := context.WithTimeout(t.Context(), answerTimeout)
		packets, err := log.Receive(ctx)
		cancel()
		s.must(err)
		for _, p := range packets {
			seen[p.Prefix]++
		}
	}

	if n := seen["zones accept"]; n < 2 || n > 20 {
		t.Errorf("logged: %v", seen)
	}
}

// While rules, zones and pods keep changing, each first packet sees either the old or the new firewall: traffic that
// both allow always passes, and traffic that both forbid never does.
func TestKernelSwaps(t *testing.T) {
	scale.Gate(t)
	t.Parallel()
	s := newSite(t)
	e := s.enforce("a", nil)
	s.must(e.Sync(1))
	tables := []*Firewall{
		mustParse(t, `
zone       trust  members
external   0      wan
perimeter  50     dmz
bastion    60     10.2.0.9 fd00:2::9 within:perimeter pods:app=bastion
from       to         action  what
external   perimeter  accept  udp/80
`),
		mustParse(t, `
zone       trust  members
external   0      wan
servers    50     dmz 10.2.0.0/24 fd00:2::/64
bastion    60     10.2.0.9 fd00:2::9 within:servers
from       to         action  what
external   servers    accept  udp/80 udp/81
`),
	}

	s.must(e.Apply(t.Context(), tables[0]))
	ctx, cancel := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	defer wg.Wait()
	defer cancel()

	var passed atomic.Int64
	for i := range 20 {
		wg.Go(func() {
			to, allowed := "web", i < 10
			if !allowed {
				to = "bastion"
			}

			for n := 0; ctx.Err() == nil; n++ {
				timeout := answerTimeout
				if !allowed {
					timeout = time.Millisecond
				}

				if got := s.probeOnce(netip.AddrPortFrom(s.addrs[to][n%2], 80), timeout); got != allowed {
					t.Errorf("first packet %d to %s: answered: %v", n, to, got)
					cancel()
					return
				} else if allowed {
					passed.Add(1)
				}
			}
		})
	}

	for i := 0; ctx.Err() == nil && (i < scale.N(30) || passed.Load() < int64(scale.N(1000))); i++ {
		s.must(e.Apply(t.Context(), tables[i%2]))
		p := clusterparts.Pod{Name: "bastion", Labels: clusterparts.Labels{"app": "bastion"}}
		if i%4 < 2 {
			addrs := s.addrs["bastion"]
			p.Addrs = addrs[:]
		}
		s.must(e.SetPod(p))
	}

	cancel()
	t.Logf("%d first packets passed", passed.Load())
}

// probeOnce sends one packet from the world, and says whether it was answered.
func (s *site) probeOnce(to netip.AddrPort, timeout time.Duration) bool {
	c, err := s.hosts["world"].DialContext(context.Background(), "udp", to.String())
	s.must(err)
	defer c.Close()
	_, err = c.Write([]byte("x"))
	s.must(err)
	_ = c.SetReadDeadline(time.Now().Add(timeout))
	_, err = c.Read(make([]byte, 64))
	return err == nil
}

// From the first Sync on, a pod belongs to the zone that selects it, which takes precedence over prefixes.
func TestKernelPods(t *testing.T) {
	scale.Gate(t)
	t.Parallel()
	s := newSite(t)
	e := s.enforce("a", nil)
	z := parseWithRules(t, strings.Replace(tableA, "branch ", "shop 70 within:perimeter pods:app=shop\nbranch ", 1),
		"shop internal accept tcp/80")
	web := s.addrs["web"]
	pod := clusterparts.Pod{Namespace: "n", Name: "web", Addrs: web[:], Labels: clusterparts.Labels{"app": "shop"}}
	applied := make(chan error)
	go func() { applied <- e.Apply(t.Context(), z) }()
	s.must(e.SetPod(pod))

	select {
	case err := <-applied:
		t.Fatalf("applied before the pods are known: %v", err)
	case <-time.After(200 * time.Millisecond): // too short a wait only weakens the test
	}

	s.must(e.Sync(1))
	s.must(<-applied)
	s.expectFlow("web", clusterparts.TCP, "inside", 80, Accept, "web")
	s.expectFlow("world", clusterparts.TCP, "web", 80, Drop, "")
	old := pod
	pod.Name, pod.Labels = "other", nil // takes the addresses
	s.must(e.SetPod(pod))
	s.expectFlow("web", clusterparts.TCP, "inside", 80, Drop, "")
	s.expectFlow("world", clusterparts.TCP, "web", 80, Accept, "world")
	s.must(e.SetPod(old)) // a late update of the old pod
	s.expectFlow("world", clusterparts.TCP, "web", 80, Accept, "world")
	s.must(e.DeletePod("n/web"))
	s.expectFlow("world", clusterparts.TCP, "web", 80, Accept, "world")
	pod.Labels = clusterparts.Labels{"app": "shop"}
	s.must(e.SetPod(pod))
	s.expectFlow("web", clusterparts.TCP, "inside", 80, Accept, "web")
	if d, err := e.Verify(t.Context()); len(d) > 0 || err != nil {
		t.Errorf("drift after single changes: %v, %v", d, err)
	}

	s.must(e.DeletePod("n/other"))
	s.expectFlow("world", clusterparts.TCP, "web", 80, Accept, "world")

	err := e.SetPod(clusterparts.Pod{Name: "x", Addrs: make([]netip.Addr, 1)})
	if !errors.As(err, new(*clusterparts.FieldError)) {
		t.Errorf("a pod with an address that is none: %v", err)
	}
}

// One Enforcer holds a table; the next finds it as it was left, and changes only what differs.
func TestKernelAdopts(t *testing.T) {
	scale.Gate(t)
	t.Parallel()
	s := newSite(t)
	cfg := Config{NetNS: s.hosts["a"].Path(), VerifyEvery: -1}
	e := s.enforce("a", mustParse(t, tableA))
	if _, err := Open(cfg); !errors.Is(err, ErrInUse) {
		t.Errorf("a second Enforcer: %v", err)
	}

	s.expectFlow("world", clusterparts.TCP, "web", 80, Accept, "world")
	cancelled, cancel := context.WithCancel(t.Context())
	cancel()

	for range 20 { // so that some of the calls get the lock
		if err := e.Apply(cancelled, mustParse(t, tableB)); !errors.Is(err, context.Canceled) {
			t.Errorf("cancelled: %v", err)
		}
	}

	// Applies the desired state.
	s.must(e.SetPod(clusterparts.Pod{Name: "x", Addrs: []netip.Addr{netip.MustParseAddr("10.2.0.77")}}))
	before, err := e.Counters(t.Context())
	s.must(err)
	s.must(e.Close())
	if err := e.Apply(t.Context(), mustParse(t, tableA)); !errors.Is(err, clusterparts.ErrClosed) {
		t.Errorf("after Close: %v", err)
	}

	s.expectFlow("web", clusterparts.TCP, "inside", 80, Drop, "") // still guarded

	cfg.OnClose = Remove
	e, err = Open(cfg)
	s.must(err)
	defer e.Close()

	z := mustParse(t, tableA+"external perimeter accept tcp/81\n")
	s.must(e.Apply(t.Context(), z))
	after, err := e.Counters(t.Context())
	s.must(err)
	if before.Rules[0].Packets != 2 || after.Rules[0].Packets != 2 {
		t.Errorf("the counter of a rule that stayed: %d, then %d", before.Rules[0].Packets, after.Rules[0].Packets)
	}

	// Another program flushes the rules.
	other, err := nft.Open(nft.Config{NetNS: cfg.NetNS, Table: nft.ZonesTable})
	s.must(err)
	defer other.Close()

	s.must(other.DeleteTable(t.Context()))
	if d, err := e.Verify(t.Context()); len(d) == 0 || err != nil {
		t.Errorf("the table is gone: %v, %v", d, err)
	}

	s.must(e.Apply(t.Context(), z))
	if d, err := e.Verify(t.Context()); len(d) > 0 || err != nil {
		t.Errorf("after the repair: %v, %v", d, err)
	}

	s.must(e.Close())
	if p, err := other.Read(t.Context()); p != nil || err != nil {
		t.Errorf("left after Remove: %v, %v", p, err)
	}
}

// Each change of the firewall loads a new generation, also the first one of a process that adopts a table.
// TestKernelSwaps shows why, but it finds a change in place only if a packet happens to hit it.
func TestKernelChangeLoadsGeneration(t *testing.T) {
	leak.Check(t)
	ns := nstest.NewWithNetfilter(t).Host("a").Path()
	var lastHandle uint64
	for process := range 2 {
		e, err := Open(Config{NetNS: ns})
		if err != nil {
			t.Fatal(err)
		}
		defer e.Close()

		for _, rule := range []string{"external host accept tcp/1", "external host accept tcp/2"} {
			if err := e.Apply(t.Context(), parseWithRules(t, tableA, rule)); err != nil {
				t.Fatal(err)
			}

			table, err := e.owner.Conn.ReadLayout(t.Context())
			if err != nil {
				t.Fatal(err)
			}

			handle := table.Chain("forward").Rules[0].Handle
			if handle == lastHandle {
				t.Errorf("process %d applied %q in place", process, rule)
			}

			lastHandle = handle
		}

		e.Close()
	}
}
