package raftstore_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand"
	"slices"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest/disk"
)

func dirOf(c *raftstoretest.Cluster, name string) raftstore.Config {
	return raftstore.Config{Name: name, Dir: "data", FS: c.Disk(name)}
}

// Two of three nodes are lost. The third is recovered with all data, and others join it. If the two return after all,
// the clusters do not mix.
func TestRecover(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, ctx context.Context) {
		c := raftstoretest.New(t, 3)
		for i := range 50 {
			mustPut(t, ctx, c.Any(), fmt.Sprint("k", i), "v")
		}

		lease, err := c.Any().Grant(ctx, time.Hour)
		if err != nil {
			t.Fatal(err)
		}

		mustPut(t, ctx, c.Any(), "leased", "v", raftstore.OnLease(lease.ID()))
		rev := mustPut(t, ctx, c.Any(), "last", "v")
		old, was := c.Leader().Stats().Cluster, map[string]string{}
		for _, s := range c.Stores() {
			if err := s.WaitRevision(ctx, rev); err != nil {
				t.Fatal(err)
			}
			was[s.Stats().Name] = s.Stats().ID
		}

		for _, n := range c.Names() {
			c.Kill(n)
		}

		before, err := raftstore.Inspect(dirOf(c, "n1"))
		if err != nil || before.ID != was["n1"] || before.Cluster != old || before.Revision < rev ||
			!slices.Equal(before.Voters, c.Names()) {
			t.Fatalf("%+v, %v", before, err)
		}

		got, err := raftstore.RecoverWith(dirOf(c, "n1"), raftstore.RecoverOptions{KeepRevisions: true})
		if err != nil || got.ID == before.ID || got.Cluster == old || got.Revision != before.Revision ||
			got.Index != before.Index {
			t.Fatalf("%+v, %v", got, err)
		}

		c.Restart("n1")
		s := c.Node("n1")
		wantValue(t, ctx, s, "last", "v")
		wantValue(t, ctx, s, "leased", "v")
		mustPut(t, ctx, s, "new", "v")
		if st := s.Stats(); st.Cluster != got.Cluster || st.ID != got.ID || st.Voters != 1 || st.Peers != 1 {
			t.Errorf("%+v", st)
		}

		// The old ones were not lost.
		c.Restart("n0")
		c.Restart("n2")
		c.Until("the old cluster has a leader", func() bool {
			return c.Node("n0").Stats().Leader != "" && c.Node("n0").Stats().Cluster == old
		})

		mustPut(t, ctx, c.Node("n0"), "old", "v")
		run, stop := context.WithCancel(ctx)
		for _, s := range c.Stores() {
			go func() { _ = s.Discover(run, c.Peers()) }()
		}

		time.Sleep(fullOrQuick(30*time.Second, 5*time.Second))
		stop()
		if _, err := s.Get(ctx, "old"); !errors.Is(err, raftstore.ErrNotFound) {
			t.Errorf("the new cluster has what the old one wrote: %v", err)
		}
		if _, err := c.Node("n2").Get(ctx, "new"); !errors.Is(err, raftstore.ErrNotFound) {
			t.Errorf("the old cluster has what the new one wrote: %v", err)
		}

		if st := s.Stats(); st.Peers != 1 || st.Term < got.Term {
			t.Errorf("%+v", st)
		}

		// The operator decides for the new one.
		for _, n := range []string{"n0", "n2"} {
			c.Kill(n)
			c.Wipe(n)
			c.Restart(n)
		}

		c.Ready()
		c.Until("three vote", func() bool { return len(voterNames(s)) == 3 })
		for _, s := range c.Stores() {
			wantValue(t, ctx, s, "new", "v")
			if s.Stats().Cluster != got.Cluster {
				t.Error("another cluster")
			}
		}
	})
}

// The survivor was a partitioned leader with an uncommitted write. Recover commits it exactly once.
func TestRecoverCommitsTheLog(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, ctx context.Context) {
		c := raftstoretest.New(t, 3)
		lead := c.Leader()
		name := lead.Stats().Name
		mustPut(t, ctx, lead, "k", "v")
		c.Partition([]string{name})
		short, cancel := context.WithTimeout(ctx, 100*time.Millisecond)
		defer cancel()

		if _, err := lead.Put(short, "open", []byte("v")); !errors.Is(err, raftstore.ErrUnknownOutcome) {
			t.Fatal(err)
		}

		for _, n := range c.Names() {
			c.Kill(n)
		}

		c.Heal()
		best, most := "", raftstore.Copy{}
		for _, n := range c.Names() {
			got, err := raftstore.Inspect(dirOf(c, n))
			if err != nil {
				t.Fatal(err)
			}
			if best == "" || got.Term > most.Term || got.Term == most.Term && got.Index > most.Index {
				best, most = n, got
			}
		}

		if best != name {
			t.Fatalf("%s has the most, not %s", best, name)
		}

		if _, err := raftstore.Recover(dirOf(c, name)); err != nil {
			t.Fatal(err)
		}

		c.Restart(name)
		kv, err := c.Node(name).Get(ctx, "open")
		if err != nil || kv.Version != 1 {
			t.Errorf("%+v, %v", kv, err)
		}
	})
}

// Power is lost at each disk operation, once or twice. The directory must then be unchanged, refused or recovered, and
// running Recover again must complete without data loss.
func TestRecoverInterrupted(t *testing.T) {
	as, refused, done := 0, 0, 0
	for at := 0; done == 0 && at < 200; at += fullOrQuick(1, 5) {
		inVirtualTime(t, func(t *testing.T, ctx context.Context) {
			rng := rand.New(rand.NewSource(int64(at)))
			c := raftstoretest.New(t, fullOrQuick(3, 1), raftstoretest.Seed(int64(at)))
			for i := range 10 {
				mustPut(t, ctx, c.Any(), fmt.Sprint("k", i), "v")
			}

			name := c.Leader().Stats().Name
			id := c.Leader().Stats().ID
			for _, n := range c.Names() {
				c.Kill(n)
			}

			for range 1 + rng.Intn(2) {
				n := 0
				c.Disk(name).Intercept(func(op disk.Op) disk.Fault {
					if op.Kind.Changes() {
						n++
					}
					if n > at {
						return disk.Fault{Err: disk.ErrPowerLost}
					}
					return disk.Fault{}
				})

				_, err := raftstore.Recover(dirOf(c, name))
				if err == nil {
					done++
				} else if !errors.Is(err, raftstore.ErrStorage) {
					t.Errorf("at %d: %v", at, err)
				}

				c.Crash(name)
			}

			// Check the state that a restart would find.
			switch err := c.TryRestart(name); {
			case errors.Is(err, raftstore.ErrRecovering):
				refused++
			case err != nil:
				t.Errorf("at %d: %v", at, err)
			case c.Node(name).Stats().ID == id:
				as++
			default:
				done++
			}

			c.Kill(name)
			got, err := raftstore.Recover(dirOf(c, name))
			if err != nil {
				t.Fatalf("at %d: %v", at, err)
			}
			if got.ID == id {
				t.Errorf("at %d: the same ID", at)
			}

			c.Restart(name)
			for i := range 10 {
				wantValue(t, ctx, c.Node(name), fmt.Sprint("k", i), "v")
			}

			mustPut(t, ctx, c.Node(name), "new", "v")
		})
	}

	t.Logf("opens as it was %d times, is refused %d times", as, refused)
	if as == 0 || refused == 0 || done == 0 {
		t.Errorf("as it was %d, refused %d, done %d", as, refused, done)
	}
}

func TestRecoverRefuses(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, ctx context.Context) {
		c := raftstoretest.New(t, 1)
		empty := raftstoretest.Empty(t)
		lone := empty.Add(nil)
		_ = empty.Node(lone).Close()

		for name, x := range map[string]struct {
			cfg  raftstore.Config
			want error
		}{
			"no directory":  {raftstore.Config{Name: "a", Dir: "nowhere", FS: disk.New()}, raftstore.ErrNoStore},
			"no cluster":    {dirOf(empty, lone), raftstore.ErrNoStore},
			"another name":  {raftstore.Config{Name: "x", Dir: "data", FS: empty.Disk(lone)}, raftstore.ErrForeignDir},
			"running":       {dirOf(c, "n0"), raftstore.ErrDirInUse},
			"another group": {raftstore.Config{Name: lone, Dir: "data", Cluster: "x", FS: empty.Disk(lone)}, raftstore.ErrForeignDir},
		} {
			if _, err := raftstore.Inspect(x.cfg); !errors.Is(err, x.want) {
				t.Errorf("%s: inspecting: %v", name, err)
			}
			if _, err := raftstore.Recover(x.cfg); !errors.Is(err, x.want) {
				t.Errorf("%s: recovering: %v", name, err)
			}
		}

		var fe *clusterparts.FieldError
		if _, err := raftstore.Recover(raftstore.Config{}); !errors.As(err, &fe) {
			t.Error(err)
		}

		mustPut(t, ctx, c.Node("n0"), "k", "v")
	})
}
