package raftstore_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/client"
	"github.com/clusterparts/clusterparts/raftstore/internal/mvcc"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
)

// keyStore is a node or a client.
type keyStore interface {
	Get(context.Context, string, ...raftstore.ReadOption) (raftstore.KV, error)
	Count(context.Context, raftstore.Range, ...raftstore.ReadOption) (int, error)
	Put(context.Context, string, []byte, ...raftstore.WriteOption) (raftstore.Revision, error)
	Touch(context.Context, string, ...raftstore.WriteOption) (raftstore.Revision, error)
	Add(context.Context, string, int64, ...raftstore.WriteOption) (int64, error)
	Txn(context.Context, raftstore.Txn) (raftstore.TxnResult, error)
	Update(context.Context, func(*raftstore.Tx) error, ...raftstore.WriteOption) (raftstore.Revision, error)
}

func onNodeAndClient(t *testing.T, f func(*testing.T, context.Context, *raftstoretest.Cluster, keyStore)) {
	t.Run("node", func(t *testing.T) {
		inVirtualTime(t, func(t *testing.T, ctx context.Context) {
			c := raftstoretest.New(t, 3)
			f(t, ctx, c, c.Follower())
		})
	})

	t.Run("client", func(t *testing.T) {
		inVirtualTime(t, func(t *testing.T, ctx context.Context) {
			c := raftstoretest.New(t, 3)
			remote, err := client.Open(client.Config{Servers: []string{c.Addr("n0")}, Network: c.Network("client")})
			if err != nil {
				t.Fatal(err)
			}
			defer remote.Close()
			f(t, ctx, c, remote)
		})
	})
}

func onlyError[T any](_ T, err error) error { return err }

func wantError(t *testing.T, what string, got, want error) {
	t.Helper()
	if !errors.Is(got, want) {
		t.Fatalf("%s: got error %v, want %v", what, got, want)
	}
}

// wantExpiry sleeps until the key must be gone. It allows for the round trips of the put and the read.
func wantExpiry(t *testing.T, ctx context.Context, s keyStore, key string, at time.Time) {
	t.Helper()
	time.Sleep(time.Until(at) - 5*time.Millisecond)
	wantError(t, key+" before its time", onlyError(s.Get(ctx, key)), nil)
	time.Sleep(100 * time.Millisecond)
	wantError(t, key+" after its time", onlyError(s.Get(ctx, key)), raftstore.ErrNotFound)
}

func TestKeyExpiresOnTime(t *testing.T) {
	onNodeAndClient(t, func(t *testing.T, ctx context.Context, _ *raftstoretest.Cluster, s keyStore) {
		wantError(t, "Put", onlyError(s.Put(ctx, "k", nil, raftstore.TTL(time.Second))), nil)
		wantExpiry(t, ctx, s, "k", time.Now().Add(time.Second))
	})
}

func TestWatcherSeesExpiryAndNothingIsWrittenBefore(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, ctx context.Context) {
		s := raftstoretest.New(t, 3).Follower()
		mustPut(t, ctx, s, "k", "v", raftstore.TTL(time.Minute))
		began, applied := time.Now(), s.Stats().Applied

		for event, err := range s.Watch(ctx, raftstore.Range{}) {
			wantError(t, "Watch", err, nil)
			if event.Op == clusterparts.Delete {
				break
			}
		}

		late, entries := time.Since(began)-time.Minute, s.Stats().Applied-applied
		if late < -5*time.Millisecond || late > 100*time.Millisecond || entries != 1 {
			t.Errorf("the deletion came %v late, after %d entries", late, entries)
		}
	})
}

func TestWhichPutsKeepAnExpiry(t *testing.T) {
	onNodeAndClient(t, func(t *testing.T, ctx context.Context, _ *raftstoretest.Cluster, s keyStore) {
		put := func(opts ...raftstore.WriteOption) func() error {
			return func() error { return onlyError(s.Put(ctx, "k", []byte("1"), opts...)) }
		}
		touch := func(opt raftstore.WriteOption) func() error {
			return func() error { return onlyError(s.Touch(ctx, "k", opt)) }
		}
		update := func(f func(*raftstore.Tx)) func() error {
			return func() error { return onlyError(s.Update(ctx, func(tx *raftstore.Tx) error { f(tx); return nil })) }
		}

		const kept, cleared = time.Hour, time.Duration(0)
		minute, exists := raftstore.TTL(time.Minute), raftstore.If(raftstore.Exists("k"))
		for name, c := range map[string]struct {
			write func() error
			want  time.Duration
		}{
			"plain put":            {put(), cleared},
			"KeepTTL":              {put(raftstore.KeepTTL()), kept},
			"condition on the key": {put(exists), kept},
			"condition elsewhere":  {put(raftstore.If(raftstore.Absent("other"))), cleared},
			"condition and NoTTL":  {put(exists, raftstore.NoTTL()), cleared},
			"condition and TTL":    {put(exists, minute), time.Minute},
			"Touch with TTL":       {touch(minute), time.Minute},
			"Touch with NoTTL":     {touch(raftstore.NoTTL()), cleared},
			"Add":                  {func() error { return onlyError(s.Add(ctx, "k", 1, minute)) }, kept},
			"Tx.Add":               {update(func(tx *raftstore.Tx) { tx.Add("k", 1, minute) }), kept},
			"Tx.Put":               {update(func(tx *raftstore.Tx) { tx.Put("k", nil) }), cleared},
			"Tx.Get, Put":          {update(func(tx *raftstore.Tx) { tx.Get("k"); tx.Put("k", nil) }), kept},
			"Tx.Put twice":         {update(func(tx *raftstore.Tx) { tx.Put("k", nil, minute); tx.Put("k", nil) }), time.Minute},
			"Tx.Get, Delete, Put": {update(func(tx *raftstore.Tx) {
				tx.Get("k")
				tx.Delete("k")
				tx.Put("k", nil)
			}), cleared},
			"Tx.Delete, Put, with a TTL for all": {func() error {
				return onlyError(s.Update(ctx, func(tx *raftstore.Tx) error {
					tx.Delete("k")
					tx.Put("k", nil)
					return nil
				}, minute))
			}, time.Minute},
			"Tx.Range, Put": {update(func(tx *raftstore.Tx) {
				for kv := range tx.Range(raftstore.Range{}) {
					tx.Put(kv.Key, nil)
				}
			}), kept},
		} {
			wantError(t, "Put", put(raftstore.TTL(time.Hour))(), nil)
			wantError(t, name, c.write(), nil)

			kv, err := s.Get(ctx, "k")
			if got := max(time.Until(kv.Expires), 0).Round(time.Second); err != nil || got != c.want {
				t.Errorf("%s: the key has %v left, want %v; %v", name, got, c.want, err)
			}
		}
	})
}

// Slow disks keep the deletion from arriving before the call.
func TestNoCallFindsAKeyThatIsDue(t *testing.T) {
	onNodeAndClient(t, func(t *testing.T, ctx context.Context, c *raftstoretest.Cluster, s keyStore) {
		for _, name := range c.Names() {
			c.SlowDisk(name, 100*time.Millisecond)
		}

		for name, isAbsent := range absenceChecks(ctx) {
			wantError(t, "Put", onlyError(s.Put(ctx, "k", []byte("5"), raftstore.TTL(time.Second))), nil)
			kv, _ := s.Get(ctx, "k")
			time.Sleep(time.Until(kv.Expires) + time.Millisecond)
			if !isAbsent(s) {
				t.Errorf("%s found the key", name)
			}
		}
	})
}

func TestUpdateJudgesExpiryByTheClocksOfTheStore(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, ctx context.Context) {
		c := raftstoretest.New(t, 3)
		for _, name := range c.Names() {
			c.SkewClock(name, time.Hour)
		}
		mustPut(t, ctx, c.Leader(), "k", "v", raftstore.TTL(time.Second))

		for _, name := range c.Names() {
			c.SlowDisk(name, 200*time.Millisecond) // delays the deletion
		}
		time.Sleep(1050 * time.Millisecond)
		if !absenceChecks(ctx)["Update"](c.Leader()) {
			t.Error("Update found the key")
		}
	})
}

func TestUpdateOnANodeWithASlowClockFindsNoKeyThatIsDue(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, ctx context.Context) {
		c := raftstoretest.New(t, 3)
		follower := c.Follower()
		c.SkewClock(follower.Stats().Name, -time.Hour)
		mustPut(t, ctx, c.Leader(), "k", "v", raftstore.TTL(time.Second))

		for _, name := range c.Names() {
			c.SlowDisk(name, 200*time.Millisecond) // delays the deletion
		}
		time.Sleep(1050 * time.Millisecond)
		if !absenceChecks(ctx)["Update"](follower) {
			t.Error("Update found the key")
		}
	})
}

// absenceChecks returns calls that report whether the key k is absent.
func absenceChecks(ctx context.Context) map[string]func(keyStore) bool {
	return map[string]func(keyStore) bool{
		"Get": func(s keyStore) bool { return errors.Is(onlyError(s.Get(ctx, "k")), raftstore.ErrNotFound) },
		"Count": func(s keyStore) bool {
			n, err := s.Count(ctx, raftstore.Range{})
			return err == nil && n == 0
		},
		"IfAbsent": func(s keyStore) bool { return onlyError(s.Put(ctx, "k", nil, raftstore.IfAbsent())) == nil },
		"Touch": func(s keyStore) bool {
			return errors.Is(onlyError(s.Touch(ctx, "k", raftstore.NoTTL())), raftstore.ErrNotFound)
		},
		"Add": func(s keyStore) bool {
			n, _ := s.Add(ctx, "k", 1)
			return n == 1
		},
		"Update": func(s keyStore) bool {
			seen := 0
			_, err := s.Update(ctx, func(tx *raftstore.Tx) error {
				seen += len(slices.Collect(tx.Range(raftstore.Range{})))
				return nil
			})
			return err == nil && seen == 0
		},
	}
}

func TestKeysExpireWhileAllNodesAreOff(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, _ context.Context) {
		ctx, c := t.Context(), raftstoretest.New(t, 3)
		for call, isAbsent := range absenceChecks(ctx) {
			mustPut(t, ctx, c.Any(), "k", "5", raftstore.TTL(10*time.Minute))
			for _, name := range c.Names() {
				c.Crash(name)
			}

			time.Sleep(48 * time.Hour)
			for _, name := range c.Names() {
				c.Restart(name)
			}
			if !isAbsent(c.Node("n1")) {
				t.Errorf("%s found the key", call)
			}
		}
	})
}

func TestRestartsDoNotExtendATTL(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, ctx context.Context) {
		c := raftstoretest.New(t, 3)
		mustPut(t, ctx, c.Any(), "k", "v", raftstore.TTL(time.Minute))
		end := time.Now().Add(time.Minute)

		for range 3 {
			time.Sleep(15 * time.Second)
			name := c.Leader().Stats().Name
			wantError(t, "snapshot", raftstore.TakeSnapshot(c.Leader()), nil)
			c.Kill(name)
			c.Restart(name)
		}
		wantExpiry(t, ctx, c.Any(), "k", end)
	})
}

func TestOneWrongClockChangesNoExpiry(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, ctx context.Context) {
		c := raftstoretest.New(t, 3)
		const year = 365 * 24 * time.Hour
		for _, s := range []*raftstore.Store{c.Leader(), c.Follower()} {
			// Each key is written before one jump, and expires after it.
			for _, skew := range []time.Duration{year, -50 * year, -time.Second, 0} {
				key := fmt.Sprint(s.Stats().Name, " ", skew)
				mustPut(t, ctx, s, key, "v", raftstore.TTL(2*time.Second))
				c.SkewClock(s.Stats().Name, skew)
				wantExpiry(t, ctx, s, key, time.Now().Add(2*time.Second))
			}
		}
	})
}

func TestOrdinarySkewInTheQuorumOnlyDelays(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, ctx context.Context) {
		c := raftstoretest.New(t, 3)
		s := c.Leader()
		c.Stop(c.Follower().Stats().Name)

		for _, skew := range []time.Duration{900 * time.Millisecond, -900 * time.Millisecond} {
			c.SkewClock(s.Stats().Name, skew)
			mustPut(t, ctx, s, "k", "v", raftstore.TTL(time.Second))
			wantExpiry(t, ctx, s, "k", time.Now().Add(time.Second+skew.Abs()))
		}
	})
}

func TestNewKeysLiveTheirTTLOnceClocksAreCorrected(t *testing.T) {
	for _, voters := range []int{1, 3} {
		inVirtualTime(t, func(t *testing.T, ctx context.Context) {
			c := raftstoretest.New(t, voters)
			for _, skew := range []time.Duration{time.Hour, 0, -time.Hour, 0} {
				for _, name := range c.Names() {
					c.SkewClock(name, skew)
				}
				mustPut(t, ctx, c.Any(), "k", "v", raftstore.TTL(time.Second))
				wantExpiry(t, ctx, c.Any(), "k", time.Now().Add(time.Second))
			}
		})
	}
}

func TestTTLsWaitForAllNodesToBeUpgraded(t *testing.T) {
	var old string
	raftstore.LimitEntryVersion(t, func(name string) uint16 {
		if name == old {
			return mvcc.TicketVersion
		}
		return mvcc.EntryVersion
	})

	old = "n2"
	inVirtualTime(t, func(t *testing.T, ctx context.Context) {
		c := raftstoretest.New(t, 3)
		for _, s := range c.Stores() {
			wantError(t, "Put", onlyError(s.Put(ctx, "k", nil, raftstore.TTL(time.Hour))), raftstore.ErrVersion)
			wantError(t, "Add", onlyError(s.Add(ctx, "k", 1)), raftstore.ErrVersion)
		}

		c.Stop("n2")
		old = ""
		c.Restart("n2")
		time.Sleep(10 * time.Second)
		if got := raftstore.EntryVersion(c.Leader()); got != mvcc.EntryVersion {
			t.Errorf("the version is %d before the first TTL", got)
		}

		c.Kill(c.Leader().Stats().Name)
		mustPut(t, ctx, c.Any(), "k", "v", raftstore.TTL(time.Hour))
	})
}

func TestNewClusterHasTheNewestVersionOnceReady(t *testing.T) {
	for _, voters := range []int{1, 3, 5} {
		inVirtualTime(t, func(t *testing.T, _ context.Context) {
			for _, s := range raftstoretest.New(t, voters).Stores() {
				if got := raftstore.EntryVersion(s); got != mvcc.EntryVersion {
					t.Errorf("one of %d voters has version %d", voters, got)
				}
			}
		})
	}
}

// The others have restarted since the member went down, so nobody knows its version.
func TestFirstTTLAndAddNeedOnlyAQuorum(t *testing.T) {
	var supported uint16
	raftstore.LimitEntryVersion(t, func(string) uint16 { return supported })

	for _, ofData := range []uint16{mvcc.FirstVersion, mvcc.TicketVersion, mvcc.EntryVersion} {
		for _, isLearner := range []bool{false, true} {
			supported = ofData
			inVirtualTime(t, func(t *testing.T, ctx context.Context) {
				c := raftstoretest.New(t, 3)
				down := "n2"
				if isLearner {
					down = c.Add(func(cfg *raftstore.Config) { cfg.Learner = true })
					c.Ready()
				}

				names := c.Names()
				for _, name := range names {
					c.Stop(name)
				}
				supported = mvcc.EntryVersion
				for _, name := range names {
					if name != down {
						c.Restart(name)
					}
				}

				mustPut(t, ctx, c.Follower(), "code", "v", raftstore.TTL(time.Hour))
				if _, err := c.Leader().Add(ctx, "visits", 1); err != nil {
					t.Errorf("on data of version %d: %v", ofData, err)
				}

				c.Restart(down)
				if _, err := c.Node(down).Get(ctx, "visits"); err != nil {
					t.Errorf("the member that was down: %v", err)
				}
			})
		}
	}
}

// No TTL or add is needed to keep it out.
func TestOldNodeThatStartsLastIsRejected(t *testing.T) {
	isUpgraded := false
	raftstore.LimitEntryVersion(t, func(name string) uint16 {
		if isUpgraded && name != "n2" {
			return mvcc.EntryVersion
		}
		return mvcc.TicketVersion
	})

	inVirtualTime(t, func(t *testing.T, _ context.Context) {
		c := raftstoretest.New(t, 3)
		for _, name := range c.Names() {
			c.Stop(name)
		}

		isUpgraded = true
		c.Restart("n0")
		c.Restart("n1")
		c.Ready()
		time.Sleep(3 * time.Second)

		c.Restart("n2")
		time.Sleep(3 * time.Second)
		if err := c.Node("n2").Err(); !errors.Is(err, raftstore.ErrVersion) {
			t.Errorf("the old node has stopped with %v", err)
		}
	})
}

func TestInvalidTTLsAreRejected(t *testing.T) {
	withSingleNode(t, func(t *testing.T, ctx context.Context, s *raftstore.Store) {
		hour := raftstore.TTL(time.Hour)
		txn := func(o raftstore.Op) error { return onlyError(s.Txn(ctx, raftstore.Txn{Then: []raftstore.Op{o}})) }

		for i, c := range []struct {
			err  error
			path string
		}{
			{onlyError(s.Put(ctx, "k", nil, raftstore.TTL(0))), "TTL"},
			{onlyError(s.Put(ctx, "k", nil, raftstore.TTL(-1))), "TTL"},
			{onlyError(s.Put(ctx, "k", nil, hour, raftstore.KeepTTL())), "TTL"},
			{onlyError(s.Put(ctx, "k", nil, hour, raftstore.OnLease(1))), "TTL"},
			{onlyError(s.Delete(ctx, "k", hour)), "TTL"},
			{onlyError(s.Add(ctx, "k", 1, raftstore.NoTTL())), "TTL"},
			{onlyError(s.Touch(ctx, "k")), "WriteOption"},
			{txn(raftstore.Op{Kind: raftstore.GetKey, Key: "k", TTL: 1}), "Then[0].TTL"},
			{txn(raftstore.Op{Kind: raftstore.PutKey, Key: "k", TTL: 1, KeepLease: true}), "Then[0].TTL"},
			{txn(raftstore.Op{Kind: raftstore.PutKey, Key: "k", Delta: 1}), "Then[0].Delta"},
			{txn(raftstore.Op{Kind: raftstore.AddKey, Key: "k", Prev: true}), "Then[0].Kind"},
		} {
			if got := fieldErrorPaths(c.err); !slices.Equal(got, []string{c.path}) {
				t.Errorf("case %d: %v; want an error for %s", i, c.err, c.path)
			}
		}

		if s.Revision() != 1 {
			t.Error("an invalid call has changed the store")
		}
	})
}
