package raftstore_test

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/raftstore"
)

func TestRange(t *testing.T) {
	withSingleNode(t, func(t *testing.T, ctx context.Context, s *raftstore.Store) {
		for _, k := range []string{"a", "b/1", "b/2", "b/3", "c", "\xff\xff", "\xff"} {
			mustPut(t, ctx, s, k, "v")
		}

		rev := s.Revision()
		if _, err := s.Delete(ctx, "b/2"); err != nil {
			t.Fatal(err)
		}

		for _, c := range []struct {
			r    raftstore.Range
			want string
		}{
			{raftstore.Range{}, "a b/1 b/3 c \xff \xff\xff"},
			{raftstore.Range{Prefix: "b/"}, "b/1 b/3"},
			{raftstore.Range{Prefix: "b/", Reverse: true}, "b/3 b/1"},
			{raftstore.Range{From: "b"}, "b/1 b/3 c \xff \xff\xff"},
			{raftstore.Range{From: "b", To: "c"}, "b/1 b/3"},
			{raftstore.Range{From: "a", To: "a"}, ""},
			{raftstore.Range{From: "c", To: "a"}, ""},
			{raftstore.Range{To: "b/3", Reverse: true}, "b/1 a"},
			{raftstore.Range{Reverse: true, Limit: 2}, "\xff\xff \xff"},
			{raftstore.Range{From: "b", Limit: 1}, "b/1"},
			{raftstore.Range{Prefix: "\xff"}, "\xff \xff\xff"},
			{raftstore.Range{Prefix: "\xff", Reverse: true}, "\xff\xff \xff"},
		} {
			if got := rangeKeys(t, ctx, s, c.r); got != c.want {
				t.Errorf("%+v: %q, want %q", c.r, got, c.want)
			}
		}

		if got := rangeKeys(t, ctx, s, raftstore.Range{Prefix: "b/"}, raftstore.AtRevision(rev)); got != "b/1 b/2 b/3" {
			t.Errorf("at %d: %q", rev, got)
		}

		for kv, err := range s.Range(ctx, raftstore.Range{KeysOnly: true}) {
			if err != nil || kv.Value != nil || kv.Mod == 0 {
				t.Error(kv, err)
			}
			break
		}

		n, err := s.Count(ctx, raftstore.Range{Prefix: "b/", Limit: 1})
		if err != nil || n != 2 {
			t.Error(n, err)
		}

		n, now, err := s.DeleteRange(ctx, raftstore.Range{Prefix: "b/"})
		if err != nil || n != 2 || now != rev+2 {
			t.Error(n, now, err)
		}

		n, now, err = s.DeleteRange(ctx, raftstore.Range{Prefix: "b/"})
		if err != nil || n != 0 || now != rev+2 {
			t.Error(n, now, err)
		}

		// Returned values are copies.
		kv, _ := s.Get(ctx, "a")
		kv.Value[0] = 'X'
		wantValue(t, ctx, s, "a", "v")
	})
}

func TestRevisions(t *testing.T) {
	withSingleNode(t, func(t *testing.T, ctx context.Context, s *raftstore.Store) {
		if s.Revision() != 1 {
			t.Errorf("an empty store is at %d", s.Revision())
		}

		for i := range 10 {
			mustPut(t, ctx, s, "k", fmt.Sprint(i))
		}

		wantValue(t, ctx, s, "k", "3", raftstore.AtRevision(5))
		if err := s.Compact(ctx, 6); err != nil {
			t.Fatal(err)
		}

		wantValue(t, ctx, s, "k", "4", raftstore.AtRevision(6))
		var ce *raftstore.CompactedError
		if _, err := s.Get(ctx, "k", raftstore.AtRevision(5)); !errors.As(err, &ce) || ce.Oldest != 6 {
			t.Errorf("below the floor: %v", err)
		}
		if err := s.Compact(ctx, 5); !errors.As(err, &ce) {
			t.Errorf("compacting what is: %v", err)
		}

		if err := s.Compact(ctx, 100); !errors.Is(err, raftstore.ErrFuture) {
			t.Errorf("compacting what is not yet: %v", err)
		}
		if _, err := s.Get(ctx, "k", raftstore.AtRevision(100)); !errors.Is(err, raftstore.ErrFuture) {
			t.Errorf("reading what is not yet: %v", err)
		}

		for _, err := range s.Range(ctx, raftstore.Range{}, raftstore.AtRevision(2)) {
			if !errors.As(err, &ce) {
				t.Errorf("a range below the floor: %v", err)
			}
		}

		op, cancel := context.WithTimeout(ctx, time.Second)
		defer cancel()

		if err := s.WaitRevision(op, 100); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("waiting for what does not come: %v", err)
		}
		if rev, err := s.Delete(ctx, "none"); err != nil || rev != 11 {
			t.Errorf("deleting nothing: %d, %v", rev, err)
		}
	})
}

func keysOf(kvs []raftstore.KV) (out []string) {
	for _, k := range kvs {
		out = append(out, k.Key)
	}
	return out
}

// Query matches etcd's Range in the cases that are easy to get wrong.
func TestQuery(t *testing.T) {
	withSingleNode(t, func(t *testing.T, ctx context.Context, s *raftstore.Store) {
		for i, k := range []string{"c", "a", "b", "d", "a"} {
			mustPut(t, ctx, s, k, fmt.Sprint(9-i)) // revisions 2 to 6
		}

		for name, c := range map[string]struct {
			q    raftstore.Query
			want string
		}{
			"all":                      {raftstore.Query{}, "[a b c d] 4 false"},
			"limit":                    {raftstore.Query{Range: raftstore.Range{Limit: 2}}, "[a b] 4 true"},
			"limit of all":             {raftstore.Query{Range: raftstore.Range{Limit: 4}}, "[a b c d] 4 false"},
			"limit without end":        {raftstore.Query{Range: raftstore.Range{Limit: math.MaxInt}}, "[a b c d] 4 false"},
			"reverse":                  {raftstore.Query{Range: raftstore.Range{Limit: 2, Reverse: true}}, "[d c] 4 true"},
			"descending":               {raftstore.Query{Range: raftstore.Range{Limit: 2}, Order: raftstore.Descending}, "[d c] 4 true"},
			"count":                    {raftstore.Query{CountOnly: true, Range: raftstore.Range{Limit: 1}}, "[] 4 false"},
			"filters after count":      {raftstore.Query{MinMod: 5, MaxMod: 5}, "[d] 4 false"},
			"filters before limit":     {raftstore.Query{MinCreate: 4, Range: raftstore.Range{Limit: 1}}, "[b] 4 true"},
			"created":                  {raftstore.Query{MaxCreate: 3}, "[a c] 4 false"},
			"by create":                {raftstore.Query{By: raftstore.ByCreate, Order: raftstore.Ascending, Range: raftstore.Range{Limit: 2}}, "[c a] 4 true"},
			"by mod":                   {raftstore.Query{By: raftstore.ByMod, Order: raftstore.Descending, Range: raftstore.Range{Limit: 2}}, "[a d] 4 true"},
			"by version":               {raftstore.Query{By: raftstore.ByVersion, Order: raftstore.Descending, Range: raftstore.Range{Limit: 1}}, "[a] 4 true"},
			"by value":                 {raftstore.Query{By: raftstore.ByValue, Order: raftstore.Ascending}, "[a d b c] 4 false"},
			"limit before unsaid sort": {raftstore.Query{By: raftstore.ByMod, Range: raftstore.Range{Limit: 2}}, "[c b] 4 true"}, // of a, b, c
			"end before beginning":     {raftstore.Query{Range: raftstore.Range{From: "c", To: "a"}}, "[] 0 false"},
			"open end":                 {raftstore.Query{Range: raftstore.Range{From: "c"}}, "[c d] 2 false"},
			"from the least key":       {raftstore.Query{Range: raftstore.Range{From: "\x00"}}, "[a b c d] 4 false"},
		} {
			p, err := s.Query(ctx, c.q)
			if got := fmt.Sprint(keysOf(p.KVs), p.Count, p.More); err != nil || got != c.want || p.Revision != 6 {
				t.Errorf("%s: %s at %d, %v; want %s", name, got, p.Revision, err, c.want)
			}

			res, err := s.Txn(ctx, raftstore.Txn{Then: []raftstore.Op{{Kind: raftstore.GetKey, Query: &c.q}}})
			if err != nil {
				t.Fatal(name, err)
			}

			r := res.Results[0]
			if got := fmt.Sprint(keysOf(r.KVs), r.Count, r.More); got != c.want || res.Revision != 6 {
				t.Errorf("%s, in a transaction: %s; want %s", name, got, c.want)
			}
		}

		p, err := s.Query(ctx, raftstore.Query{Range: raftstore.Range{KeysOnly: true, Limit: 1}},
			raftstore.AtRevision(4))
		if err != nil || p.Count != 3 || p.Revision != 6 || p.KVs[0].Mod != 3 || p.KVs[0].Value != nil {
			t.Errorf("at a revision: %+v, %v", p, err)
		}

		_, err = s.Query(ctx, raftstore.Query{
			Range: raftstore.Range{Prefix: "a", From: "b", Limit: -1, Reverse: true}, By: 9, Order: 9,
		})

		want := []string{
			"Then[0].Query.Range.Prefix", "Then[0].Query.Range.Limit", "Then[0].Query.Range.Reverse",
			"Then[0].Query.By", "Then[0].Query.Order",
		}
		if got := fieldErrorPaths(err); !slices.Equal(got, want) {
			t.Errorf("refused %q, want %q", got, want)
		}
	})
}
