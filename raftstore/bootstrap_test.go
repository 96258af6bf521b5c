package raftstore_test

import (
	"context"
	"errors"
	"math/rand"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest/disk"
)

func clusterIDs(c *raftstoretest.Cluster) map[string]bool {
	ids := map[string]bool{}
	for _, s := range c.Stores() {
		if id := s.Stats().Cluster; id != "" {
			ids[id] = true
		}
	}
	return ids
}

// Whatever happens while nodes find each other, they form one cluster or none.
func TestBootstrapNeverForks(t *testing.T) {
	for seed := range seeds(t, 60) {
		inVirtualTime(t, func(t *testing.T, ctx context.Context) {
			rng := rand.New(rand.NewSource(int64(seed)))
			expect := 2 + rng.Intn(3)
			c := raftstoretest.Empty(t, raftstoretest.Seed(int64(seed)))
			for range expect {
				c.Add(func(cfg *raftstore.Config) { cfg.BootstrapExpect = expect })
				time.Sleep(time.Duration(rng.Intn(50)) * time.Millisecond)
				if rng.Intn(2) == 0 {
					names := c.Names()
					a, b := names[rng.Intn(len(names))], names[rng.Intn(len(names))]
					c.Cut(a, b)
				}
			}

			for range 6 {
				names := c.Names()
				a := names[rng.Intn(len(names))]
				switch rng.Intn(5) {
				case 0:
					c.Crash(a)
					time.Sleep(time.Duration(rng.Intn(200)) * time.Millisecond)
					c.Restart(a)
				case 1:
					if c.Node(a).Stats().Cluster == "" { // nodes that are in a cluster are not wiped here
						c.Kill(a)
						c.Wipe(a)
						c.Restart(a)
					}
				case 2:
					c.Partition([]string{a})
				case 3:
					c.Heal()
				case 4:
					c.SlowDisk(a, time.Duration(rng.Intn(300))*time.Millisecond)
				}

				time.Sleep(time.Duration(rng.Intn(300)) * time.Millisecond)
				if n := clusterIDs(c); len(n) > 1 {
					t.Fatalf("seed %d: %d clusters", seed, len(n))
				}
			}

			c.Heal()
			for _, n := range c.Names() {
				c.SlowDisk(n, 0)
			}

			c.Ready()
			if n := clusterIDs(c); len(n) != 1 {
				t.Errorf("seed %d: %d clusters", seed, len(n))
			}

			mustPut(t, ctx, c.Any(), "k", "v")
			for _, s := range c.Stores() {
				wantValue(t, ctx, s, "k", "v")
			}
		})
	}
}

// A node with BootstrapExpect that finds an existing cluster joins it.
func TestLateNodeJoins(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, ctx context.Context) {
		c := raftstoretest.New(t, 3)
		mustPut(t, ctx, c.Any(), "k", "v")
		begin := time.Now()
		late := c.Add(func(cfg *raftstore.Config) { cfg.BootstrapExpect = 3 })
		plain := c.Add(nil)
		learner := c.Add(func(cfg *raftstore.Config) { cfg.Learner = true })
		c.Ready()
		t.Log("serves after", time.Since(begin))

		for _, n := range []string{late, plain, learner} {
			wantValue(t, ctx, c.Node(n), "k", "v")
			mustPut(t, ctx, c.Node(n), n, "v")
		}

		c.Until("votes", func() bool { return len(voterNames(c.Leader())) == 5 })
		t.Log("vote after", time.Since(begin))
		if got := voterNames(c.Leader()); slices.Contains(got, learner) {
			t.Errorf("the learner votes: %v", got)
		}

		time.Sleep(10 * time.Second)
		if got := voterNames(c.Leader()); slices.Contains(got, learner) {
			t.Errorf("the learner votes: %v", got)
		}

		if len(clusterIDs(c)) != 1 {
			t.Error("more than one cluster")
		}
	})
}

// Nodes of clusters with different names, or that were formed apart, do not mix.
func TestClustersDoNotMix(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, ctx context.Context) {
		c := raftstoretest.Empty(t)
		a := c.Add(func(cfg *raftstore.Config) { cfg.BootstrapExpect = 1 })
		b := c.Add(func(cfg *raftstore.Config) { cfg.BootstrapExpect, cfg.Cluster, cfg.Join = 1, "other", nil })
		c.Ready()
		stranger := c.Add(func(cfg *raftstore.Config) { cfg.Cluster = "third" })
		x := c.Add(func(cfg *raftstore.Config) { cfg.BootstrapExpect, cfg.Join = 1, nil })
		mustPut(t, ctx, c.Node(a), "k", "a")
		mustPut(t, ctx, c.Node(b), "k", "b")

		run, stop := context.WithCancel(ctx)
		for _, n := range []string{a, b, x} {
			go func() { _ = c.Node(n).Discover(run, c.Peers()) }()
		}

		time.Sleep(20 * time.Second)
		stop()
		wantValue(t, ctx, c.Node(a), "k", "a")
		wantValue(t, ctx, c.Node(b), "k", "b")

		for _, n := range []string{a, b, x} {
			if st := c.Node(n).Stats(); st.Peers != 1 {
				t.Errorf("%s has %d peers", n, st.Peers)
			}
		}

		if st := c.Node(stranger).Stats(); st.Cluster != "" {
			t.Errorf("the stranger joined %v", st.Cluster)
		}

		if len(clusterIDs(c)) != 3 {
			t.Error("clusters:", clusterIDs(c))
		}
	})
}

// A read that comes between the election and the leader's first entry must not wait for a timer.
func TestFirstReadFollowsTheElectionAtOnce(t *testing.T) {
	for range 10 {
		inVirtualTime(t, func(t *testing.T, ctx context.Context) {
			c := raftstoretest.Empty(t)
			began := time.Now()
			c.Add(func(cfg *raftstore.Config) {
				cfg.BootstrapExpect, cfg.Join = 1, nil
				cfg.HeartbeatTimeout = time.Minute
			})

			_, err := c.Stores()[0].Get(ctx, "/missing")
			if took := time.Since(began); !errors.Is(err, raftstore.ErrNotFound) || took >= time.Second {
				t.Errorf("the read took %v: %v", took, err)
			}
		})
	}
}

func withBootstrapExpect(n int) func(*raftstore.Config) {
	return func(cfg *raftstore.Config) { cfg.BootstrapExpect = n }
}

// Nodes that expect different numbers form no cluster. Stats.Waiting gives the reason for each wait.
func TestWaiting(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, ctx context.Context) {
		c := raftstoretest.Empty(t)
		wait := func(name string, words ...string) {
			t.Helper()
			got := ""
			c.Until("it waits: "+strings.Join(words, " "), func() bool {
				got = c.Node(name).Stats().Waiting
				return !slices.ContainsFunc(words, func(w string) bool { return !strings.Contains(got, w) })
			})
		}

		meetAtSecond := func(expect int) func(*raftstore.Config) {
			return func(cfg *raftstore.Config) { cfg.BootstrapExpect, cfg.Join = expect, []string{"n1:7000"} }
		}

		odd := c.Add(meetAtSecond(3))
		wait(odd, "for 3 nodes that expect 3", "none")
		a := c.Add(meetAtSecond(2))
		wait(odd, "same number", "here it is 3", "expects 2")
		wait(a, "same number", "here it is 2", odd+" expects 3")
		b := c.Add(meetAtSecond(2))
		time.Sleep(fullOrQuick(30*time.Second, 5*time.Second))
		if len(clusterIDs(c)) != 0 {
			t.Fatal("they form a cluster")
		}

		short, cancel := context.WithTimeout(ctx, time.Second)
		defer cancel()

		err := c.Node(a).WaitReady(short)
		if !errors.Is(err, raftstore.ErrNoLeader) || !errors.Is(err, context.DeadlineExceeded) ||
			!strings.Contains(err.Error(), "expects 3") {
			t.Error(err)
		}

		lone := c.Add(nil)
		wait(lone, "for a cluster to join", "3")
		c.Stop(odd)

		for _, n := range []string{a, b, lone} {
			if err := c.Node(n).WaitReady(ctx); err != nil {
				t.Fatal(err)
			}
			wait(n)
			if w := c.Node(n).Stats().Waiting; w != "" {
				t.Errorf("%s still waits %s", n, w)
			}
		}

		c.Restart(odd) // there is a cluster now
		defer startDiscovery(t, ctx, []raftstore.Peer{{Name: a, Addr: c.Node(a).Addr()}}, c.Node(odd))()

		c.Ready()
		if len(clusterIDs(c)) != 1 {
			t.Error(clusterIDs(c))
		}

		c.Kill(a)
		wait(b, "for a leader: 1 of 2 voters")
	})
}

// One cluster forms even if any node loses power at any disk operation.
func TestBootstrapInterrupted(t *testing.T) {
	whole := false
	victims, first := []string{"n0", "n1", "n2"}, fullOrQuick(0, firstSeed(t)%5)
	for at := first; !whole && at < 60; at += fullOrQuick(1, 5) {
		for _, victim := range fullOrQuick(victims, victims[at%3:][:1]) {
			inVirtualTime(t, func(t *testing.T, ctx context.Context) {
				c := raftstoretest.Empty(t, raftstoretest.Seed(int64(at)))
				for range 3 {
					c.Add(withBootstrapExpect(3))
				}

				var n atomic.Int32
				fell := make(chan struct{})
				c.Disk(victim).Intercept(func(op disk.Op) disk.Fault {
					if !op.Kind.Changes() {
						return disk.Fault{}
					}

					if k := n.Add(1); int(k) > at {
						if int(k) == at+1 {
							close(fell)
						}
						return disk.Fault{Err: disk.ErrPowerLost}
					}

					return disk.Fault{}
				})

				select {
				case <-fell:
				case <-time.After(2 * time.Second):
					whole = true
				}

				c.Crash(victim)
				time.Sleep(time.Duration(at%5) * 300 * time.Millisecond)
				c.Restart(victim)
				c.Ready()
				if n := clusterIDs(c); len(n) != 1 {
					t.Errorf("at %d on %s: %d clusters", at, victim, len(n))
				}

				mustPut(t, ctx, c.Node(victim), "k", "v")
				if got := voterNames(c.Leader()); len(got) != 3 {
					t.Errorf("at %d on %s: voters %v", at, victim, got)
				}
			})
		}
	}

	if !whole {
		t.Error("no run went through")
	}
}
