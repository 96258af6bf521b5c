package raftstore_test

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
)

// An idle follower sees a commit at once, not with Raft's next message.
func TestCommitsArePushed(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, ctx context.Context) {
		c := raftstoretest.New(t, 3)
		lead, follower := c.Leader(), c.Follower()
		var worst time.Duration
		for i := range fullOrQuick(50, 8) {
			time.Sleep(time.Second)
			rev := mustPut(t, ctx, lead, fmt.Sprint(i), "v")
			begin := time.Now()
			if err := follower.WaitRevision(ctx, rev); err != nil {
				t.Fatal(err)
			}
			worst = max(worst, time.Since(begin))
		}

		// In a burst each put carries the previous commit, and the last commit is pushed.
		for range fullOrQuick(50, 8) {
			time.Sleep(time.Second)
			var rev raftstore.Revision
			for i := range 10 {
				rev = mustPut(t, ctx, lead, fmt.Sprint(i), "w")
			}

			begin := time.Now()
			if err := follower.WaitRevision(ctx, rev); err != nil {
				t.Fatal(err)
			}

			worst = max(worst, time.Since(begin))
		}

		t.Log("worst", worst)
		if worst > 3*time.Millisecond { // a message takes up to 0.2 ms, Raft's own next one 10 to 20
			t.Errorf("a follower saw a commit after %v", worst)
		}
	})
}

// A leader writes while it sends. Its own copy counts for the majority only once it is on its disk.
func TestCommitWaitsForLeaderDisk(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, ctx context.Context) {
		c := raftstoretest.New(t, 3)
		lead, follower := c.Leader(), c.Follower()
		mustPut(t, ctx, lead, "x", "1")

		for _, n := range c.Names() {
			if s := c.Node(n); s != lead && s != follower {
				c.Stop(n)
			}
		}

		const slow = 100 * time.Millisecond
		c.SlowDisk(lead.Stats().Name, slow)
		began := time.Now()
		mustPut(t, ctx, lead, "x", "2")
		if took := time.Since(began); took < slow {
			t.Errorf("acknowledged after %v, with one copy on a disk", took)
		}
	})
}

// A deposed leader must not apply the new leader's commit index to its own uncommitted entries.
func TestDeposedLeaderCommitsNothing(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, ctx context.Context) {
		c := raftstoretest.New(t, 3)
		old := c.Leader()
		name := old.Stats().Name
		mustPut(t, ctx, old, "x", "1")
		time.Sleep(time.Second)
		last, term := raftstore.Applied(old)

		for _, n := range c.Names() {
			if n != name {
				c.Cut(name, n)
				c.Cut(n, name)
			}
		}

		late := make(chan error, 1)
		go func() { _, err := old.Put(ctx, "who", []byte("old"), raftstore.IfAbsent()); late <- err }()
		var next, third *raftstore.Store
		c.Until("a new leader", func() bool { next = c.Leader(); return next != old })
		mustPut(t, ctx, next, "who", "new", raftstore.IfAbsent())

		for _, s := range c.Stores() {
			if s != old && s != next {
				third = s
			}
		}

		c.Heal()
		c.Cut(next.Stats().Name, name) // so that the one message comes first
		if err := raftstore.SendEmptyAppend(next, third, old, next.Stats().Term, last, term, last+1); err != nil {
			t.Fatal(err)
		}

		c.Heal()
		if err := <-late; !errors.Is(err, raftstore.ErrConflict) {
			t.Errorf("the second who was to be first: %v", err)
		}

		wantValue(t, ctx, old, "who", "new")
	})
}

// The request that replaces the old leader's last entry has a commit index beyond that entry.
func TestReplacedEntryIsNotCommittedFirst(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, ctx context.Context) {
		c := raftstoretest.New(t, 3)
		old := c.Leader()
		name := old.Stats().Name
		c.SlowDisk(name, 5*time.Millisecond)
		mustPut(t, ctx, old, "x", "1")
		time.Sleep(time.Second)

		for _, n := range c.Names() {
			if n != name {
				c.Cut(name, n)
				c.Cut(n, name)
			}
		}

		late := make(chan error, 1)
		go func() { _, err := old.Put(ctx, "who", []byte("old"), raftstore.IfAbsent()); late <- err }()
		var next *raftstore.Store
		c.Until("a new leader", func() bool { next = c.Leader(); return next != old })
		mustPut(t, ctx, next, "who", "new", raftstore.IfAbsent())

		// This leader would repeat its first request, whose commit index is still low.
		c.Crash(next.Stats().Name)
		c.Restart(next.Stats().Name)
		mustPut(t, ctx, c.Node(next.Stats().Name), "x", "2")

		c.Heal()
		if err := <-late; !errors.Is(err, raftstore.ErrConflict) {
			t.Errorf("the second who was to be first: %v", err)
		}
		wantValue(t, ctx, old, "who", "new")
	})
}

// A heartbeat from a later term must not make a leader append entries in that term, where they would collide with the
// new leader's.
func TestHeartbeatOfALaterTerm(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, ctx context.Context) {
		c := raftstoretest.New(t, 3)
		lead, follower := c.Leader(), c.Follower()
		mustPut(t, ctx, lead, "x", "1")

		term := lead.Stats().Term
		if err := raftstore.SendEmptyAppend(follower, follower, lead, term+1, 0, 0, 0); err != nil {
			t.Fatal(err)
		}

		mustPut(t, ctx, lead, "x", "2")
		if got := raftstore.LastTerm(lead); got != fmt.Sprint(term) {
			t.Errorf("the leader of term %d has written an entry of term %s", term, got)
		}
	})
}
