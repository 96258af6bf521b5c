package membership_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"reflect"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/memnet"
	"github.com/clusterparts/clusterparts/internal/testing/leak"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/membership"
)

func TestMain(m *testing.M) {
	scale.RelaxCollector()
	leak.Main(m)
}

var lan = memnet.Link{Latency: 200 * time.Microsecond, Jitter: 600 * time.Microsecond}

// cluster runs members in virtual time, each on a host of its own, and follows each one's watch.
type cluster struct {
	exitResets bool // the members behave as on Windows

	t     *testing.T
	net   *memnet.Net
	start time.Time
	edit  func(*membership.Config)
	nodes []*node
}

type node struct {
	*membership.Members
	name, host string
	down       bool
	c          *cluster
	opened     time.Time

	mu     sync.Mutex
	replay map[string]membership.Member
	synced bool
	log    []watchEvent
	end    error
	ended  chan struct{}
}

// watchEvent is one event of a watch.
type watchEvent struct {
	at time.Duration
	ev clusterparts.Event[membership.Member]
}

// simulate runs f with a cluster in virtual time.
func simulate(t *testing.T, seed uint64, link memnet.Link, f func(c *cluster)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		leak.Check(t)
		c := &cluster{t: t, net: memnet.New(memnet.Config{Seed: seed, Link: link}), start: time.Now()}
		defer c.net.Close()

		defer func() {
			for _, n := range c.nodes {
				n.close()
			}
		}()

		f(c)
		if !t.Failed() {
			c.checkReplays()
		}
	})
}

func (c *cluster) now() time.Duration { return time.Since(c.start) }

func (c *cluster) addr(host string) string { return c.net.Host(host).Addr().String() + ":7946" }

// seeds are the addresses of the first k hosts.
func (c *cluster) seeds(k int) (all []string) {
	for i := range k {
		all = append(all, c.addr(nodeName(i)))
	}
	return all
}

func nodeName(i int) string { return fmt.Sprintf("n%03d", i) }

// open starts a member called name on a host.
func (c *cluster) open(name, host string, seeds []string, edit ...func(*membership.Config)) *node {
	c.t.Helper()
	cfg := membership.Config{Name: name, Cluster: "test", Listen: c.addr(host), Seeds: seeds, Network: c.net.Host(host)}
	cfg.Insecure = true // for the tests that wrap the network
	if c.edit != nil {
		c.edit(&cfg)
	}

	for _, e := range edit {
		e(&cfg)
	}

	m, err := membership.Open(cfg)
	if err != nil {
		c.t.Fatal(err)
	}

	membership.SetExitResets(m, c.exitResets)

	n := &node{
		Members: m,
		name:    name,
		host:    host,
		c:       c,
		opened:  time.Now(),
		replay:  map[string]membership.Member{},
		ended:   make(chan struct{}),
	}

	c.nodes = append(c.nodes, n)
	go n.follow()
	return n
}

// follow replays the member's watch.
func (n *node) follow() {
	defer close(n.ended)
	for ev, err := range n.Watch(context.Background()) {
		n.mu.Lock()
		if err != nil {
			n.end = err
			n.mu.Unlock()
			return
		}

		kept := ev
		kept.Value.Attributes = membership.Attributes{} // dropped to save memory

		n.log = append(n.log, watchEvent{n.c.now(), kept})
		switch ev.Op {
		case clusterparts.Put:
			if ev.Key != ev.Value.Key() {
				n.c.t.Errorf("%s: key %q of %q", n.name, ev.Key, ev.Value.Key())
			}
			n.replay[ev.Key] = ev.Value
		case clusterparts.Delete:
			delete(n.replay, ev.Key)
		case clusterparts.Synced:
			n.synced = true
		}
		n.mu.Unlock()
	}
}

// history returns the watch events about a member.
func (n *node) history(name string) (all []watchEvent) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, s := range n.log {
		if s.ev.Key == name {
			all = append(all, s)
		}
	}
	return all
}

// saw reports whether the watch ever showed the member in state s.
func (n *node) saw(name string, s membership.State) bool {
	for _, x := range n.history(name) {
		if x.ev.Op == clusterparts.Put && x.ev.Value.State == s {
			return true
		}
	}
	return false
}

func (n *node) state(name string) membership.State {
	x, _ := n.Member(name)
	return x.State
}

// around formats the member's history just before it entered state s.
func (n *node) around(name string, s membership.State) (text string) {
	all := n.history(name)
	for i, x := range all {
		if x.ev.Value.State == s {
			for _, y := range all[max(0, i-4):min(len(all), i+2)] {
				text += fmt.Sprintf(" %v %v,", y.at, y.ev.Value.State)
			}
			return text
		}
	}

	return ""
}

// close closes the member immediately and checks that no event follows.
func (n *node) close() {
	n.down = true
	if n.Close() != nil {
		n.c.t.Errorf("%s: Close failed", n.name)
	}
	<-n.ended
	if !errors.Is(n.end, clusterparts.ErrClosed) {
		n.c.t.Errorf("%s: watch ended with %v", n.name, n.end)
	}
}

// crash simulates a crash of the node's host.
func (n *node) crash() {
	n.c.net.Host(n.host).Crash(memnet.Silent)
	n.close()
}

func (c *cluster) up() (all []*node) {
	for _, n := range c.nodes {
		if !n.down {
			all = append(all, n)
		}
	}
	return all
}

// within waits up to limit for ok to return "", and returns the elapsed time.
func (c *cluster) within(limit time.Duration, what string, ok func() string) time.Duration {
	c.t.Helper()
	t0 := time.Now()
	for {
		synctest.Wait()
		reason := ok()

		d := time.Since(t0)
		if reason == "" {
			return d
		}
		if d > limit {
			c.t.Fatalf("%s: not within %v: %s\n%s", what, limit, reason, c.dump())
		}

		time.Sleep(max(10*time.Millisecond, limit/2000))
	}
}

// converged returns "" if every live node has the current state of all live nodes, and otherwise the first difference.
func (c *cluster) converged() string {
	up := c.up()
	var selves []membership.Member
	for _, n := range up {
		selves = append(selves, n.Self())
	}

	for _, n := range up {
		for i, o := range up {
			x, _ := n.Member(o.name)
			self := selves[i]
			if x.State != membership.Alive || x.Boot != self.Boot || x.Addr != self.Addr ||
				x.Revision != self.Revision || x.Stale {
				return fmt.Sprintf("%s sees %s as %v, boot %s, revision %d, stale %v; it is boot %s, revision %d",
					n.name, o.name, x.State, x.Boot, x.Revision, x.Stale, self.Boot, self.Revision)
			}
			if !reflect.DeepEqual(x.Attributes, self.Attributes) {
				return fmt.Sprintf("%s has other attributes of %s", n.name, o.name)
			}
		}

		if s := n.Stats(); !s.Synced {
			return n.name + " is not synced"
		}
	}

	return ""
}

// allSee returns a condition for within: every other live node sees the member in that state.
func (c *cluster) allSee(name string, s membership.State) func() string {
	return func() string {
		for _, n := range c.up() {
			if got := n.state(name); got != s && n.name != name {
				return fmt.Sprintf("%s sees %s as %v, not %v", n.name, name, got, s)
			}
		}
		return ""
	}
}

// form starts n members within window and waits until they converge.
func (c *cluster) form(n, seeds int, window, limit time.Duration) time.Duration {
	c.t.Helper()
	for i := range n {
		c.open(nodeName(i), nodeName(i), c.seeds(seeds))
		if window > 0 {
			time.Sleep(window / time.Duration(n))
		}
	}
	return c.within(limit, fmt.Sprintf("forming %d", n), c.converged)
}

// checkReplays compares each live node's replayed watch with its All.
func (c *cluster) checkReplays() {
	c.t.Helper()
	synctest.Sleep(10 * time.Millisecond)

	for _, n := range c.up() {
		n.mu.Lock()
		all := n.All()
		if len(all) != len(n.replay) {
			c.t.Errorf("%s: watch brought %d members, All has %d", n.name, len(n.replay), len(all))
		}

		for _, x := range all {
			if !reflect.DeepEqual(n.replay[x.Name], x) {
				c.t.Errorf("%s: watch brought %+v, All has %+v", n.name, n.replay[x.Name], x)
			}
		}
		n.mu.Unlock()
	}
}

// dump formats the event history, without attributes, for a failed test.
func (c *cluster) dump() string {
	var b strings.Builder
	for _, n := range c.nodes {
		if b.Len() > 100_000 {
			b.WriteString("…\n")
			break
		}

		fmt.Fprintf(&b, "%s (down %v): %+v\n", n.name, n.down, n.Stats())
		fmt.Fprintf(&b, "  engine %v\n", membership.MemberlistStates(n.Members))
		n.mu.Lock()

		for _, s := range n.log[max(0, len(n.log)-40):] {
			v := s.ev.Value
			fmt.Fprintf(&b, "  %9v op %d %s %v boot %s %v rev %d stale %v degraded %v\n",
				s.at.Round(time.Millisecond), s.ev.Op, s.ev.Key, v.State, v.Boot, v.Addr, v.Revision, v.Stale,
				v.Degraded)
		}
		n.mu.Unlock()
	}

	return b.String()
}

func udpAddr(a netip.AddrPort) net.Addr { return net.UDPAddrFromAddrPort(a) }

// forEachSeed runs f with scale.N(n) seeds; -short sets n to 1.
func forEachSeed(t *testing.T, n int, f func(t *testing.T, seed uint64)) {
	t.Helper()
	if testing.Short() {
		n = 1
	}
	for seed := range scale.Seeds(t, n) {
		t.Run(fmt.Sprintf("seed=%d", seed), func(t *testing.T) { f(t, seed) })
	}
}

// nightlyScale is the scale at which tests grow in size as well as in number of runs.
const nightlyScale = 10

// sized returns small below scale 1, and full otherwise.
func sized[T any](small, full T) T {
	if scale.Factor() < 1 {
		return small
	}
	return full
}

// longQuiet is how long a test lets a cluster run to see that nothing more happens.
var longQuiet = scale.ForRace(time.Minute, 15*time.Second)

// until is within for a condition without a reason.
func (c *cluster) until(limit time.Duration, what string, ok func() bool) {
	c.t.Helper()
	c.within(limit, what, func() string {
		if !ok() {
			return "not so"
		}
		return ""
	})
}

func (c *cluster) must(err error) {
	c.t.Helper()
	if err != nil {
		c.t.Fatal(err)
	}
}

// logTo logs to b, which may be read once the member is closed.
func logTo(b *strings.Builder) func(*membership.Config) {
	return func(cfg *membership.Config) { cfg.Logger = slog.New(slog.NewTextHandler(b, nil)) }
}
