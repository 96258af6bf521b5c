package raftstore_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/testing/porttest"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
)

func voterNames(s *raftstore.Store) (out []string) {
	for _, p := range s.Peers() {
		if !p.Learner {
			out = append(out, p.Name)
		}
	}
	return out
}

// Discovery forms a cluster, marks learners and removes peers.
func TestDiscover(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, ctx context.Context) {
		c := raftstoretest.Empty(t)
		alone := func(cfg *raftstore.Config) { cfg.Join = nil }
		for range 3 {
			c.Add(func(cfg *raftstore.Config) { cfg.BootstrapExpect, cfg.Join = 3, nil })
		}

		time.Sleep(5 * time.Second)
		if n := clusterIDs(c); len(n) != 0 {
			t.Fatal("they know of nobody, and form a cluster")
		}

		learner := c.Add(alone)
		run, stop := context.WithCancel(ctx)

		hints := map[string]raftstore.Peer{}
		for _, n := range c.Names() {
			hints[n] = raftstore.Peer{Name: n, Addr: c.Node(n).Addr(), Learner: n == learner}
		}

		watch := func(m map[string]raftstore.Peer) clusterparts.Watch[raftstore.Peer] {
			var ps []raftstore.Peer
			for _, p := range m {
				ps = append(ps, p)
			}
			return clusterparts.Of(raftstore.Peer.Key, ps...)
		}

		ended := make(chan error, 8)
		follow := func(w clusterparts.Watch[raftstore.Peer]) {
			for _, s := range c.Stores() {
				go func() { ended <- s.Discover(run, w) }()
			}
		}

		follow(watch(hints))
		c.Ready()
		mustPut(t, ctx, c.Node(learner), "k", "v")
		time.Sleep(10 * time.Second)
		if got := voterNames(c.Leader()); len(got) != 3 || slices.Contains(got, learner) {
			t.Errorf("voters: %v", got)
		}

		stop()
		for range 4 {
			if err := <-ended; err != nil {
				t.Errorf("Discover ended with %v", err)
			}
		}

		// Absence removes nobody; Gone does.
		run, stop = context.WithCancel(ctx)
		gone := c.Follower().Stats().Name
		follow(watch(map[string]raftstore.Peer{gone: {Name: gone, Gone: true}}))
		c.Until("it is removed", func() bool { return len(c.Leader().Peers()) == 3 })
		c.Until("it knows", func() bool { return errors.Is(c.Node(gone).Err(), raftstore.ErrRemoved) })
		mustPut(t, ctx, c.Leader(), "k2", "v")
		if got := voterNames(c.Leader()); len(got) != 2 || slices.Contains(got, gone) {
			t.Errorf("voters: %v", got)
		}

		stop()
		for range 4 {
			if err := <-ended; err != nil && !errors.Is(err, raftstore.ErrRemoved) {
				t.Errorf("Discover ended with %v", err)
			}
		}
	})
}

// Thousands of hints are all processed. Invalid ones are counted and do not affect the others.
func TestDiscoverMany(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, ctx context.Context) {
		var out lockedBuffer
		c := raftstoretest.Empty(t)
		for range 2 {
			c.Add(func(cfg *raftstore.Config) {
				cfg.BootstrapExpect, cfg.Join = 2, nil
				cfg.Logger = slog.New(slog.NewTextHandler(&out, nil))
			})
		}

		hints := []raftstore.Peer{
			{Name: "a bad name", Addr: netip.MustParseAddrPort("10.9.9.9:1")},
			{Name: "nowhere", Addr: netip.MustParseAddrPort("0.0.0.0:1")},
			{Name: "portless", Host: "db.example"},
		}
		for i := range 3000 {
			hints = append(hints, raftstore.Peer{Name: fmt.Sprint("gone", i), Gone: true})
		}

		for _, n := range c.Names() {
			hints = append(hints, raftstore.Peer{Name: n, Addr: c.Node(n).Addr()})
		}

		run, stop := context.WithCancel(ctx)
		var wg sync.WaitGroup
		for _, s := range c.Stores() {
			wg.Go(func() {
				if err := s.Discover(run, clusterparts.Of(raftstore.Peer.Key, hints...)); err != nil {
					t.Error(err)
				}
			})
		}

		c.Ready()
		for _, s := range c.Stores() {
			if n := s.Stats().PeersRefused; n != 3 {
				t.Errorf("%d hints were refused", n)
			}
		}

		if n := strings.Count(out.String(), "ignoring an invalid peer"); n != 6 {
			t.Errorf("%d were logged", n)
		}

		stop()
		wg.Wait()
	})
}

// An address with a DNS name is as good as any other: in Config, in Peers and in a hint.
func TestNamedAddresses(t *testing.T) {
	at := porttest.Addr(t)
	named := "localhost" + strings.TrimPrefix(at, "127.0.0.1")

	ctx := timeoutContext(t, realTimeout)
	a := openStore(t, raftstore.Config{Name: "a", BootstrapExpect: 1, Listen: at, Advertise: named})
	if err := a.WaitReady(ctx); err != nil { // Peers is empty until then
		t.Fatal(err)
	}

	b := openStore(t, raftstore.Config{Name: "b"})
	run, stop := context.WithCancel(ctx)
	defer stop()

	var wg sync.WaitGroup
	defer wg.Wait()

	wg.Go(func() { _ = b.Discover(run, clusterparts.Of(raftstore.Peer.Key, a.Peers()...)) })
	if err := b.WaitReady(ctx); err != nil {
		t.Error(err)
	}

	stop()
	waitInRealTime(t, "both nodes list both", func() bool { return len(a.Peers()) == 2 && len(b.Peers()) == 2 })
	for _, s := range []*raftstore.Store{a, b} {
		want := []raftstore.Peer{{Name: "a", Host: named}, {Name: "b", Host: b.Addr().String(), Addr: b.Addr()}}
		got := s.Peers()
		for i := range got {
			got[i].Learner = false // b, at first
		}
		if !slices.Equal(got, want) {
			t.Errorf("%+v, want %+v", got, want)
		}
	}
}

// All nodes come back at other addresses, which only Discover knows.
func TestNewAddresses(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, ctx context.Context) {
		c := raftstoretest.New(t, 3)
		mustPut(t, ctx, c.Any(), "k", "v")
		move := func(names ...string) {
			for _, n := range names {
				c.Stop(n)
			}
			for _, n := range names {
				c.Move(n)
				c.Restart(n)
			}
		}

		// A single moved node reconnects without help, because it knows the others' addresses.
		one := c.Follower().Stats().Name
		old := c.Node(one).Addr()
		move(one)
		c.Ready()
		if c.Node(one).Addr() == old {
			t.Fatal("it has not moved")
		}

		wantValue(t, ctx, c.Node(one), "k", "v")
		c.Until("the configuration has the new address", func() bool {
			return slices.ContainsFunc(c.Leader().Peers(), func(p raftstore.Peer) bool {
				return p.Name == one && p.Addr == c.Node(one).Addr()
			})
		})

		move(c.Names()...)
		time.Sleep(5 * time.Second)

		run, stop := context.WithCancel(ctx)
		for _, s := range c.Stores() {
			go func() { _ = s.Discover(run, c.Peers()) }()
		}

		c.Ready()
		wantValue(t, ctx, c.Any(), "k", "v")
		mustPut(t, ctx, c.Any(), "k2", "v")

		c.Until("the configuration has the new addresses", func() bool {
			for _, p := range c.Leader().Peers() {
				if p.Addr != c.Node(p.Name).Addr() {
					return false
				}
			}
			return true
		})

		stop()
	})
}

// A node that lost its directory rejoins with a new ID, becomes a voter, and replaces its old ID.
func TestWipedDirectory(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, ctx context.Context) {
		c := raftstoretest.New(t, 3)
		mustPut(t, ctx, c.Any(), "k", "v")
		name := c.Follower().Stats().Name
		id := c.Node(name).Stats().ID
		c.Kill(name)
		mustPut(t, ctx, c.Leader(), "k2", "v")
		c.Wipe(name)
		c.Restart(name)

		s := c.Node(name)
		if s.Stats().ID == id {
			t.Fatal("it has the same ID")
		}

		c.Ready()
		wantValue(t, ctx, s, "k2", "v")
		c.Until("three voters of three peers", func() bool {
			st := c.Leader().Stats()
			return st.Voters == 3 && st.Peers == 3
		})

		// It does vote: without the other follower there is a majority.
		for _, n := range c.Names() {
			if n != name && n != c.Leader().Stats().Name {
				c.Stop(n)
				break
			}
		}

		mustPut(t, ctx, s, "k3", "v")
	})
}

// A dead voter stays a voter.
func TestDeadVoterStays(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, ctx context.Context) {
		c := raftstoretest.New(t, 3)
		c.Kill(c.Follower().Stats().Name)
		time.Sleep(fullOrQuick(time.Minute, 15*time.Second))
		if got := voterNames(c.Leader()); len(got) != 3 {
			t.Errorf("voters: %v", got)
		}
	})
}

// A node catches up promptly after a long absence.
func TestQuickReturn(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, ctx context.Context) {
		c := raftstoretest.New(t, 3)
		name := c.Follower().Stats().Name
		c.Kill(name)
		time.Sleep(fullOrQuick(2*time.Minute, 25*time.Second))
		rev := mustPut(t, ctx, c.Leader(), "k", "v")
		c.Restart(name)
		begin := time.Now()
		if err := c.Node(name).WaitRevision(ctx, rev); err != nil {
			t.Fatal(err)
		}

		if d := time.Since(begin); d > time.Second {
			t.Errorf("caught up after %v", d)
		}
	})
}

// Idle nodes cause little traffic, with or without a cluster.
func TestIdleIsQuiet(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, ctx context.Context) {
		c := raftstoretest.Empty(t)
		for range 2 {
			c.Add(func(cfg *raftstore.Config) { cfg.BootstrapExpect = 3 })
		}

		measure := func(what string) {
			t.Helper()
			before := c.Traffic()
			period := fullOrQuick(time.Minute, 5*time.Second)
			time.Sleep(period)
			rate := float64(c.Traffic()-before) / period.Seconds()
			t.Logf("%s send %.0f bytes a second", what, rate)
			if rate > 64<<10 {
				t.Errorf("%s send %.0f bytes a second", what, rate)
			}
		}

		measure("two that wait for a third")
		c.Add(func(cfg *raftstore.Config) { cfg.BootstrapExpect = 3 })
		c.Ready()
		measure("three that are idle")
		c.Kill(c.Follower().Stats().Name)
		measure("two that miss a third")
		c.Kill(c.Follower().Stats().Name)
		measure("one that misses two")
	})
}
