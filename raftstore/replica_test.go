package raftstore_test

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"math/rand/v2"
	"path/filepath"
	"strconv"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest/disk"
	"github.com/clusterparts/clusterparts/raftstore/wal"
)

var appliedFile = filepath.Join("data", "applied")

// wantLocalValue checks that each kind of local read finds "k" as the only key.
func wantLocalValue(t *testing.T, s *raftstore.Store, value string) {
	t.Helper()
	if !s.Stats().Synced {
		t.Fatal("the replica is not synced")
	}

	wantValue(t, t.Context(), s, "k", value, raftstore.Local())
	wantValue(t, t.Context(), s, "k", value, raftstore.MinRevision(1))
	if keys, err := clusterparts.Collect(t.Context(), watchLocally(s)); err != nil || len(keys) != 1 {
		t.Fatalf("a watch has %v, %v", keys, err)
	}
}

func watchLocally(s *raftstore.Store) clusterparts.Watch[raftstore.KV] {
	return func(ctx context.Context) iter.Seq2[clusterparts.Event[raftstore.KV], error] {
		return s.Watch(ctx, raftstore.Range{}, raftstore.Local())
	}
}

// wantLocalReadsToWait checks that each kind of local read waits until its context ends.
func wantLocalReadsToWait(t *testing.T, s *raftstore.Store) {
	t.Helper()
	soon := func() context.Context { return timeoutContext(t, 10*time.Millisecond) }
	errs := map[string]error{"WaitRevision": s.WaitRevision(soon(), 0)}
	_, errs["Get"] = s.Get(soon(), "k", raftstore.Local())
	_, errs["MinRevision"] = s.Get(soon(), "k", raftstore.MinRevision(1))
	_, errs["Count"] = s.Count(soon(), raftstore.Range{}, raftstore.Local())
	_, errs["Query"] = s.Query(soon(), raftstore.Query{}, raftstore.Local())
	_, errs["Holds"] = s.Holds(soon(), nil, raftstore.Local())
	_, errs["Watch"] = clusterparts.Collect(soon(), watchLocally(s))

	for call, err := range errs {
		if !errors.Is(err, raftstore.ErrNoLeader) || !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("%s: %v", call, err)
		}
	}
	if s.Stats().Synced {
		t.Error("the replica claims to be synced")
	}
}

// strandLeader returns the name of a leader that is cut off. It has applied k=old, and has k=lost only in its log.
func strandLeader(t *testing.T, ctx context.Context, c *raftstoretest.Cluster) string {
	t.Helper()
	s := c.Leader()
	mustPut(t, ctx, s, "k", "old")
	c.Partition([]string{s.Stats().Name})

	_, err := s.Put(timeoutContext(t, 10*time.Millisecond), "k", []byte("lost"))
	if !errors.Is(err, raftstore.ErrUnknownOutcome) {
		t.Fatal(err)
	}

	return s.Stats().Name
}

func TestRestartedNodeServesWithoutMajority(t *testing.T) {
	for how, stop := range map[string]func(*testing.T, *raftstoretest.Cluster, string){
		"Close": func(_ *testing.T, c *raftstoretest.Cluster, name string) { c.Stop(name) },
		"Shutdown": func(t *testing.T, c *raftstoretest.Cluster, name string) {
			if err := c.Node(name).Shutdown(timeoutContext(t, time.Second)); err != nil {
				t.Fatal(err)
			}
			c.Stop(name)
		},
		"full disk": func(_ *testing.T, c *raftstoretest.Cluster, name string) {
			c.Disk(name).SetCapacity(c.Disk(name).Used())
			c.Stop(name)
			c.Disk(name).SetCapacity(0)
		},
		"Inspect": func(t *testing.T, c *raftstoretest.Cluster, name string) {
			c.Stop(name)
			if _, err := raftstore.Inspect(dirOf(c, name)); err != nil {
				t.Fatal(err)
			}
		},
		"power loss without a leader": func(_ *testing.T, c *raftstoretest.Cluster, name string) {
			time.Sleep(2 * time.Second)
			c.Crash(name)
		},
	} {
		t.Run(how, func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T, ctx context.Context) {
				c := raftstoretest.New(t, 3)
				name := strandLeader(t, ctx, c)
				stop(t, c, name)
				c.Restart(name)
				wantLocalValue(t, c.Node(name), "old")

				c.Crash(name)
				c.Restart(name)
				wantLocalValue(t, c.Node(name), "old")
			})
		})
	}
}

func TestIdleNodesServeAfterPowerLoss(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, ctx context.Context) {
		c := raftstoretest.New(t, 3)
		c.Add(func(cfg *raftstore.Config) { cfg.Learner = true })
		c.Ready()
		mustPut(t, ctx, c.Leader(), "k", "older")
		raftstore.SnapshotAndEmptyLog(t, c.Leader())
		mustPut(t, ctx, c.Leader(), "k", "old")
		time.Sleep(600 * time.Millisecond)

		c.Partition([]string{"n0"}, []string{"n1"}, []string{"n2"})
		for _, name := range c.Names() {
			c.Crash(name)
			c.Restart(name)
			wantLocalValue(t, c.Node(name), "old")
		}
	})
}

func TestEmptyNodeIsNotSynced(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, ctx context.Context) {
		c := raftstoretest.New(t, 1)
		mustPut(t, ctx, c.Leader(), "k", "old")
		c.Partition([]string{"n0"})
		name := c.Add(nil)
		wantLocalReadsToWait(t, c.Node(name))

		waiting, ended := c.Node(name), make(chan error)
		go func() { ended <- waiting.WaitRevision(ctx, 0) }()
		time.Sleep(time.Second)
		c.Stop(name)
		if err := <-ended; !errors.Is(err, clusterparts.ErrClosed) {
			t.Errorf("a read that waits at Close: %v", err)
		}

		c.Restart(name)
		wantLocalReadsToWait(t, c.Node(name))
		c.Heal()
		wantValue(t, ctx, c.Node(name), "k", "old", raftstore.Local())
	})
}

// The seal of the first stop must not cover what the node applies afterwards.
func TestLocalReadsWaitAfterCrashAmidWrites(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, ctx context.Context) {
		c := raftstoretest.New(t, 3)
		name := strandLeader(t, ctx, c)
		c.Stop(name)
		c.Ready()
		c.Heal()
		c.Restart(name)
		mustPut(t, ctx, c.Node(name), "k", "new")
		c.Partition([]string{name})
		c.Kill(name)

		for range 2 { // a clean stop does not remove the doubt
			c.Restart(name)
			s := c.Node(name)
			wantLocalReadsToWait(t, s)
			wantValue(t, ctx, s, "k", "old", raftstore.AtRevision(s.Revision()))
			c.Stop(name)
		}

		c.Heal()
		c.Restart(name)
		wantValue(t, ctx, c.Node(name), "k", "new", raftstore.Local())
	})
}

// An older version opens the log and may apply more of it, but leaves the record as it is.
func TestOlderVersionBreaksTheSeal(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, ctx context.Context) {
		c := raftstoretest.New(t, 3)
		name := strandLeader(t, ctx, c)
		c.Stop(name)

		log, err := wal.Open(wal.Config{Dir: filepath.Join("data", "wal"), FS: c.Disk(name)})
		if err != nil {
			t.Fatal(err)
		}
		if err := log.Close(); err != nil {
			t.Fatal(err)
		}

		c.Restart(name)
		wantLocalReadsToWait(t, c.Node(name))
	})
}

func TestRaftCatchesUpWithTheReplay(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, ctx context.Context) {
		c := raftstoretest.New(t, 3)
		leader, name := c.Leader(), c.Follower().Stats().Name
		mustPut(t, ctx, leader, "k", "older")
		index, term := raftstore.Applied(leader)
		rev := mustPut(t, ctx, c.Node(name), "k", "old")
		c.Stop(name)
		other := c.Follower()
		c.Partition([]string{leader.Stats().Name})
		c.Restart(name)

		// Raft now learns of only a part of what was replayed.
		s := c.Node(name)
		replayed := s.Stats().Entries
		if err := raftstore.SendEmptyAppend(leader, other, s, term, index, term, index); err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Millisecond)
		if got := s.Stats(); got.Entries != replayed || got.Revision != rev {
			t.Errorf("%d entries and revision %d, want %d and %d", got.Entries, got.Revision, replayed, rev)
		}
		if err := raftstore.TakeSnapshot(s); !errors.Is(err, raft.ErrNothingNewToSnapshot) {
			t.Errorf("a snapshot ahead of Raft: %v", err)
		}

		c.Heal()
		mustPut(t, ctx, s, "k", "new")
		raftstore.SnapshotAndEmptyLog(t, s)
	})
}

func TestWritesCauseNoSyncOfTheRecord(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, ctx context.Context) {
		c := raftstoretest.New(t, 1)
		var writes, syncs atomic.Int32
		c.Disk("n0").Intercept(func(op disk.Op) disk.Fault {
			if op.Name == appliedFile && op.Kind == disk.Write {
				writes.Add(1)
			} else if op.Name == appliedFile {
				syncs.Add(1)
			}
			return disk.Fault{}
		})

		for range 200 {
			mustPut(t, ctx, c.Any(), "k", "v")
			time.Sleep(5 * time.Millisecond)
		}
		if writes.Load() > 20 || syncs.Load() != 0 {
			t.Errorf("%d writes and %d syncs during 200 puts", writes.Load(), syncs.Load())
		}

		time.Sleep(5 * time.Second)
		if syncs.Load() != 1 {
			t.Errorf("%d syncs while idle", syncs.Load())
		}
	})
}

// A node with a sealed record starts, catches up by the log or by a snapshot, applies writes and stops. It loses power
// at each change of its disk in turn.
func TestLocalReadsAfterCrashAtEachStep(t *testing.T) {
	scale.Gate(t)
	for seed := range seeds(t, 10) {
		for _, bySnapshot := range []bool{false, true} {
			hasCrashed := true
			for step := int32(1); hasCrashed && !t.Failed(); step++ {
				hasCrashed = false
				t.Run(fmt.Sprint(seed, bySnapshot, step), func(t *testing.T) {
					inVirtualTime(t, func(t *testing.T, ctx context.Context) {
						hasCrashed = crashReplicaAt(t, ctx, step, seed, bySnapshot)
					})
				})
			}
		}
	}
}

func crashReplicaAt(t *testing.T, ctx context.Context, step int32, seed int, bySnapshot bool) (hasCrashed bool) {
	rng := rand.New(rand.NewPCG(uint64(seed), uint64(step)))
	c := raftstoretest.New(t, 3, raftstoretest.Seed(rng.Int64()))
	name := strandLeader(t, ctx, c)
	shown := c.Node(name).Revision()
	c.Stop(name)

	leader := c.Leader()
	mustPut(t, ctx, leader, "k", "new")
	if bySnapshot {
		raftstore.SnapshotAndEmptyLog(t, leader)
	}

	// Only the disk loses power here. A node outlives a snapshot that it cannot store, so stop waiting for it.
	powered, cutPower := context.WithCancel(ctx)
	defer cutPower()

	var changes atomic.Int32
	c.Disk(name).Intercept(func(op disk.Op) disk.Fault {
		if op.Kind.Changes() && changes.Add(1) == step {
			cutPower()
			return disk.Fault{Err: disk.ErrPowerLost}
		}
		return disk.Fault{}
	})

	c.Heal()
	cfg := dirOf(c, name)
	cfg.Network, cfg.Listen = c.Network(name), c.Addr(name)
	if s, err := raftstore.Open(cfg); err == nil { // Restart would replace the interceptor
		_ = s.WaitReady(powered) // it may crash first
		for i := range 3 {
			time.Sleep(time.Duration(rng.IntN(700)) * time.Millisecond)
			mustPut(t, ctx, leader, "k", strconv.Itoa(i))
		}
		_ = s.WaitReady(powered)
		_ = s.Close()
		shown = max(shown, s.Revision())
	}

	hasCrashed = changes.Load() >= step
	if !hasCrashed && shown != leader.Revision() {
		t.Fatalf("without a crash the node has reached only revision %d", shown)
	}
	if changes.Load() == 0 {
		t.Fatal("no change of the disk was intercepted")
	}

	c.Partition([]string{name})
	c.Crash(name)
	c.Restart(name)

	s := c.Node(name)
	switch kv, err := s.Get(timeoutContext(t, time.Millisecond), "k", raftstore.Local()); {
	case hasCrashed && errors.Is(err, raftstore.ErrNoLeader):
	case err != nil || kv.Mod < shown || string(kv.Value) == "lost":
		t.Errorf("%q of revision %d, %v; the node had shown revision %d", kv.Value, kv.Mod, err, shown)
	}

	c.Heal()
	want, _, leaderErr := leader.Hash(ctx, 0)
	if got, _, err := s.Hash(ctx, 0); got != want || err != nil || leaderErr != nil {
		t.Errorf("the hash is %x, %v; the leader has %x, %v", got, err, want, leaderErr)
	}

	return hasCrashed
}
