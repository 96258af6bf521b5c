package raftstore_test

import (
	"context"
	"testing"
	"testing/synctest"

	"github.com/clusterparts/clusterparts/internal/testing/aliastest"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/client"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
	"github.com/clusterparts/clusterparts/raftstore/table"
)

func wantNothingShared(t *testing.T, part, argument any) {
	t.Helper()
	synctest.Wait()
	if paths := aliastest.Shared(part, argument); len(paths) > 0 {
		t.Errorf("%T keeps %q", part, paths)
	}
}

func mustSucceed(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func TestConfigIsCopied(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, ctx context.Context) {
		ca, c := newAuthority(t), raftstoretest.Empty(t)
		given := raftstore.Config{
			Join: []string{"n0:7000"}, Founders: []string{"n0"},
			Permissions: raftstore.Permissions{{Name: "n0", Read: []string{""}, Write: []string{""}}},
		}
		s := c.Node(c.Add(func(cfg *raftstore.Config) {
			cfg.Join, cfg.Founders, cfg.Permissions = given.Join, given.Founders, given.Permissions
			cfg.TLS = tlsConfigFor(t, ca, cfg.Name)
		}))

		wantNothingShared(t, s, given)
		aliastest.Mutate(given)
		mustPut(t, ctx, s, "k", "v")

		servers := []string{c.Addr("n0")}
		remote, err := client.Open(client.Config{Servers: servers, Network: c.Network("app")})
		mustSucceed(t, err)
		defer remote.Close()
		wantNothingShared(t, remote, servers)
	})
}

// writer is what a Store and a client have in common.
type writer interface {
	table.Store
	Txn(context.Context, raftstore.Txn) (raftstore.TxnResult, error)
	Campaign(context.Context, string, []byte, ...raftstore.HoldOption) (*raftstore.Held, error)
	Lead(context.Context, string, []byte, func(context.Context, *raftstore.Held) error, ...raftstore.HoldOption) error
	LeaderOf(context.Context, string, ...raftstore.ReadOption) (raftstore.Leader, error)
}

// withWriters runs f on a store, and on a client of another one.
func withWriters(t *testing.T, f func(t *testing.T, ctx context.Context, s *raftstore.Store, w writer)) {
	t.Run("store", func(t *testing.T) {
		withSingleNode(t, func(t *testing.T, ctx context.Context, s *raftstore.Store) { f(t, ctx, s, s) })
	})

	t.Run("client", func(t *testing.T) {
		inVirtualTime(t, func(t *testing.T, ctx context.Context) {
			c := raftstoretest.New(t, 1)
			remote, err := client.Open(client.Config{Servers: []string{c.Addr("n0")}, Network: c.Network("app")})
			mustSucceed(t, err)
			defer remote.Close()
			f(t, ctx, c.Any(), remote)
		})
	})
}

func TestWritesAndResultsAreCopied(t *testing.T) {
	withWriters(t, func(t *testing.T, ctx context.Context, s *raftstore.Store, w writer) {
		value := []byte("v")
		_, err := w.Put(ctx, "put", value)
		mustSucceed(t, err)

		txn := raftstore.Txn{Then: []raftstore.Op{
			{Kind: raftstore.PutKey, Key: "txn", Value: []byte("v")}, {Kind: raftstore.GetKey, Key: "put"},
		}}
		result, err := w.Txn(ctx, txn)
		mustSucceed(t, err)

		read, err := w.Get(ctx, "txn")
		mustSucceed(t, err)

		all := []any{value, txn, result, read}
		wantNothingShared(t, w, all)
		aliastest.Mutate(all)
		wantValue(t, ctx, s, "put", "v")
		wantValue(t, ctx, s, "txn", "v")
	})
}

func TestUpdateCopiesValuesAndConditions(t *testing.T) {
	withWriters(t, func(t *testing.T, ctx context.Context, s *raftstore.Store, w writer) {
		mustPut(t, ctx, s, "guard", "v")
		_, err := w.Update(ctx, func(tx *raftstore.Tx) error {
			value := []byte("v")
			conds := []raftstore.Cond{
				{Key: "guard", Field: raftstore.Value, Bytes: []byte("v")},
				{Range: &raftstore.Range{Prefix: "guard"}, Field: raftstore.Value, Bytes: []byte("v")},
			}

			tx.Put("k", value, raftstore.If(conds...))
			aliastest.Mutate([]any{value, conds})
			return nil
		})

		mustSucceed(t, err)
		wantValue(t, ctx, s, "k", "v")
	})
}

func TestElectionsCopyTheirValues(t *testing.T) {
	withWriters(t, func(t *testing.T, ctx context.Context, _ *raftstore.Store, w writer) {
		value := []byte("v")
		held, err := w.Campaign(ctx, "role", value)
		mustSucceed(t, err)
		mustSucceed(t, held.Proclaim(ctx, value))
		wantNothingShared(t, held, value)
		mustSucceed(t, held.Release(ctx))

		terms := 0
		mustSucceed(t, w.Lead(ctx, "role", value, func(ctx context.Context, held *raftstore.Held) error {
			if leader, err := w.LeaderOf(ctx, "role"); err != nil || string(leader.Value) != "v" {
				t.Errorf("term %d has the value %q, %v", terms, leader.Value, err)
			}

			terms++
			if terms == 2 {
				return nil
			}

			aliastest.Mutate(value)
			_, err := w.Delete(context.WithoutCancel(ctx), held.Fence().Key) // this very write cancels ctx
			mustSucceed(t, err)
			return raftstore.ErrLost
		}))

		if terms != 2 {
			t.Errorf("%d terms", terms)
		}
	})
}

func TestTableCopiesRows(t *testing.T) {
	type row struct {
		Labels map[string]string
		Tags   []string
		Limit  *int
	}

	withWriters(t, func(t *testing.T, ctx context.Context, _ *raftstore.Store, w writer) {
		var buffer []string // reused, to save allocations
		indexes := []table.Index[row]{{Name: "tag", Keys: func(r row) []string {
			buffer = append(buffer[:0], r.Tags[0])
			return buffer
		}}}
		rows := table.NewOn(w, "/rows/", indexes...)
		aliastest.Mutate(indexes)

		cache, err := table.OpenCache(ctx, rows)
		mustSucceed(t, err)
		defer cache.Close()

		given := aliastest.Generate[row](1)
		for range 3 {
			revision, err := rows.Put(ctx, "k", given)
			mustSucceed(t, err)
			mustSucceed(t, cache.WaitRevision(ctx, revision))
			wantNothingShared(t, cache, []any{given, buffer})

			tag := given.Tags[0]
			aliastest.Mutate(given)
			if found := cache.By("tag", tag); len(found) != 1 || found[0].Value.Tags[0] != tag {
				t.Errorf("the tag %q finds %+v", tag, found)
			}
			if found := cache.By("tag", tag[:len(tag)-1]); len(found) > 0 {
				t.Errorf("the previous tag finds %+v", found)
			}
		}
	})
}
