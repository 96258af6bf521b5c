package membershiptest

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/internal/memnet"
	"github.com/clusterparts/clusterparts/membership"
)

// Patience bounds how long a Cluster waits for anything before it fails the test.
const Patience = time.Minute

const port = 7946

// Cluster is a set of members, named n0, n1 and so on, each on its own simulated host. All methods are safe for
// concurrent use. The methods fail the test if a named member does not exist or does not start.
type Cluster struct {
	t         testing.TB
	net       *memnet.Net
	seed      int64
	link      memnet.Link // restored by Heal
	configure func(*membership.Config)

	mu      sync.Mutex
	hosts   int
	members map[string]*member
	loss    float64
	delays  map[[2]string]time.Duration // by the names of the hosts
}

type member struct {
	host     *memnet.Host
	cfg      membership.Config
	instance *membership.Members // the latest boot; nil before the first
	paused   bool
}

func (m *member) isRunning() bool { return m.instance != nil && m.instance.Err() == nil }

// Option changes how a Cluster is made.
type Option func(*Cluster)

// Seed seeds the network's random loss and jitter. The members' own randomness, from math/rand, is not affected.
// Default 1.
func Seed(seed int64) Option { return func(c *Cluster) { c.seed = seed } }

// Link sets the quality of the network. A packet takes latency plus up to jitter, and is lost with probability loss, 0
// to 1; stream data is delayed instead of lost. Defaults: 100 µs, 100 µs and 0.
func Link(latency, jitter time.Duration, loss float64) Option {
	return func(c *Cluster) { c.link = memnet.Link{Latency: latency, Jitter: jitter, Loss: loss} }
}

// Configure changes each member's Config before it is opened.
func Configure(f func(*membership.Config)) Option { return func(c *Cluster) { c.configure = f } }

// Empty returns a cluster without members; use Add to start them.
func Empty(t testing.TB, opts ...Option) *Cluster {
	t.Helper()
	c := &Cluster{
		t: t, seed: 1, link: memnet.Link{Latency: 100 * time.Microsecond, Jitter: 100 * time.Microsecond},
		members: map[string]*member{}, delays: map[[2]string]time.Duration{},
	}
	for _, f := range opts {
		f(c)
	}

	c.loss = c.link.Loss
	c.net = memnet.New(memnet.Config{Seed: uint64(c.seed), Link: c.link})
	t.Cleanup(c.closeMembers)

	return c
}

// New starts a cluster of n members, and waits until their views have converged.
func New(t testing.TB, n int, opts ...Option) *Cluster {
	t.Helper()
	c := Empty(t, opts...)
	for range n {
		c.Add(nil)
	}
	c.WaitConverged()
	return c
}

// Add starts one more member, and returns without waiting for it to join. mod may be nil, and may change the name. If
// Seeds and SeedsFunc are nil, each start uses all other members as seeds. With empty, non-nil Seeds the member starts
// its own cluster.
func (c *Cluster) Add(mod func(*membership.Config)) *membership.Members {
	c.t.Helper()
	c.mu.Lock()
	m := &member{host: c.net.Host(fmt.Sprint("n", c.hosts))}
	c.hosts++
	c.mu.Unlock()

	m.cfg = membership.Config{
		Name: m.host.Name(), Cluster: "test", Network: m.host, Listen: netip.AddrPortFrom(m.host.Addr(), port).String(),
		Insecure: true, // the network stays in the process, also if the test wraps it
		Preset:   membership.Local, RejoinInterval: time.Second,
	}
	for _, f := range []func(*membership.Config){c.configure, mod} {
		if f != nil {
			f(&m.cfg)
		}
	}

	c.mu.Lock()
	taken := c.members[m.cfg.Name] != nil
	if !taken {
		c.members[m.cfg.Name] = m
	}
	c.mu.Unlock()

	if taken {
		c.t.Fatalf("there is a member %q already", m.cfg.Name)
	}

	return c.startMember(m)
}

// startMember starts a member that is down.
func (c *Cluster) startMember(m *member) *membership.Members {
	c.t.Helper()
	c.mu.Lock()

	cfg := m.cfg
	if cfg.Seeds == nil && cfg.SeedsFunc == nil {
		for _, o := range c.members {
			if o != m && o.instance != nil {
				cfg.Seeds = append(cfg.Seeds, o.instance.Addr().String())
			}
		}
	}
	c.mu.Unlock()

	m.host.Restart()
	run, err := membership.Open(cfg)
	if err != nil {
		c.t.Fatalf("opening %s: %v", cfg.Name, err)
	}

	c.mu.Lock()
	defer c.mu.Unlock()

	m.instance = run
	return run
}

func (c *Cluster) closeMembers() {
	var wg sync.WaitGroup
	for _, m := range c.Members() {
		wg.Go(func() { _ = m.Close() })
	}
	wg.Wait()
	_ = c.net.Close()
}

// Names returns the sorted names of every member, including the members that are down.
func (c *Cluster) Names() []string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Sorted(maps.Keys(c.members))
}

func (c *Cluster) mustFindMember(name string) *member {
	c.t.Helper()
	c.mu.Lock()
	m := c.members[name]
	c.mu.Unlock()
	if m == nil {
		c.t.Fatalf("there is no member %q", name)
	}
	return m
}

// Member returns the named member, or nil if it has crashed or the test has closed it.
func (c *Cluster) Member(name string) *membership.Members {
	c.t.Helper()
	m := c.mustFindMember(name)
	c.mu.Lock()
	defer c.mu.Unlock()
	if !m.isRunning() {
		return nil
	}
	return m.instance
}

// Members returns the running members, sorted by name.
func (c *Cluster) Members() []*membership.Members { return c.runningMembers(true) }

// runningMembers returns the running members, including the paused ones if paused is set.
func (c *Cluster) runningMembers(paused bool) []*membership.Members {
	c.mu.Lock()
	defer c.mu.Unlock()
	var out []*membership.Members
	for _, name := range slices.Sorted(maps.Keys(c.members)) {
		if m := c.members[name]; m.isRunning() && (paused || !m.paused) {
			out = append(out, m.instance)
		}
	}
	return out
}

// Until waits until f returns true. After Patience it fails the test, with what as the description.
func (c *Cluster) Until(what string, f func() bool) {
	c.t.Helper()
	tick := time.NewTicker(5 * time.Millisecond)
	defer tick.Stop()
	for end := time.Now().Add(Patience); !f(); <-tick.C {
		if time.Now().After(end) {
			c.t.Fatalf("waited %v: %s%s", Patience, what, c.describeViews())
		}
	}
}

// describeViews formats each running member's view for a failure message.
func (c *Cluster) describeViews() string {
	var b strings.Builder
	for _, m := range c.Members() {
		fmt.Fprintf(&b, "\n%s sees", m.Self().Name)
		for _, x := range m.All() {
			fmt.Fprintf(&b, " %s %v (boot %s, revision %d)", x.Name, x.State, x.Boot, x.Revision)
		}
	}
	return b.String()
}

// WaitConverged waits until all views are equal and complete. Each running, unpaused member must see every other such
// member as alive, with its latest boot, address and attributes, and no further member as up. After Crash or Pause,
// WaitConverged therefore waits until the failure is detected everywhere.
//
// WaitConverged ignores partitions: it returns at once before a partition is detected, and times out afterwards.
func (c *Cluster) WaitConverged() {
	c.t.Helper()
	c.Until("all see one another, and nobody else", func() bool {
		all := c.runningMembers(false)
		var want []membership.Member
		for _, m := range all {
			want = append(want, m.Self())
		}

		for _, m := range all {
			seen := slices.DeleteFunc(m.All(), func(x membership.Member) bool { return !x.State.Up() })
			if !m.Stats().Synced || !slices.EqualFunc(seen, want, sameMemberState) {
				return false
			}
		}

		return true
	})
}

// sameMemberState compares two views of one member. Equal revisions imply equal attributes.
func sameMemberState(a, b membership.Member) bool {
	return a.Name == b.Name && a.Boot == b.Boot && a.Addr == b.Addr && a.State == b.State && a.Revision == b.Revision &&
		a.Stale == b.Stale
}

// Partition lets only members of the same group reach each other. Members that are in no group form a group of their
// own.
func (c *Cluster) Partition(groups ...[]string) {
	c.t.Helper()
	hosts := make([][]string, len(groups))
	for i, g := range groups {
		for _, name := range g {
			hosts[i] = append(hosts[i], c.mustFindMember(name).host.Name())
		}
	}
	c.net.Partition(hosts...)
}

// Cut drops all traffic from one member to another, in that direction only. If there are further members, indirect
// probes keep both alive.
func (c *Cluster) Cut(from, to string) {
	c.t.Helper()
	c.net.Cut(c.mustFindMember(from).host.Name(), c.mustFindMember(to).host.Name())
}

// Delay sets the latency from one member to another, in that direction only.
func (c *Cluster) Delay(from, to string, d time.Duration) {
	c.t.Helper()
	ends := [2]string{c.mustFindMember(from).host.Name(), c.mustFindMember(to).host.Name()}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.delays[ends] = d
	c.net.SetLink(ends[0], ends[1], memnet.Link{Latency: d, Loss: c.loss})
}

// Loss sets the probability of packet loss on all links, 0 to 1.
func (c *Cluster) Loss(p float64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.loss = p
	link := c.link
	link.Loss = p
	c.net.SetLinks(link)
	for ends, d := range c.delays {
		c.net.SetLink(ends[0], ends[1], memnet.Link{Latency: d, Loss: p})
	}
}

// Heal ends partitions, cuts, delays and Loss.
func (c *Cluster) Heal() {
	c.mu.Lock()
	defer c.mu.Unlock()
	clear(c.delays)
	c.loss = c.link.Loss
	c.net.SetLinks(c.link)
	c.net.Heal()
}

// Pause stops a member's network traffic until Resume. The member's timers keep running, so it sees the other members
// fail.
func (c *Cluster) Pause(name string) { c.setMemberPaused(name, true) }

// Resume ends Pause.
func (c *Cluster) Resume(name string) { c.setMemberPaused(name, false) }

func (c *Cluster) setMemberPaused(name string, paused bool) {
	c.t.Helper()
	m := c.mustFindMember(name)
	c.mu.Lock()
	defer c.mu.Unlock()

	m.paused = paused
	if paused {
		m.host.Pause()
	} else {
		m.host.Resume()
	}
}

// Crash stops a member as a power failure would, without notifying its peers.
func (c *Cluster) Crash(name string) {
	c.t.Helper()
	c.crashMember(name, memnet.Silent)
}

// Kill stops a member as kill -9 would: its machine stays up, closes the member's connections and refuses new ones.
// Among three or more members, the others notice a Kill much sooner than a Crash.
func (c *Cluster) Kill(name string) {
	c.t.Helper()
	c.crashMember(name, memnet.Reset)
}

func (c *Cluster) crashMember(name string, mode memnet.CrashMode) {
	c.t.Helper()
	m := c.mustFindMember(name)
	m.host.Crash(mode)
	c.mu.Lock()
	m.paused = false
	run := m.instance
	c.mu.Unlock()

	if run != nil {
		_ = run.Close()
	}
}

// Restart opens a member again, under its name, at its address and with the Config that it had: to the others it is a
// new Boot. A member that is up crashes first.
func (c *Cluster) Restart(name string) *membership.Members {
	c.t.Helper()
	c.Crash(name)
	return c.startMember(c.mustFindMember(name))
}

// Move is Restart at a new address, which is another port.
func (c *Cluster) Move(name string) *membership.Members {
	c.t.Helper()
	c.Crash(name)
	m := c.mustFindMember(name)
	c.mu.Lock()
	at := m.instance.Addr()
	m.cfg.Listen = netip.AddrPortFrom(at.Addr(), at.Port()+1).String()
	c.mu.Unlock()
	return c.startMember(m)
}
