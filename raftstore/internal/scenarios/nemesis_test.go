package scenarios

import (
	"context"
	"errors"
	"math/rand"
	"slices"
	"syscall"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/raftstore"
)

// nemesis breaks one thing at a time, two at most, and repairs it.
type nemesis struct {
	*run
	rng   *rand.Rand
	extra []string // nodes that were added
	own   *client
}

// fault is a way to break a cluster.
type fault struct {
	name string
	do   func(n *nemesis, victim string)
}

var allFaults = []fault{
	{"slow return paths", (*nemesis).slowReturn},
	{"split", (*nemesis).split},
	{"isolated", (*nemesis).isolate},
	{"one-way cuts", (*nemesis).oneWay},
	{"pause", (*nemesis).pause},
	{"crash", func(n *nemesis, v string) { n.down(v, n.c.Crash) }},
	{"kill", func(n *nemesis, v string) { n.down(v, n.c.Kill) }},
	{"slow disk", (*nemesis).slowDisk},
	{"failing disk", (*nemesis).failDisk},
	{"transfer", (*nemesis).transfer},
	{"learner joins and leaves", (*nemesis).changeMembership},
	{"wiped", (*nemesis).wipe},
	{"all crash", (*nemesis).allCrash},
	{"left behind", (*nemesis).leftBehind},
	{"crawling network", (*nemesis).slowAllLinks},
}

func (n *nemesis) injectFault(s fault) {
	victim := n.voters()[n.rng.Intn(len(n.voters()))]
	if n.rng.Intn(2) == 0 {
		victim = n.leader()
	}
	s.do(n, victim)
	n.c.Heal()
	n.Faults = append(n.Faults, s.name)
}

// sleepBetween sleeps for a random number of milliseconds in [low, high).
func (n *nemesis) sleepBetween(low, high int) {
	time.Sleep(time.Duration(low+n.rng.Intn(high-low)) * time.Millisecond)
}

func (n *nemesis) voters() []string {
	return slices.DeleteFunc(n.c.Names(), func(s string) bool { return slices.Contains(n.extra, s) })
}

func (n *nemesis) others(name string) []string {
	return slices.DeleteFunc(n.c.Names(), func(s string) bool { return s == name })
}

func (n *nemesis) leader() string {
	for _, s := range n.c.Stores() {
		if st := s.Stats(); st.Leading && !slices.Contains(n.extra, st.Name) {
			return st.Name
		}
	}
	return n.voters()[0]
}

// slowReturn creates two simultaneous leaders by delaying all replies to the old one. It then writes through the new
// leader and reads through the old. The old leader either transfers leadership or is cut off. A cut alone produces the
// overlap in only one of twenty tries, too rarely to catch a read that skips its leadership check.
func (n *nemesis) slowReturn(string) {
	for range 3 {
		if n.twoLeaders(n.rng.Intn(2) == 0) {
			return
		}
		n.c.Heal()
		n.c.Leader()
	}
}

func (n *nemesis) twoLeaders(cut bool) bool {
	old := n.c.Node(n.leader())
	if old == nil {
		return false
	}

	name, first := old.Stats().Name, old.Stats().Term
	others := n.others(name)
	n.rng.Shuffle(len(others), func(i, j int) { others[i], others[j] = others[j], others[i] })

	// Raft has at most two messages in flight per node. Fast replies let the leader keep its leadership; the others
	// arrive late.
	for i, o := range others {
		late := 45 * time.Millisecond
		if cut && i >= len(others)/2 {
			late = 280 * time.Millisecond
		}
		n.c.Delay(o, name, late)
	}

	n.sleepBetween(200, 500)
	ctx, cancel := context.WithTimeout(context.Background(), 400*time.Millisecond)
	defer cancel()

	if cut {
		for _, o := range others {
			n.c.Cut(name, o)
		}
	} else {
		go func() { _ = old.TransferLeadership(ctx, "") }() // ends with ctx, or the store
	}

	for ; ctx.Err() == nil && old.Stats().Leading; time.Sleep(time.Millisecond) {
		var next *raftstore.Store
		for _, s := range n.c.Stores() {
			if st := s.Stats(); st.Leading && st.Term > first && s != old {
				next = s
			}
		}

		if next == nil {
			continue
		}

		n.count("two leaders")
		if n.own.put(ctx, next) != nil || !old.Stats().Leading {
			return false
		}

		n.count("writes while there were two leaders")
		for range 3 {
			ctx, cancel := context.WithTimeout(context.Background(), 30*time.Millisecond)
			_ = n.own.list(ctx, old)
			cancel()
		}

		n.sleepBetween(50, 300)
		return true
	}

	return false
}

func (n *nemesis) split(string) {
	names := n.c.Names()
	n.rng.Shuffle(len(names), func(i, j int) { names[i], names[j] = names[j], names[i] })
	k := 1 + n.rng.Intn(len(names)-1)
	n.partitionNodes(names[:k], names[k:])
	n.sleepBetween(100, 1200)
}

func (n *nemesis) isolate(victim string) {
	n.partitionNodes([]string{victim}, n.others(victim))
	n.sleepBetween(100, 1200)
}

func (n *nemesis) oneWay(victim string) {
	for _, o := range n.others(victim) {
		if n.rng.Intn(2) == 0 {
			n.c.Cut(victim, o)
		} else {
			n.c.Cut(o, victim)
		}
	}
	n.sleepBetween(100, 1200)
}

func (n *nemesis) pause(victim string) {
	n.c.Pause(victim)
	n.sleepBetween(50, 1200)
	n.c.Resume(victim)
}

func (n *nemesis) down(victim string, end func(string)) {
	end(victim)
	n.sleepBetween(20, 1000)
	n.c.Restart(victim)
}

func (n *nemesis) slowDisk(victim string) {
	n.c.SlowDisk(victim, time.Duration(5+n.rng.Intn(200))*time.Millisecond)
	n.sleepBetween(200, 1000)
	n.c.SlowDisk(victim, 0)
}

func (n *nemesis) failDisk(victim string) {
	s := n.c.Node(victim)
	n.c.FailDisk(victim, []error{syscall.EIO, syscall.ENOSPC, syscall.EROFS}[n.rng.Intn(3)])
	n.sleepBetween(100, 1000)
	n.c.FailDisk(victim, nil)

	if err := s.Err(); err != nil {
		n.count("nodes that a disk stopped")
		if !errors.Is(err, raftstore.ErrStorage) {
			n.reportViolation("%s has stopped with a failing disk: %v", victim, err)
		}
	}

	n.c.Stop(victim)
	n.c.Restart(victim)
}

func (n *nemesis) transfer(string) {
	for range 2 + n.rng.Intn(4) {
		if s := n.c.Node(n.leader()); s != nil {
			ctx, cancel := context.WithTimeout(context.Background(), time.Second)
			if s.TransferLeadership(ctx, "") == nil {
				n.count("transfers")
			}
			cancel()
		}
		n.sleepBetween(50, 300)
	}
}

// changeMembership adds learners, which are promoted if that gives an odd number of voters. It takes an old node down
// meanwhile, and then removes the new nodes.
func (n *nemesis) changeMembership(victim string) {
	if len(n.extra) > 0 {
		n.transfer("")
		return
	}

	before := len(n.voters())
	more := 1 + n.rng.Intn(2)
	for range more {
		n.extra = append(n.extra, n.c.Add(func(cfg *raftstore.Config) { cfg.Learner = more == 1 }))
	}

	for end := time.Now().Add(time.Duration(2+5*(more-1)) * time.Second); time.Now().Before(end); n.sleepBetween(50,
		200) {
		if s := n.c.Node(n.leader()); s != nil && s.Stats().Voters > before {
			break
		}
	}

	if n.rng.Intn(2) == 0 {
		n.c.Kill(victim)
		n.sleepBetween(50, 500)
		n.c.Restart(victim)
		n.sleepBetween(50, 500)
	}

	if s := n.c.Node(n.leader()); s != nil && s.Stats().Voters > before {
		n.count("learners promoted")
	}

	var gone []raftstore.Peer
	for _, x := range n.extra {
		gone = append(gone, raftstore.Peer{Name: x, Gone: true})
	}

	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()

	for _, s := range n.c.Stores() {
		go func() { _ = s.Discover(ctx, clusterparts.Of(raftstore.Peer.Key, gone...)) }() // ends with ctx, or its store
	}

	removed := false
	for end := time.Now().Add(5 * time.Second); !removed && time.Now().Before(end); n.sleepBetween(20, 50) {
		s := n.c.Node(n.leader())
		removed = s != nil && s.Stats().Leading && s.Stats().Peers == before
	}

	if removed {
		n.count("removed")
		for _, x := range n.extra {
			n.c.Stop(x)
		}
	}

	cancel()
}

// wipe erases a node's disk. The node rejoins as a learner with a new identity.
func (n *nemesis) wipe(victim string) {
	n.waitHealthy()
	n.c.Crash(victim)
	n.c.Wipe(victim)
	n.sleepBetween(20, 300)
	n.c.Restart(victim)
	n.sleepBetween(300, 800)
	n.waitHealthy() // a second one may be lost only then
	n.count("wiped nodes vote again")
}

// waitHealthy waits until the expected nodes are voters and have caught up.
func (n *nemesis) waitHealthy() {
	n.c.Until("all are members and have caught up", func() bool {
		s := n.c.Node(n.leader())
		if s == nil {
			return false
		}

		st := s.Stats()
		if !st.Leading {
			return false
		}

		have := map[string]bool{}
		for _, p := range s.Peers() {
			have[p.Name] = !p.Learner
		}

		for _, v := range n.voters() {
			o := n.c.Node(v)
			if o == nil || !have[v] || o.Stats().Applied+5 < st.Applied {
				return false
			}
		}

		return true
	})
}

func (n *nemesis) allCrash(string) {
	names := n.c.Names()
	down := slices.DeleteFunc(slices.Clone(names), func(s string) bool { return n.c.Node(s) == nil })
	for _, v := range down {
		n.c.Crash(v)
	}
	n.sleepBetween(20, 200)
	for _, v := range down {
		n.c.Restart(v)
	}
}

// leftBehind isolates a node until the others have truncated the entries that it lacks, so that it needs a snapshot.
func (n *nemesis) leftBehind(string) {
	victim := n.c.Follower().Stats().Name
	n.partitionNodes([]string{victim}, n.others(victim))

	pad := make([]byte, 500)
	for range 60 {
		ctx, cancel := context.WithTimeout(context.Background(), 500*time.Millisecond)
		if s := n.c.Node(n.leader()); s != nil {
			_, _ = s.Put(ctx, "pad", pad)
		}
		cancel()
	}

	n.sleepBetween(300, 600)
	n.c.Heal()

	before := uint64(0)
	if s := n.c.Node(victim); s != nil {
		before = s.Stats().Restored
		n.sleepBetween(400, 900)
		if s.Stats().Restored > before {
			n.count("snapshots installed")
		}
	}
}

// slowAllLinks gives each link a different delay while leadership moves back and forth.
func (n *nemesis) slowAllLinks(string) {
	for _, a := range n.c.Names() {
		for _, b := range n.c.Names() {
			if a != b {
				n.c.Delay(a, b, time.Duration(n.rng.Intn(60))*time.Millisecond)
			}
		}
	}
	n.transfer("")
}
