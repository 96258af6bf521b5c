// Package memnet is a lossy network in memory. Each of its hosts is a clusterparts.Network with stream connections,
// listeners and packet sockets; links between hosts have latency, jitter and loss, and can be cut one way or both;
// hosts can be paused and crash.
//
// It runs in real time and inside testing/synctest bubbles, where latency costs nothing. There a [Net] must be made,
// used and closed within one bubble. It has no goroutine of its own: what is delayed waits in one timer.
//
// What happens to the nth packet on a link, or the nth segment of the streams on it, is a function of Config.Seed,
// the names of the two hosts and n. In which order goroutines send is not memnet's to decide.
package memnet

import (
	"cmp"
	"container/heap"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"
)

// Config says how a network behaves. The zero value is a network that loses nothing and delays nothing.
type Config struct {
	Seed uint64 // of all random decisions; any value
	Link Link   // quality of every link that SetLink has not given its own

	Window int // bytes that a stream takes in one direction before its reader has read any; 0: 256 KiB
	// Connections that wait for Accept at one listener; more are silently dropped, as Linux does. 0: 128.
	Backlog int
	Queue   int // packets that wait at one socket, or at a paused host; more are dropped. 0: 512
	// After which a dial to silence fails with ETIMEDOUT, if its context does not end earlier; 0: 10 s.
	DialTimeout time.Duration
	// After which a connection whose peer cannot be reached fails with ETIMEDOUT, as keep-alive would do; 0: 30 s.
	Timeout time.Duration
}

// Link is the quality of one direction between two hosts. A host's link to itself is always perfect.
type Link struct {
	Latency time.Duration // the least time from one end to the other
	// Up to so much is added, evenly distributed. 0: a hundredth of Latency, since no real link has a constant delay,
	// and code that only works with one must not pass. Negative: nothing.
	Jitter time.Duration

	Loss      float64 // chance that a packet is lost; a stream's segment arrives late instead, as if sent again
	Duplicate float64 // chance that a packet arrives twice; streams: no effect
	// Chance that a packet is overtaken by later ones; without it, jitter does not change the order. Streams: no
	// effect.
	Reorder float64
}

// Retransmission times of streams, as Linux has them.
const (
	rto    = 200 * time.Millisecond // for data; doubles with each loss
	synRTO = time.Second            // for the first segment of a dial; doubles
	maxRTO = 4 * time.Second
)

// Stats counts what a network did since New.
type Stats struct {
	Packets, PacketBytes uint64 // sent
	Lost                 uint64 // packets lost by chance
	Blocked              uint64 // packets lost to a cut, a crashed host, or for want of a socket
	Overflow             uint64 // packets lost to a full queue
	Duplicated           uint64 // packets delivered twice
	Dials, Streams       uint64 // dials begun; connections made
	Closed               uint64 // connections that are closed on both sides
	StreamBytes          uint64 // written to streams
	Retransmits          uint64 // stream segments delayed by chance
}

// Net is a network. Its methods are safe for concurrent use and take effect at once.
type Net struct {
	cfg   Config
	start time.Time

	// mu guards everything below, and all hosts, links, connections and sockets. It is held for short work in memory
	// only.
	mu      sync.Mutex
	hosts   map[string]*Host
	byAddr  map[netip.Addr]*Host
	links   map[[2]*Host]*link
	quality Link
	group   map[*Host][]int // of the partition; nil: none
	pairs   map[*pair]bool  // connections that are not closed on both sides
	serial  uint64          // of pairs
	stats   Stats
	closed  bool

	events       eventHeap
	seq          uint64
	timer        *time.Timer // nil, or armed, or its function is about to run
	timerRunning sync.WaitGroup
}

// New makes a network without hosts.
func New(cfg Config) *Net {
	cfg.Window = cmp.Or(max(cfg.Window, 0), 256<<10)
	cfg.Backlog = cmp.Or(max(cfg.Backlog, 0), 128)
	cfg.Queue = cmp.Or(max(cfg.Queue, 0), 512)
	cfg.DialTimeout = cmp.Or(max(cfg.DialTimeout, 0), 10*time.Second)
	cfg.Timeout = cmp.Or(max(cfg.Timeout, 0), 30*time.Second)
	return &Net{
		cfg: cfg, start: time.Now(), quality: cfg.Link,
		hosts: map[string]*Host{}, byAddr: map[netip.Addr]*Host{}, links: map[[2]*Host]*link{}, pairs: map[*pair]bool{},
	}
}

// Host returns the host of that name, and makes it where there is none. The first host made has the addresses
// 10.77.0.1 and fd77::1, the next 10.77.0.2, and so on. Names may be dialled like addresses.
func (n *Net) Host(name string) *Host {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.ensureHost(name)
}

func (n *Net) ensureHost(name string) *Host {
	h := n.hosts[name]
	if h == nil {
		k := len(n.hosts) + 1
		v6 := [16]byte{0: 0xfd, 1: 0x77, 13: byte(k >> 16), 14: byte(k >> 8), 15: byte(k)}
		h = &Host{
			net:       n,
			name:      name,
			addr:      netip.AddrFrom4([4]byte{10, 77 + byte(k>>16), byte(k >> 8), byte(k)}),
			addr6:     netip.AddrFrom16(v6),
			listeners: map[netip.AddrPort]*listener{},
			sockets:   map[netip.AddrPort]*socket{},
			dials:     map[*dial]bool{},
			port:      firstPort,
		}

		n.hosts[name], n.byAddr[h.addr], n.byAddr[h.addr6] = h, h, h
	}

	return h
}

// SetLink sets the quality of the link from one host to another, in that direction only.
func (n *Net) SetLink(from, to string, q Link) {
	n.mu.Lock()
	defer n.mu.Unlock()
	l := n.linkBetween(n.ensureHost(from), n.ensureHost(to))
	l.override = &q
}

// SetLinks sets the quality of all links, also of those that SetLink was called for.
func (n *Net) SetLinks(q Link) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.quality = q
	for _, l := range n.links {
		l.override = nil
	}
}

// Partition lets only hosts that share a group reach each other. Hosts that are in no group form a group of their own;
// a host in two groups reaches both. It replaces an earlier partition and does not change cuts.
func (n *Net) Partition(groups ...[]string) {
	n.mu.Lock()
	defer n.mu.Unlock()

	n.group = map[*Host][]int{}
	for i, g := range groups {
		for _, name := range g {
			h := n.ensureHost(name)
			n.group[h] = append(n.group[h], i)
		}
	}

	n.topologyChanged()
}

// Cut cuts the link from one host to another, in that direction only, until Mend or Heal.
func (n *Net) Cut(from, to string) { n.setCut(from, to, true) }

// Mend undoes Cut.
func (n *Net) Mend(from, to string) { n.setCut(from, to, false) }

func (n *Net) setCut(from, to string, cut bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.linkBetween(n.ensureHost(from), n.ensureHost(to)).cut = cut
	n.topologyChanged()
}

// Heal ends the partition and all cuts. Hosts that are paused or have crashed remain so.
func (n *Net) Heal() {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.group = nil
	for _, l := range n.links {
		l.cut = false
	}
	n.topologyChanged()
}

// Stats returns what the network has done so far.
func (n *Net) Stats() Stats {
	n.mu.Lock()
	defer n.mu.Unlock()

	stats := n.stats
	stats.Closed = stats.Streams - uint64(len(n.pairs))
	return stats
}

// Close ends the network: every call that waits returns, every socket is closed, and nothing more is delivered.
func (n *Net) Close() error {
	n.mu.Lock()
	if !n.closed {
		n.closed = true
		for _, h := range n.hosts {
			h.closeSockets(net.ErrClosed)
		}
		n.events = nil
		if n.timer != nil && n.timer.Stop() {
			n.timer = nil
			n.timerRunning.Done()
		}
	}
	n.mu.Unlock()

	n.timerRunning.Wait()
	return nil
}

// topologyChanged is called when a link or host is cut, mended, paused, resumed, crashed or restarted.
func (n *Net) topologyChanged() {
	for _, p := range n.sortedPairs() {
		p.recheckLinks()
	}
}

// sortedPairs returns the connections in the order in which they were made: map order must decide nothing.
func (n *Net) sortedPairs() []*pair {
	out := make([]*pair, 0, len(n.pairs))
	for p := range n.pairs {
		out = append(out, p)
	}
	slices.SortFunc(out, func(a, b *pair) int { return cmp.Compare(a.serial, b.serial) })
	return out
}

// elapsed is the time since New.
func (n *Net) elapsed() time.Duration { return time.Since(n.start) }

type event struct {
	at  time.Duration
	seq uint64 // of two at the same time, the one scheduled first runs first
	run func()
}

type eventHeap []event

func (h eventHeap) Len() int { return len(h) }
func (h eventHeap) Less(i, j int) bool {
	return h[i].at < h[j].at || h[i].at == h[j].at && h[i].seq < h[j].seq
}
func (h eventHeap) Swap(i, j int) { h[i], h[j] = h[j], h[i] }
func (h *eventHeap) Push(x any)   { *h = append(*h, x.(event)) }
func (h *eventHeap) Pop() any {
	old := *h
	e := old[len(old)-1]
	old[len(old)-1] = event{}
	*h = old[:len(old)-1]
	return e
}

// scheduleEvent calls run at the given time, with mu held.
func (n *Net) scheduleEvent(at time.Duration, run func()) {
	if n.closed {
		return
	}
	n.seq++
	heap.Push(&n.events, event{at, n.seq, run})
	if n.events[0].seq == n.seq {
		n.armTimer()
	}
}

// armTimer sets the timer for the first event. A timer whose function is about to run arms itself.
func (n *Net) armTimer() {
	wait := max(n.events[0].at-n.elapsed(), 0)
	switch {
	case n.timer == nil:
		n.timerRunning.Add(1)
		n.timer = time.AfterFunc(wait, n.runDueEvents)
	case n.timer.Stop():
		n.timer.Reset(wait)
	}
}

func (n *Net) runDueEvents() {
	defer n.timerRunning.Done()
	n.mu.Lock()
	defer n.mu.Unlock()

	n.timer = nil
	for now := n.elapsed(); len(n.events) > 0 && n.events[0].at <= now; {
		heap.Pop(&n.events).(event).run()
	}

	if len(n.events) > 0 {
		n.armTimer()
	}
}

func (n *Net) String() string { return fmt.Sprintf("memnet(seed %d)", n.cfg.Seed) }
