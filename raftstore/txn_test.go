package raftstore_test

import (
	"context"
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/raftstore"
)

func TestConditions(t *testing.T) {
	withSingleNode(t, func(t *testing.T, ctx context.Context, s *raftstore.Store) {
		fails := func(err error) {
			t.Helper()
			if !errors.Is(err, raftstore.ErrConflict) {
				t.Errorf("%v", err)
			}
		}

		rev := mustPut(t, ctx, s, "k", "1", raftstore.IfAbsent())
		_, err := s.Put(ctx, "k", nil, raftstore.IfAbsent())
		fails(err)
		_, err = s.Put(ctx, "k", nil, raftstore.IfRevision(rev+1))
		fails(err)
		rev = mustPut(t, ctx, s, "k", "2", raftstore.IfRevision(rev),
			raftstore.If(raftstore.Exists("k"), raftstore.Absent("x")))
		_, err = s.Delete(ctx, "k", raftstore.If(raftstore.Exists("x")))
		fails(err)
		_, _, err = s.DeleteRange(ctx, raftstore.Range{}, raftstore.If(raftstore.Exists("x")))
		fails(err)
		if _, err = s.Delete(ctx, "k", raftstore.IfRevision(rev)); err != nil {
			t.Error(err)
		}
	})
}

func TestTxn(t *testing.T) {
	withSingleNode(t, func(t *testing.T, ctx context.Context, s *raftstore.Store) {
		mustPut(t, ctx, s, "a", "1")
		all := raftstore.Range{}
		res, err := s.Txn(ctx, raftstore.Txn{
			If: []raftstore.Cond{
				{Key: "a", Field: raftstore.Value, Bytes: []byte("1")},
				{Key: "b", Field: raftstore.Version, Number: 0},
			},
			Then: []raftstore.Op{
				{Kind: raftstore.PutKey, Key: "b", Value: []byte("2")},
				{Kind: raftstore.PutKey, Key: "a", Value: []byte("3"), Prev: true},
				{Kind: raftstore.GetKey, Range: &raftstore.Range{Limit: 1, KeysOnly: true}},
				{Kind: raftstore.Nested, Txn: &raftstore.Txn{
					// As it was before.
					If:   []raftstore.Cond{{Key: "b", Field: raftstore.Version, Is: raftstore.Greater}},
					Then: []raftstore.Op{{Kind: raftstore.GetKey, Key: "a"}},
					Else: []raftstore.Op{{Kind: raftstore.GetKey, Key: "b"}, {Kind: raftstore.DeleteKey, Key: "none"}},
				}},
			},
			Else: []raftstore.Op{{Kind: raftstore.DeleteKey, Range: &all}},
		})
		if err != nil || !res.Succeeded || res.Revision != 3 {
			t.Fatalf("%+v, %v", res, err)
		}

		if r := res.Results[1].KVs; len(r) != 1 || string(r[0].Value) != "1" {
			t.Errorf("what was there before: %+v", r)
		}

		r := res.Results[2]
		if r.Count != 2 || len(r.KVs) != 1 || r.KVs[0].Key != "a" || r.KVs[0].Value != nil || r.KVs[0].Mod != 3 {
			t.Errorf("a read inside: %+v", r)
		}

		if n := res.Results[3].Txn; n.Succeeded || len(n.Results) != 2 || string(n.Results[0].KVs[0].Value) != "2" {
			t.Errorf("a nested one: %+v", n)
		}

		res, err = s.Txn(ctx, raftstore.Txn{
			If:   []raftstore.Cond{raftstore.Absent("a")},
			Else: []raftstore.Op{{Kind: raftstore.DeleteKey, Range: &all}},
		})
		if err != nil || res.Succeeded || res.Results[0].Count != 2 || res.Revision != 4 {
			t.Errorf("%+v, %v", res, err)
		}

		l, err := s.Grant(ctx, time.Minute)
		if err != nil {
			t.Fatal(err)
		}

		mustPut(t, ctx, s, "k", "v")
		res, err = s.Txn(ctx, raftstore.Txn{
			Then: []raftstore.Op{{Kind: raftstore.PutKey, Key: "k", Lease: l.ID(), Keep: true}},
		})
		if err != nil {
			t.Fatal(err)
		}

		if kv, err := s.Get(ctx, "k"); err != nil || string(kv.Value) != "v" || kv.Lease != l.ID() || kv.Version != 2 {
			t.Errorf("%+v, %v", kv, err)
		}

		nested := &raftstore.Txn{}
		for range 20 {
			nested = &raftstore.Txn{Then: []raftstore.Op{{Kind: raftstore.Nested, Txn: nested}}}
		}

		for name, c := range map[string]struct {
			txn  raftstore.Txn
			want []string
		}{
			"empty keys": {raftstore.Txn{If: []raftstore.Cond{{}}, Then: []raftstore.Op{{Kind: raftstore.PutKey}}}, []string{"If[0].Key", "Then[0].Key"}},
			"not compared": {
				raftstore.Txn{
					If: []raftstore.Cond{{Key: "k", Bytes: []byte("v")}, {Key: "k", Field: raftstore.Value, Number: 1}},
				},
				[]string{"If[0].Field", "If[1].Field"},
			},
			"unknown":     {raftstore.Txn{If: []raftstore.Cond{{Key: "k", Field: 99, Is: 99}}, Else: []raftstore.Op{{Kind: 77}}}, []string{"If[0].Field", "If[0].Is", "Else[0].Kind"}},
			"put twice":   {raftstore.Txn{Then: []raftstore.Op{{Kind: raftstore.PutKey, Key: "k"}, {Kind: raftstore.PutKey, Key: "k"}}}, []string{"Then[1].Key"}},
			"put deleted": {raftstore.Txn{Then: []raftstore.Op{{Kind: raftstore.DeleteKey, Range: &all}, {Kind: raftstore.PutKey, Key: "k"}}}, []string{"Then[1].Key"}},
			"delete put":  {raftstore.Txn{Then: []raftstore.Op{{Kind: raftstore.PutKey, Key: "k"}, {Kind: raftstore.DeleteKey, Range: &all}}}, []string{"Then[1].Key"}},
			"nested": {raftstore.Txn{Then: []raftstore.Op{
				{Kind: raftstore.Nested, Txn: &raftstore.Txn{Then: []raftstore.Op{{Kind: raftstore.PutKey, Key: "k"}}, Else: []raftstore.Op{{Kind: raftstore.PutKey, Key: "k"}}}},
				{Kind: raftstore.PutKey, Key: "k"},
			}}, []string{"Then[1].Key"}},
			"no txn":     {raftstore.Txn{Then: []raftstore.Op{{Kind: raftstore.Nested}}}, []string{"Then[0].Txn"}},
			"put range":  {raftstore.Txn{Then: []raftstore.Op{{Kind: raftstore.PutKey, Range: &all}}}, []string{"Then[0].Range"}},
			"many parts": {raftstore.Txn{If: make([]raftstore.Cond, 5000)}, nil},
			"too deep":   {raftstore.Txn{Then: []raftstore.Op{{Kind: raftstore.Nested, Txn: nested}}}, nil},
		} {
			_, err := s.Txn(ctx, c.txn)
			if got := fieldErrorPaths(err); len(got) == 0 || c.want != nil && !slices.Equal(got, c.want) {
				t.Errorf("%s: refused %q, want %q: %v", name, got, c.want, err)
			}
		}

		if _, err := s.Put(ctx, "k", make([]byte, 2<<20)); !errors.Is(err, raftstore.ErrTooLarge) ||
			!strings.Contains(err.Error(), "1048576 at most") {
			t.Errorf("too large: %v", err)
		}

		mustPut(t, ctx, s, "k", string(make([]byte, 1<<19)))
	})
}

// All checks come before anything is applied, and in the order of the operations.
func TestTxnChecks(t *testing.T) {
	withSingleNode(t, func(t *testing.T, ctx context.Context, s *raftstore.Store) {
		mustPut(t, ctx, s, "k", "old") // 2
		mustPut(t, ctx, s, "k", "new") // 3

		l, err := s.Grant(ctx, 1e12)
		if err != nil {
			t.Fatal(err)
		}

		wrote := raftstore.Op{Kind: raftstore.PutKey, Key: "wrote"}
		at := func(r raftstore.Revision) raftstore.Op {
			return raftstore.Op{Kind: raftstore.GetKey, Key: "k", At: r}
		}

		res, err := s.Txn(ctx, raftstore.Txn{Then: []raftstore.Op{
			{Kind: raftstore.PutKey, Key: "k", Value: []byte("newer"), Lease: l.ID()},
			at(2),
			at(3),
			{Kind: raftstore.GetKey, Key: "k"},
		}})
		if err != nil {
			t.Fatal(err)
		}

		for i, want := range []string{"old", "new", "newer"} {
			if got := res.Results[i+1].KVs; len(got) != 1 || string(got[0].Value) != want {
				t.Errorf("read %d: %+v, want %s", i, got, want)
			}
		}

		res, err = s.Txn(ctx, raftstore.Txn{
			Then: []raftstore.Op{
				{Kind: raftstore.PutKey, Key: "k", Value: []byte("x"), KeepLease: true},
				{Kind: raftstore.GetKey, Key: "k"},
			},
		})
		if err != nil || res.Results[1].KVs[0].Lease != l.ID() || string(res.Results[1].KVs[0].Value) != "x" {
			t.Errorf("kept its lease: %+v, %v", res, err)
		}

		before := s.Revision()
		if err := s.Compact(ctx, 3); err != nil {
			t.Fatal(err)
		}

		absent := raftstore.Op{Kind: raftstore.PutKey, Key: "absent", Keep: true}
		noLease := raftstore.Op{Kind: raftstore.PutKey, Key: "absent", KeepLease: false, Keep: true, Lease: 77}
		nested := func(o raftstore.Op) raftstore.Op {
			return raftstore.Op{
				Kind: raftstore.Nested,
				Txn:  &raftstore.Txn{Then: []raftstore.Op{o}, Else: []raftstore.Op{absent}},
			}
		}

		var compacted *raftstore.CompactedError
		for i, c := range []struct {
			ops  []raftstore.Op
			want error // nil: compacted
		}{
			{[]raftstore.Op{wrote, absent}, raftstore.ErrNotFound},
			{[]raftstore.Op{wrote, {Kind: raftstore.PutKey, Key: "absent", KeepLease: true}}, raftstore.ErrNotFound},
			{[]raftstore.Op{wrote, noLease}, raftstore.ErrNoLease}, // the lease comes before the key
			{[]raftstore.Op{wrote, nested(noLease)}, raftstore.ErrNoLease},
			{[]raftstore.Op{wrote, absent, at(99)}, raftstore.ErrNotFound},
			{[]raftstore.Op{wrote, at(99), absent}, raftstore.ErrFuture},
			{[]raftstore.Op{wrote, at(before + 1)}, raftstore.ErrFuture},
			{[]raftstore.Op{wrote, nested(at(2))}, nil},
		} {
			_, err := s.Txn(ctx, raftstore.Txn{Then: c.ops})
			if c.want == nil && (!errors.As(err, &compacted) || compacted.Oldest != 3) ||
				c.want != nil && !errors.Is(err, c.want) {
				t.Errorf("%d: %v, want %v", i, err, c.want)
			}
		}

		if res, err := s.Txn(ctx, raftstore.Txn{Then: []raftstore.Op{at(3)}}); err != nil ||
			string(res.Results[0].KVs[0].Value) != "new" {
			t.Errorf("at the compacted revision: %+v, %v", res, err)
		}

		if s.Revision() != before {
			t.Error("something was applied")
		}

		for _, c := range []struct {
			rev  raftstore.Revision
			want error
		}{{3, nil}, {2, nil}, {before + 1, raftstore.ErrFuture}} {
			err := s.Compact(ctx, c.rev)
			if c.want == nil && !errors.As(err, &compacted) || c.want != nil && !errors.Is(err, c.want) {
				t.Errorf("Compact(%d): %v", c.rev, err)
			}
		}

		_, err = s.Txn(ctx, raftstore.Txn{Then: []raftstore.Op{
			{Kind: raftstore.PutKey, Key: "a", Keep: true, Value: []byte("v")},
			{Kind: raftstore.PutKey, Key: "b", KeepLease: true, Lease: 1},
			{Kind: raftstore.PutKey, Key: "c", At: 1},
			{Kind: raftstore.GetKey, Key: "c", Query: &raftstore.Query{}},
		}})

		want := []string{"Then[2].At", "Then[3].Query", "Then[0].Value", "Then[1].Lease"}
		if got := fieldErrorPaths(err); !slices.Equal(got, want) {
			t.Errorf("refused %q, want %q", got, want)
		}
	})
}

func TestHoldsDecidesAsATxn(t *testing.T) {
	withSingleNode(t, func(t *testing.T, ctx context.Context, s *raftstore.Store) {
		mustPut(t, ctx, s, "a", "1")
		at := mustPut(t, ctx, s, "b", "2")
		decided := map[bool][][]raftstore.Cond{}
		for _, keys := range []raftstore.Cond{
			{Key: "a"},
			{Key: "absent"},
			{Range: &raftstore.Range{}},
			{Range: &raftstore.Range{Prefix: "x"}},
		} {
			for keys.Is = range raftstore.Greater + 1 {
				number, value := keys, keys
				number.Number, value.Field, value.Bytes = at, raftstore.Value, []byte("1")
				for _, conds := range [][]raftstore.Cond{{number}, {value}, {value, number}} {
					result, err := s.Txn(ctx, raftstore.Txn{If: conds})
					if err != nil {
						t.Fatal(err)
					}
					decided[result.Succeeded] = append(decided[result.Succeeded], conds)
				}
			}
		}

		mustPut(t, ctx, s, "a", "3")
		mustPut(t, ctx, s, "absent", "1")
		for want, all := range decided {
			for _, conds := range all {
				if got, err := s.Holds(ctx, conds, raftstore.AtRevision(at)); got != want || err != nil {
					t.Errorf("%+v: %v, %v", conds, got, err)
				}
			}
		}

		if _, err := s.Holds(ctx, []raftstore.Cond{{}}); len(fieldErrorPaths(err)) != 1 {
			t.Errorf("without a key: %v", err)
		}
	})
}
