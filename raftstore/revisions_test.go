package raftstore_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"iter"
	"slices"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/client"
	"github.com/clusterparts/clusterparts/raftstore/internal/mvcc"
	"github.com/clusterparts/clusterparts/raftstore/internal/rpc"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest/disk"
)

func firstBatch(history iter.Seq2[raftstore.Batch, error]) (keys string, err error) {
	for b, err := range history {
		for _, c := range b.Changes {
			keys += c.KV.Key + " "
		}
		return keys, err
	}
	return "", nil
}

func clientOf(t *testing.T, c *raftstoretest.Cluster, name string) *client.Client {
	t.Helper()
	remote, err := client.Open(client.Config{Servers: []string{c.Addr(name)}, Network: c.Network("app")})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { remote.Close() })
	return remote
}

func TestHistoryInOpOrder(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, ctx context.Context) {
		c := raftstoretest.New(t, 1)
		s := c.Any()
		mustPut(t, ctx, s, "m/2", "")
		mustPut(t, ctx, s, "m/1", "")
		put := func(key string) raftstore.Op { return raftstore.Op{Kind: raftstore.PutKey, Key: key} }

		result, err := s.Txn(ctx, raftstore.Txn{Then: []raftstore.Op{
			put("z"), {Kind: raftstore.DeleteKey, Range: &raftstore.Range{Prefix: "m/"}},
			{Kind: raftstore.Nested, Txn: &raftstore.Txn{Then: []raftstore.Op{put("y"), put("a")}}}, put("b"),
		}})
		if err != nil {
			t.Fatal(err)
		}

		mustPut(t, ctx, s, "a", "later")
		check := func(
			when string,
			history func(
				context.Context, raftstore.Range, raftstore.Revision, ...raftstore.WatchOption,
			) iter.Seq2[raftstore.Batch, error],
		) {
			for want, opts := range map[string][]raftstore.WatchOption{
				"a b m/1 m/2 y z ": nil,
				"z m/1 m/2 y a b ": {raftstore.InOpOrder()},
				"z y a b ":         {raftstore.InOpOrder(), raftstore.NoDeletes()},
			} {
				got, err := firstBatch(history(ctx, raftstore.Range{}, result.Revision, opts...))
				if got != want || err != nil {
					t.Errorf("%s: %q, %v; want %q", when, got, err, want)
				}
			}
		}

		check("at first", s.History)
		check("through a client", clientOf(t, c, "n0").History)
		c.Stop("n0")
		c.Restart("n0")
		c.Ready()
		check("from the log", c.Any().History)
		if err := c.Any().Compact(ctx, result.Revision); err != nil {
			t.Fatal(err)
		}

		raftstore.SnapshotAndEmptyLog(t, c.Any())
		joined := c.Add(nil)
		c.Ready()
		check("from the leader's snapshot", c.Node(joined).History)
	})
}

func TestRestoreAndRecoverAdvanceTheRevision(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, ctx context.Context) {
		c := raftstoretest.New(t, 1)
		kept := mustPut(t, ctx, c.Any(), "k", "old")

		var backup bytes.Buffer
		if _, err := c.Any().Backup(ctx, &backup); err != nil {
			t.Fatal(err)
		}

		seen := mustPut(t, ctx, c.Any(), "lost", "")
		c.Stop("n0")
		for _, how := range []string{"restore", "restore", "recover"} {
			time.Sleep(time.Second)
			cfg, err := dirOf(c, "n0"), error(nil)
			if how == "recover" {
				_, err = raftstore.Recover(cfg)
			} else {
				cfg.FS = disk.New()
				_, err = raftstore.Restore(cfg, bytes.NewReader(backup.Bytes()))
			}

			if err != nil {
				t.Fatal(err)
			}

			cfg.Network, cfg.Listen = c.Network("n0"), c.Addr("n0")
			s := openStore(t, cfg)
			if kv, err := s.Get(ctx, "k"); kv.Mod != kept || s.Revision() < seen+1e5 {
				t.Errorf("%s: %+v, %v at revision %d; %d was given out", how, kv, err, s.Revision(), seen)
			}
			if _, err := firstBatch(s.History(ctx, raftstore.Range{}, seen+1)); !errors.As(err,
				new(*raftstore.CompactedError)) {
				t.Errorf("%s: resuming gives %v", how, err)
			}

			seen = mustPut(t, ctx, s, "lost", "")
			s.Close()
		}
	})
}

func TestAdvanceRevision(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, ctx context.Context) {
		c := raftstoretest.New(t, 3)
		kept := mustPut(t, ctx, c.Any(), "k", "v")

		var events []string
		for e, err := range c.Follower().Watch(ctx, raftstore.Range{}) {
			events = append(events, fmt.Sprint(e.Op, e.Revision))
			if err != nil || e.Revision == 5000 {
				break
			}

			if e.Op == clusterparts.Synced {
				remote := clientOf(t, c, "n0")
				err := errors.Join(remote.AdvanceRevision(ctx, 5000), remote.AdvanceRevision(ctx, 4000))
				if err != nil {
					t.Fatal(err)
				}
			}
		}

		want := []string{
			fmt.Sprint(clusterparts.Put, kept),
			fmt.Sprint(clusterparts.Synced, kept),
			fmt.Sprint(clusterparts.Progress, 5000),
		}
		if next := mustPut(t, ctx, c.Any(), "k", "w"); next != 5001 || !slices.Equal(events, want) {
			t.Errorf("the next revision is %d, and a watcher saw %q", next, events)
		}

		if err := c.Any().AdvanceRevision(ctx, 1<<63); len(fieldErrorPaths(err)) != 1 {
			t.Error(err)
		}
	})
}

func TestRaiseTxnLimit(t *testing.T) {
	scale.Gate(t)

	inVirtualTime(t, func(t *testing.T, ctx context.Context) {
		c := raftstoretest.New(t, 2)
		s, value := c.Follower(), make([]byte, 5<<20) // more than an ordinary frame
		if err := errors.Join(s.RaiseTxnLimit(len(value)+100), s.RaiseTxnLimit(1)); err != nil {
			t.Fatal(err)
		}
		if _, err := s.Put(ctx, "k", value); err != nil {
			t.Fatal(err)
		}

		if kv, err := clientOf(t, c, c.Leader().Stats().Name).Get(ctx, "k"); len(kv.Value) != len(value) {
			t.Errorf("read %d bytes, %v", len(kv.Value), err)
		}
		if _, err := s.Put(ctx, string(value[:200]), value); !errors.Is(err, raftstore.ErrTooLarge) {
			t.Errorf("above the limit: %v", err)
		}
		if err := s.RaiseTxnLimit(raftstore.MaxTxnLimit + 1); len(fieldErrorPaths(err)) != 1 {
			t.Error(err)
		}
	})
}

// A few kilobytes of shared pointers stand for 100^8 operations.
func TestTxnIsMeasuredBeforeItIsConverted(t *testing.T) {
	withSingleNode(t, func(t *testing.T, ctx context.Context, s *raftstore.Store) {
		txn := raftstore.Txn{}
		for range 8 {
			txn = raftstore.Txn{Then: slices.Repeat([]raftstore.Op{{Kind: raftstore.Nested, Txn: new(txn)}}, 100)}
		}
		if _, err := s.Txn(ctx, txn); len(fieldErrorPaths(err)) != 1 {
			t.Error(err)
		}
	})
}

func TestNodeOfTheLastReleaseHoldsBackOnlyWhatIsNew(t *testing.T) {
	raftstore.LimitEntryVersion(t, func(name string) uint16 {
		if name == "n2" {
			return mvcc.SettingsVersion
		}
		return mvcc.EntryVersion
	})

	inVirtualTime(t, func(t *testing.T, ctx context.Context) {
		c := raftstoretest.New(t, 3, raftstoretest.Configure(func(cfg *raftstore.Config) { cfg.Quota = 1 << 30 }))
		s, remote := c.Node("n0"), clientOf(t, c, "n0")
		c.Until("the quota applies", func() bool { return s.Stats().Quota == 1<<30 })
		if err := s.AdvanceRevision(ctx, 100); !errors.Is(err, raftstore.ErrVersion) {
			t.Errorf("AdvanceRevision: %v", err)
		}

		s.RaiseTxnLimit(raftstore.MaxTxnLimit)
		if _, err := s.Put(ctx, "k", make([]byte, 4<<20)); !errors.Is(err, raftstore.ErrTooLarge) {
			t.Errorf("a put beyond the old node's frames: %v", err)
		}
		if err := remote.WaitReady(ctx); err != nil {
			t.Fatal(err)
		}

		c.Delay("app", "n0", 200*time.Millisecond)
		time.AfterFunc(time.Millisecond, func() { s.Shutdown(ctx) })
		if _, err := remote.Put(ctx, "k", nil); err != nil {
			t.Fatal("a put during Shutdown:", err)
		}

		c.Stop("n0")
		c.Restart("n0")
		c.Ready()
		c.Until("it has a server", func() bool { return remote.Stats().Ready })
		c.Cut(remote.Stats().Server, "app")
		if _, err := remote.Put(ctx, "k", nil); !errors.Is(err, raftstore.ErrUnknownOutcome) {
			t.Errorf("a put whose reply is lost: %v", err)
		}

		if kv, err := c.Node("n2").Get(ctx, "k"); kv.Version != 2 {
			t.Errorf("two puts have left version %d, %v", kv.Version, err)
		}
	})
}

// The constant repeats the value, so that its documentation shows it.
func TestLargestTxnCanBeForwarded(t *testing.T) {
	if raftstore.MaxTxnLimit != rpc.MaxOperation {
		t.Errorf("MaxTxnLimit is %d, but a node forwards %d bytes", raftstore.MaxTxnLimit, rpc.MaxOperation)
	}
}
