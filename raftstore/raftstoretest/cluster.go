package raftstoretest

import (
	"context"
	"errors"
	"fmt"
	"math/rand"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/memnet"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest/disk"
	"github.com/clusterparts/clusterparts/raftstore/wal"
)

// Patience is how long a Cluster waits for a condition before it fails the test.
const Patience = time.Minute

const port = 7000

// Cluster is a set of nodes named n0, n1 and so on. A Cluster is safe for concurrent use. A method that cannot do its
// job fails the test.
type Cluster struct {
	t         testing.TB
	net       *memnet.Net
	rng       *rand.Rand
	configure func(*raftstore.Config)

	onDisk bool // set by OnDisk

	mu    sync.Mutex
	nodes map[string]*member
}

type member struct {
	name     string
	cfg      raftstore.Config
	host     *memnet.Host
	disk     *disk.Disk       // nil with OnDisk
	realDisk *disk.Over       // with OnDisk
	store    *raftstore.Store // nil: down
	port     int
	slow     time.Duration // delay of each synced write
	rate     int           // bytes a second of synced writes; 0: no limit
	skew     time.Duration // of its wall clock
	fail     error         // returned by each write
	resumed  chan struct{} // closed by Resume; nil unless the node is paused
}

// newDisk gives a node an empty disk. c.mu is held.
func (c *Cluster) newDisk(m *member) {
	if !c.onDisk {
		m.disk = disk.New()
		return
	}
	m.cfg.Dir, m.realDisk = c.t.TempDir(), disk.NewOver(wal.OS())
}

// Option configures a Cluster.
type Option func(*Cluster)

// Seed seeds the random behavior of the network and of disks in a crash. The default is 1.
func Seed(seed int64) Option {
	return func(c *Cluster) { c.rng = rand.New(rand.NewSource(seed)) }
}

// Configure changes each node's Config before it is opened.
func Configure(f func(*raftstore.Config)) Option {
	return func(c *Cluster) { c.configure = f }
}

// OnDisk gives each node a real directory below the test's TempDir instead of an in-memory disk. Power loss cannot be
// simulated there, so Crash acts like Kill.
func OnDisk() Option { return func(c *Cluster) { c.onDisk = true } }

// Empty returns a cluster without nodes. Use Add to start them.
func Empty(t testing.TB, opts ...Option) *Cluster {
	t.Helper()
	c := &Cluster{
		t:         t,
		rng:       rand.New(rand.NewSource(1)),
		configure: func(*raftstore.Config) {},
		nodes:     map[string]*member{},
	}
	for _, f := range opts {
		f(c)
	}

	c.net = memnet.New(memnet.Config{
		Seed:        c.rng.Uint64(),
		Link:        memnet.Link{Latency: 100 * time.Microsecond, Jitter: 100 * time.Microsecond},
		DialTimeout: 2 * time.Second,
		Timeout:     5 * time.Second,
	})
	if c.onDisk {
		t.TempDir() // registers the removal first, so that it runs after the nodes are closed
	}
	t.Cleanup(c.closeAllNodes)

	return c
}

// New starts a cluster of voters and waits until all are ready.
func New(t testing.TB, voters int, opts ...Option) *Cluster {
	t.Helper()
	c := Empty(t, opts...)
	for range voters {
		c.Add(func(cfg *raftstore.Config) { cfg.BootstrapExpect = voters })
	}
	c.Ready()
	return c
}

// Add opens one more node, which joins the others, and returns its name. mod may be nil.
func (c *Cluster) Add(mod func(*raftstore.Config)) string {
	c.t.Helper()
	c.mu.Lock()
	name := fmt.Sprint("n", len(c.nodes))

	m := &member{name: name, host: c.net.Host(name), port: port}
	m.cfg = raftstore.Config{
		Name:    name,
		Dir:     "data",
		Network: m.host,
		Listen:  fmt.Sprintf("%s:%d", m.host.Addr(), port),

		Insecure:         true, // the network stays in the process, also if the test wraps it
		SkipSurvivorWait: true, // until Wipe, since no node knows this address yet
	}
	for _, o := range c.nodes {
		m.cfg.Join = append(m.cfg.Join, fmt.Sprintf("%s:%d", o.host.Addr(), port))
	}

	slices.Sort(m.cfg.Join)
	c.newDisk(m)
	c.configure(&m.cfg)
	if mod != nil {
		mod(&m.cfg)
	}

	c.nodes[name] = m
	c.mu.Unlock()
	c.Restart(name)
	return name
}

func (c *Cluster) closeAllNodes() {
	var wg sync.WaitGroup
	for _, name := range c.Names() {
		c.Resume(name)
		if s := c.Node(name); s != nil {
			wg.Go(func() { _ = s.Close() })
		}
	}
	wg.Wait()
	_ = c.net.Close()
}

// Names returns the names of all nodes, sorted.
func (c *Cluster) Names() []string {
	c.mu.Lock()
	defer c.mu.Unlock()
	var out []string
	for n := range c.nodes {
		out = append(out, n)
	}
	slices.Sort(out)
	return out
}

func (c *Cluster) memberNamed(name string) *member {
	c.mu.Lock()
	defer c.mu.Unlock()
	m := c.nodes[name]
	if m == nil {
		c.t.Fatalf("there is no node %q", name)
	}
	return m
}

// Node returns a node's store, or nil while the node is down.
func (c *Cluster) Node(name string) *raftstore.Store {
	m := c.memberNamed(name)
	c.mu.Lock()
	defer c.mu.Unlock()
	return m.store
}

// Stores returns the stores of the running nodes, sorted by name.
func (c *Cluster) Stores() []*raftstore.Store {
	var out []*raftstore.Store
	for _, n := range c.Names() {
		if s := c.Node(n); s != nil {
			out = append(out, s)
		}
	}
	return out
}

// Addr returns a node's address, for a client's Servers.
func (c *Cluster) Addr(name string) string {
	m := c.memberNamed(name)
	c.mu.Lock()
	defer c.mu.Unlock()
	return fmt.Sprintf("%s:%d", m.host.Addr(), m.port)
}

// Network returns the network of a host that is not a node, for a client. [Cluster.Partition], [Cluster.Cut] and
// [Cluster.Delay] accept its name.
func (c *Cluster) Network(name string) clusterparts.Network { return c.net.Host(name) }

// Disk returns a node's disk, or nil with [OnDisk].
func (c *Cluster) Disk(name string) *disk.Disk {
	m := c.memberNamed(name)
	c.mu.Lock()
	defer c.mu.Unlock()
	return m.disk
}

// Any returns a random running node.
func (c *Cluster) Any() *raftstore.Store {
	c.t.Helper()
	all := c.Stores()
	if len(all) == 0 {
		c.t.Fatal("no node is up")
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	return all[c.rng.Intn(len(all))]
}

// Ready waits until all running nodes are ready.
func (c *Cluster) Ready() {
	c.t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), Patience)
	defer cancel()

	for _, n := range c.Names() {
		if s := c.Node(n); s != nil {
			if err := s.WaitReady(ctx); err != nil {
				c.t.Fatalf("%s is not ready: %v", n, err)
			}
		}
	}
}

// Until polls f until it returns true: every 5 ms, and later after a hundredth of the time that it has waited. what
// describes the condition in the failure message.
func (c *Cluster) Until(what string, f func() bool) {
	c.t.Helper()
	for began := time.Now(); !f(); {
		waited := time.Since(began)
		if waited > Patience {
			c.t.Fatalf("waited %v: %s", Patience, what)
		}
		time.Sleep(max(5*time.Millisecond, waited/100))
	}
}

// Leader waits for a leader and returns it. If several nodes claim to lead, it returns the one with the highest term.
func (c *Cluster) Leader() *raftstore.Store {
	c.t.Helper()
	var lead *raftstore.Store
	c.Until("a leader", func() bool {
		term := uint64(0)
		lead = nil
		for _, s := range c.Stores() {
			if st := s.Stats(); st.Leading && st.Term >= term && s.Err() == nil {
				lead, term = s, st.Term
			}
		}
		return lead != nil
	})

	return lead
}

// Follower returns a running node other than the leader.
func (c *Cluster) Follower() *raftstore.Store {
	c.t.Helper()
	lead := c.Leader()
	for _, s := range c.Stores() {
		if s != lead {
			return s
		}
	}
	c.t.Fatal("there is no follower")
	return nil
}

// Partition lets nodes communicate only within their group. Nodes that are in no group form a group of their own.
func (c *Cluster) Partition(groups ...[]string) { c.net.Partition(groups...) }

// Cut blocks traffic from one node to another, in that direction only.
func (c *Cluster) Cut(from, to string) { c.net.Cut(from, to) }

// Delay sets the latency from one node to another, in that direction only.
func (c *Cluster) Delay(from, to string, d time.Duration) {
	c.net.SetLink(from, to, memnet.Link{Latency: d})
}

// Heal ends partitions, cuts and delays.
func (c *Cluster) Heal() {
	c.net.Heal()
	c.net.SetLinks(memnet.Link{Latency: 100 * time.Microsecond, Jitter: 100 * time.Microsecond})
}

// Traffic returns the total bytes that the nodes have sent.
func (c *Cluster) Traffic() uint64 { return c.net.Stats().StreamBytes }

// Pause suspends a node's network and disk I/O until Resume. The node's timers keep running and its Store still accepts
// calls, because only a separate process could be stopped completely.
func (c *Cluster) Pause(name string) {
	m := c.memberNamed(name)
	c.mu.Lock()
	if m.resumed == nil {
		m.resumed = make(chan struct{})
	}
	c.mu.Unlock()
	m.host.Pause()
}

// Resume ends Pause.
func (c *Cluster) Resume(name string) {
	m := c.memberNamed(name)
	m.host.Resume()
	c.mu.Lock()
	defer c.mu.Unlock()
	if m.resumed != nil {
		close(m.resumed)
		m.resumed = nil
	}
}

// Stop resumes a node if it is paused, and closes it. Restart brings it back. A storage error from Close does not fail
// the test, since the test has injected it.
func (c *Cluster) Stop(name string) {
	c.t.Helper()
	c.Resume(name)
	if s := c.detachStore(name); s != nil {
		if err := s.Close(); err != nil && !errors.Is(err, raftstore.ErrStorage) {
			c.t.Errorf("closing %s: %v", name, err)
		}
	}
}

func (c *Cluster) detachStore(name string) *raftstore.Store {
	m := c.memberNamed(name)
	c.mu.Lock()
	defer c.mu.Unlock()
	s := m.store
	m.store = nil
	return s
}

// Crash stops a node as a power loss does: a random part of its unsynced writes is lost. ([disk.Disk.Crash] with nil
// loses all of them.)
func (c *Cluster) Crash(name string) {
	c.abortNode(name, func(d *disk.Disk) *disk.Disk {
		c.mu.Lock()
		defer c.mu.Unlock()
		return d.Crash(c.rng)
	})
}

// Kill stops a node as kill -9 does: all its writes survive.
func (c *Cluster) Kill(name string) { c.abortNode(name, (*disk.Disk).Kill) }

func (c *Cluster) abortNode(name string, end func(*disk.Disk) *disk.Disk) {
	m := c.memberNamed(name)
	s := c.detachStore(name)
	m.host.Crash(memnet.Reset)
	c.mu.Lock()
	d, real := m.disk, m.realDisk
	c.mu.Unlock()

	// Detach the disk first, so that Close cannot write to it.
	if real != nil {
		real = real.Kill()
	} else {
		d = end(d)
	}

	c.Resume(name)
	if s != nil {
		_ = s.Close()
	}

	c.mu.Lock()
	m.disk, m.realDisk = d, real
	c.mu.Unlock()
}

// Wipe gives a stopped node an empty disk. After Restart it joins through the other nodes as a new peer with its old
// name. Unlike a node from Add, it listens for an existing cluster before it forms one.
func (c *Cluster) Wipe(name string) {
	m := c.memberNamed(name)
	c.mu.Lock()
	defer c.mu.Unlock()
	c.newDisk(m)
	m.cfg.SkipSurvivorWait = false
	for _, o := range c.nodes {
		if a := fmt.Sprintf("%s:%d", o.host.Addr(), o.port); o != m && !slices.Contains(m.cfg.Join, a) {
			m.cfg.Join = append(m.cfg.Join, a)
		}
	}
}

// Move gives a node that is down another port.
func (c *Cluster) Move(name string) {
	m := c.memberNamed(name)
	c.mu.Lock()
	m.port++
	m.cfg.Listen = fmt.Sprintf("%s:%d", m.host.Addr(), m.port)
	c.mu.Unlock()
}

// SlowDisk delays each synced write of a node by d.
func (c *Cluster) SlowDisk(name string, d time.Duration) {
	m := c.memberNamed(name)
	c.mu.Lock()
	m.slow = d
	c.mu.Unlock()
}

// ThrottleDisk makes each write to a node's log take the time that its bytes need at this rate, beside the delay of
// [Cluster.SlowDisk]. 0 ends that. Use both to try a program against an overloaded store.
func (c *Cluster) ThrottleDisk(name string, bytesPerSecond int) {
	m := c.memberNamed(name)
	c.mu.Lock()
	m.rate = bytesPerSecond
	c.mu.Unlock()
}

// SkewClock sets a node's wall clock ahead by d, or behind if d is negative. That affects only the TTLs of keys. The
// skew outlasts restarts; 0 corrects the clock.
func (c *Cluster) SkewClock(name string, d time.Duration) {
	m := c.memberNamed(name)
	c.mu.Lock()
	m.skew = d
	c.mu.Unlock()
}

// skewedClock returns a node's Config.Now.
func (c *Cluster) skewedClock(m *member, now func() time.Time) func() time.Time {
	if now == nil {
		now = time.Now
	}

	return func() time.Time {
		c.mu.Lock()
		skew := m.skew
		c.mu.Unlock()
		return now().Add(skew)
	}
}

// FailDisk makes each write of a node fail with err. nil repairs the disk for the next Restart.
func (c *Cluster) FailDisk(name string, err error) {
	m := c.memberNamed(name)
	c.mu.Lock()
	m.fail = err
	c.mu.Unlock()
}

// Restart opens a node that is down, from its disk.
func (c *Cluster) Restart(name string) {
	c.t.Helper()
	if err := c.TryRestart(name); err != nil {
		c.t.Fatalf("opening %s: %v", name, err)
	}
}

// TryRestart is like Restart, but returns the error instead of failing the test.
func (c *Cluster) TryRestart(name string) error {
	m := c.memberNamed(name)
	fault := func(op disk.Op) disk.Fault {
		c.mu.Lock()
		slow, fail, held := m.slow, m.fail, m.resumed
		if m.rate > 0 && op.Kind == disk.WriteSync {
			slow += time.Duration(op.Len) * time.Second / time.Duration(m.rate)
		}
		c.mu.Unlock()

		if held != nil {
			<-held
		}
		if slow > 0 && (op.Kind == disk.WriteSync || op.Kind == disk.Sync) {
			time.Sleep(slow)
		}
		if fail != nil && op.Kind.Changes() && op.Kind != disk.Mkdir {
			return disk.Fault{Err: fail}
		}

		return disk.Fault{}
	}

	c.mu.Lock()
	cfg := m.cfg
	cfg.Now = c.skewedClock(m, cfg.Now)
	if m.realDisk != nil {
		m.realDisk.Intercept(fault)
		cfg.FS = m.realDisk
	} else {
		m.disk.Intercept(fault)
		cfg.FS = m.disk
	}
	c.mu.Unlock()

	s, err := raftstore.Open(cfg)
	if err != nil {
		return err
	}

	c.mu.Lock()
	defer c.mu.Unlock()

	if m.store != nil {
		return errors.Join(errors.New("the node is already running"), s.Close())
	}

	m.store = s
	return nil
}

// Peers returns a watch of the current nodes, for [raftstore.Store.Discover].
func (c *Cluster) Peers() clusterparts.Watch[raftstore.Peer] {
	var ps []raftstore.Peer
	for _, n := range c.Names() {
		m := c.memberNamed(n)
		p := raftstore.Peer{Name: n, Learner: m.cfg.Learner}
		if s := c.Node(n); s != nil {
			p.Addr, p.Host = s.Advertised(), s.AdvertisedHost()
		}
		ps = append(ps, p)
	}

	return clusterparts.Of(raftstore.Peer.Key, ps...)
}
