package raftstore_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/internal/mvcc"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
)

// Over its quota a store refuses only puts, and deleting is enough to recover.
func TestQuota(t *testing.T) {
	scale.Gate(t)

	inVirtualTime(t, func(t *testing.T, ctx context.Context) {
		const quota = 1 << 20
		c := raftstoretest.New(t, 3, raftstoretest.Configure(func(cfg *raftstore.Config) { cfg.Quota = quota }))
		c.Until("the quota is in force", func() bool { return c.Follower().Stats().Quota == quota })
		s := c.Follower()
		value := make([]byte, 10<<10)

		l, err := s.Grant(ctx, time.Hour)
		if err != nil {
			t.Fatal(err)
		}

		if _, err := s.Put(ctx, "leased", value, raftstore.OnLease(l.ID())); err != nil {
			t.Fatal(err)
		}

		n := 0
		for ; err == nil; n++ {
			_, err = s.Put(ctx, fmt.Sprint("k", n), value)
		}

		if !errors.Is(err, raftstore.ErrQuota) || n < 90 {
			t.Fatalf("put %d: %v", n, err)
		}

		at := s.Revision()
		for _, other := range c.Stores() {
			if _, err := other.Put(ctx, "k0", nil); !errors.Is(err, raftstore.ErrQuota) {
				t.Errorf("%s: %v", other.Stats().Name, err)
			}
		}

		del := raftstore.Op{Kind: raftstore.DeleteKey, Key: "k1"}
		full := raftstore.Op{
			Kind: raftstore.Nested,
			Txn:  &raftstore.Txn{Then: []raftstore.Op{{Kind: raftstore.PutKey, Key: "k2"}}},
		}
		if _, err := s.Txn(ctx, raftstore.Txn{Then: []raftstore.Op{del, full}}); !errors.Is(err, raftstore.ErrQuota) {
			t.Errorf("a nested put: %v", err)
		}

		if s.Revision() != at {
			t.Error("something was put")
		}

		// Overwriting is a put too. All other operations work, except for new leases.
		if kv, err := s.Get(ctx, "k0"); err != nil || len(kv.Value) != len(value) {
			t.Error(err)
		}
		if err := s.Compact(ctx, at); err != nil && !errors.As(err, new(*raftstore.CompactedError)) {
			t.Error(err)
		}
		if _, err := s.Grant(ctx, time.Hour); !errors.Is(err, raftstore.ErrQuota) {
			t.Errorf("a new lease: %v", err)
		}

		// Puts in the branch that is not taken do not matter.
		res, err := s.Txn(ctx, raftstore.Txn{
			If:   []raftstore.Cond{raftstore.Absent("k0")},
			Then: []raftstore.Op{{Kind: raftstore.PutKey, Key: "x"}},
			Else: []raftstore.Op{del},
		})
		if err != nil || res.Results[0].Count != 1 {
			t.Error(res, err)
		}

		if err := l.Revoke(ctx); err != nil {
			t.Error(err)
		}
		if _, _, err := s.DeleteRange(ctx, raftstore.Range{Prefix: "k8"}); err != nil {
			t.Error(err)
		}

		for i := range 5 {
			if _, err := s.Put(ctx, fmt.Sprint("new", i), value); err != nil {
				t.Fatalf("after deleting: %v; %+v", err, s.Stats())
			}
		}

		for i := range scale.ForRace(300, 120) { // old versions of a key are history, which is compacted
			if _, err := s.Put(ctx, "new0", value); err != nil {
				t.Fatalf("version %d: %v; %+v", i, err, s.Stats())
			}
		}

		if st := s.Stats(); st.Size > quota+64<<10 {
			t.Errorf("it has grown to %d", st.Size)
		}
	})
}

// A leader's settings are in force at once: in a new cluster, and when another one leads.
func TestSettingsApplyPromptly(t *testing.T) {
	for _, nodes := range []int{1, 3} {
		inVirtualTime(t, func(t *testing.T, ctx context.Context) {
			quotas := map[string]int64{}
			c := raftstoretest.New(t, nodes, raftstoretest.Configure(func(cfg *raftstore.Config) {
				cfg.Quota = int64(len(quotas)+1) << 20
				quotas[cfg.Name] = cfg.Quota
			}))

			inForce := func() {
				t.Helper()
				c.Ready()
				time.Sleep(20 * time.Millisecond)
				want := quotas[c.Leader().Stats().Name]
				for _, s := range c.Stores() {
					if st := s.Stats(); st.Quota != want {
						t.Errorf("%d nodes, %s: %d is in force, want %d", nodes, st.Name, st.Quota, want)
					}
				}
			}

			inForce()
			if nodes == 1 {
				return
			}

			for range 2 {
				next := c.Follower().Stats().Name
				if err := c.Leader().TransferLeadership(ctx, next); err != nil {
					t.Fatal(err)
				}
				inForce()
			}
		})
	}
}

// Lead retries while the store is over its quota, and logs that once.
func TestLeadOverQuota(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, ctx context.Context) {
		var said lockedBuffer
		c := raftstoretest.New(t, 1, raftstoretest.Configure(func(cfg *raftstore.Config) {
			cfg.Quota, cfg.Logger = 100_000, slog.New(slog.NewTextHandler(&said, nil))
		}))

		s := c.Leader()
		c.Until("the quota is in force", func() bool { return s.Stats().Quota > 0 })
		fill := func() {
			t.Helper()
			var err error
			for n := 0; err == nil; n++ {
				_, err = s.Put(ctx, fmt.Sprint("k", n), make([]byte, 1000))
			}
			if !errors.Is(err, raftstore.ErrQuota) {
				t.Fatal(err)
			}
		}

		warnings := func() int { return strings.Count(said.String(), raftstore.ErrQuota.Error()) }
		empty := func() {
			t.Helper()
			if _, _, err := s.DeleteRange(ctx, raftstore.Range{Prefix: "k"}); err != nil {
				t.Fatal(err)
			}
		}

		leads, ended := make(chan struct{}), make(chan error)
		run, stop := context.WithCancel(ctx)
		defer stop()

		fill()
		go func() {
			ended <- s.Lead(run, "boss", nil, func(ctx context.Context, _ *raftstore.Held) error {
				leads <- struct{}{}
				<-ctx.Done()
				return nil
			})
		}()

		for round := range 2 {
			time.Sleep(10 * time.Second)
			if n := warnings(); n != round+1 {
				t.Errorf("round %d: %d warnings", round, n)
			}

			empty()
			<-leads
			fill()
			if _, _, err := s.DeleteRange(ctx, raftstore.Range{Prefix: "boss/"}); err != nil {
				// It loses, and has no room.
				t.Fatal(err)
			}
		}

		stop()
		if err := <-ended; err != nil {
			t.Error(err)
		}
	})
}

// Deleting everything brings the store under its quota, although the deletion adds history for every key.
func TestQuotaIsLeftByDeletingAll(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, ctx context.Context) {
		const quota = 300_000
		c := raftstoretest.New(t, 1, raftstoretest.Configure(func(cfg *raftstore.Config) { cfg.Quota = quota }))
		s := c.Leader()
		c.Until("the quota is in force", func() bool { return s.Stats().Quota == quota })

		for round := range 2 {
			n, err := 0, error(nil)
			for ; err == nil; n++ {
				_, err = s.Put(ctx, fmt.Sprintf("jobs/%06d", n), nil)
			}

			if !errors.Is(err, raftstore.ErrQuota) || n < 2000 {
				t.Fatalf("round %d, put %d: %v", round, n, err)
			}

			if _, _, err := s.DeleteRange(ctx, raftstore.Range{Prefix: "jobs/"}); err != nil {
				t.Fatal(err)
			}

			for i := range 10 {
				if _, err := s.Put(ctx, "z", nil); err != nil {
					t.Fatalf("put %d: %v; %+v", i, err, s.Stats())
				}
			}

			if h, err := s.TryLock(ctx, "l"); err != nil {
				t.Errorf("TryLock: %v; %+v", err, s.Stats())
			} else if err := h.Release(ctx); err != nil {
				t.Error(err)
			}
		}
	})
}

// A cluster with two versions writes the older entry format. Once all nodes are upgraded it writes the newer one, and
// refuses old nodes.
func TestOlderVersion(t *testing.T) {
	scale.Gate(t)

	old := "n2"
	raftstore.LimitEntryVersion(t, func(name string) uint16 {
		if name == old {
			return mvcc.FirstVersion
		}
		return mvcc.EntryVersion
	})

	raftstore.SetHashCheckInterval(t, 5*time.Second)
	inVirtualTime(t, func(t *testing.T, ctx context.Context) {
		c := raftstoretest.New(t, 3, raftstoretest.Configure(func(cfg *raftstore.Config) {
			cfg.Quota, cfg.SnapshotBytes = 1<<30, 4<<10
		}))

		versions := func(want uint16) bool {
			for _, s := range c.Stores() {
				if raftstore.EntryVersion(s) != want {
					return false
				}
			}
			return true
		}

		for round := range scale.ForRace(30, 15) { // each leads for a while, and all are sent snapshots
			c.Any().Put(ctx, fmt.Sprint("k", round), make([]byte, 1<<10))
			if round%5 == 4 {
				name := c.Names()[round/5%3]
				c.Stop(name)
				mustPut(t, ctx, c.Leader(), "meanwhile", strings.Repeat("x", 10<<10))
				time.Sleep(5 * time.Second)
				c.Restart(name)
				c.Ready()
			}

			time.Sleep(time.Second)
		}

		if !versions(mvcc.FirstVersion) || c.Leader().Stats().Quota != 0 {
			t.Fatal("the cluster writes what one of its nodes does not know")
		}

		c.Stop(old)
		old = "none"
		c.Restart("n2")
		c.Ready()

		c.Until("the new version, and what came with it", func() bool {
			return versions(mvcc.EntryVersion) && c.Node("n2").Stats().Quota == 1<<30
		})

		c.Stop("n2")
		mustPut(t, ctx, c.Leader(), "k", "v")
		old = "n2"

		err := c.TryRestart("n2")
		if err == nil {
			s := c.Node("n2")
			<-s.Done()
			err = s.Err()
		}

		if !errors.Is(err, raftstore.ErrVersion) {
			t.Errorf("the older program: %v", err)
		}

		for range 60 { // until the log does not go back to the beginning
			mustPut(t, ctx, c.Leader(), "more", strings.Repeat("x", 4<<10))
			time.Sleep(time.Second / 10)
		}

		old = "n3"
		s := c.Node(c.Add(nil))
		select {
		case <-s.Done():
			if err := s.Err(); !errors.Is(err, raftstore.ErrVersion) || !strings.Contains(err.Error(), "snapshot") {
				t.Errorf("the older program in an empty directory: %v", err)
			}
		case <-time.After(5 * time.Minute):
			t.Errorf("the older program is sent snapshots for ever: %+v", s.Stats())
		}
	})
}

// A rolling upgrade from a release before the baseline fails at its first node, and leaves the others running.
func TestNodeRejectsALeaderThatIsTooOld(t *testing.T) {
	isUpgraded := map[string]bool{}
	raftstore.LimitEntryVersion(t, func(name string) uint16 {
		if isUpgraded[name] {
			return mvcc.EntryVersion
		}
		return mvcc.ExpiryVersion - 1
	})

	inVirtualTime(t, func(t *testing.T, ctx context.Context) {
		c := raftstoretest.New(t, 3)
		time.Sleep(time.Minute) // all have met their first leader
		raftstore.RejectOldLeaders()

		leader := c.Leader().Stats().Leader
		first := "n0"
		if first == leader {
			first = "n1"
		}

		c.Stop(first)
		isUpgraded[first] = true
		err := c.TryRestart(first)
		if err == nil {
			time.Sleep(5 * time.Second)
			err = c.Node(first).Err()
		}
		if !errors.Is(err, raftstore.ErrVersion) || !strings.Contains(err.Error(), "the leader "+leader) {
			t.Fatalf("beside older nodes: %v", err)
		}
		mustPut(t, ctx, c.Node(leader), "k", "v")

		for _, name := range c.Names() {
			c.Stop(name)
			isUpgraded[name] = true
		}
		for _, name := range c.Names() {
			c.Restart(name)
		}
		c.Ready()

		if _, err := c.Node(first).Add(ctx, "n", 1); err != nil {
			t.Errorf("after all nodes were stopped and upgraded: %v", err)
		}
	})
}

func TestStoreKeepsItsHistoryLimitUnlessOneIsSet(t *testing.T) {
	for _, set := range []int64{1 << 20, mvcc.InitialHistoryBytes} {
		inVirtualTime(t, func(t *testing.T, ctx context.Context) {
			c := raftstoretest.New(t, 3)
			expectUnder := func(name string, want int64) {
				t.Helper()
				c.Until(name+" leads", func() bool {
					return c.Leader().Stats().Name == name || c.Leader().TransferLeadership(ctx, name) == nil
				})

				time.Sleep(time.Second)
				if got := c.Follower().HistoryLimit(); got != want {
					t.Errorf("under %s the history is limited to %d; want %d", name, got, want)
				}
			}
			expectUnder("n0", 16<<20)

			withSetting := func(cfg *raftstore.Config) { cfg.HistoryBytes = set }
			c.Add(withSetting)
			expectUnder(c.Add(withSetting), set)
			expectUnder("n1", set)

			// A founder that has lost its disk joins a store that is not new.
			c.Stop("n0")
			c.Wipe("n0")
			c.Restart("n0")
			expectUnder("n0", set)
		})
	}
}
