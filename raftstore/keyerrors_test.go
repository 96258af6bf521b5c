package raftstore_test

import (
	"context"
	"errors"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/raftstore"
)

func TestErrorsNameKeyAndCondition(t *testing.T) {
	withSingleNode(t, func(t *testing.T, ctx context.Context, s *raftstore.Store) {
		expect := func(kind error, text string) func(any, error) {
			return func(_ any, err error) {
				t.Helper()
				if !errors.Is(err, kind) || !strings.HasPrefix(err.Error(), kind.Error()+": "+text) {
					t.Errorf("%v, want %v: %s", err, kind, text)
				}
				if errors.Is(err, raftstore.ErrConflict) && !errors.Is(err, clusterparts.ErrNotWritten) {
					t.Errorf("%v does not match ErrNotWritten", err)
				}
			}
		}

		mustPut(t, ctx, s, "k", "v")
		notFound := expect(raftstore.ErrNotFound, `key "none"`)
		notFound(s.Get(ctx, "none"))
		notFound(s.Update(ctx, func(tx *raftstore.Tx) error { _, err := tx.Get("none"); return err }))
		notFound(s.Txn(ctx, raftstore.Txn{
			Then: []raftstore.Op{
				{Kind: raftstore.PutKey, Key: "k", Keep: true},
				{Kind: raftstore.PutKey, Key: "none", Keep: true},
			},
		}))

		for text, option := range map[string]raftstore.WriteOption{
			`key "k" must be absent`:                    raftstore.IfAbsent(),
			`key "k" must have revision = 7`:            raftstore.IfRevision(7),
			`key "none" must exist`:                     raftstore.If(raftstore.Exists("k"), raftstore.Exists("none")),
			`key "k" must have a value = the given one`: raftstore.If(raftstore.Cond{Key: "k", Field: raftstore.Value, Bytes: []byte("secret")}),
			`the keys with prefix "k" must be absent`:   raftstore.If(raftstore.Cond{Range: &raftstore.Range{Prefix: "k"}}),
		} {
			conflict := expect(raftstore.ErrConflict, text)
			conflict(s.Put(ctx, "k", nil, option))
			conflict(s.Update(ctx, func(tx *raftstore.Tx) error { tx.Put("k", nil, option); return nil }))
		}

		expect(raftstore.ErrConflict, `key "k" must have revision = `)(s.Update(ctx, func(tx *raftstore.Tx) error {
			tx.Put("other", nil, raftstore.IfAbsent())
			_, err := tx.Get("k")
			mustPut(t, ctx, s, "k", "changed meanwhile")
			return err
		}))
	})
}
