package raftstore_test

import (
	"context"
	"errors"
	"slices"
	"strings"
	"testing"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/raftstore"
)

// wantFieldError fails unless err contains a FieldError.
func wantFieldError(t *testing.T, what string, err error) {
	t.Helper()
	if len(fieldErrorPaths(err)) == 0 {
		t.Errorf("%s: %v", what, err)
	}
}

func lastError[K any](seq func(func(K, error) bool)) (err error) {
	seq(func(_ K, e error) bool { err = e; return true })
	return err
}

// Reads and writes both refuse invalid keys.
func TestBadKeys(t *testing.T) {
	withSingleNode(t, func(t *testing.T, ctx context.Context, s *raftstore.Store) {
		for _, key := range []string{"", strings.Repeat("k", 4097)} {
			_, err := s.Put(ctx, key, nil)
			wantFieldError(t, "Put", err)
			_, err = s.Get(ctx, key)
			wantFieldError(t, "Get", err)
			_, err = s.Update(ctx, func(tx *raftstore.Tx) error { _, err := tx.Get(key); return err })
			wantFieldError(t, "Tx.Get", err)
		}
	})
}

// Invalid arguments are refused instead of reinterpreted, and nothing is written.
func TestMisuse(t *testing.T) {
	withSingleNode(t, func(t *testing.T, ctx context.Context, s *raftstore.Store) {
		for _, k := range []string{"a1", "a2", "a3", "b"} {
			mustPut(t, ctx, s, k, "v")
		}

		before := s.Revision()
		mixed, negative := raftstore.Range{Prefix: "a", From: "a2", To: "a3"}, raftstore.Range{Prefix: "a", Limit: -1}
		for _, r := range []raftstore.Range{mixed, {Prefix: "a", From: "a2"}, {Prefix: "a", To: "a2"}, negative} {
			wantFieldError(t, "Range", lastError(s.Range(ctx, r)))
			_, err := s.Count(ctx, r)
			wantFieldError(t, "Count", err)
			_, _, err = s.DeleteRange(ctx, r)
			wantFieldError(t, "DeleteRange", err)
			stop, cancel := context.WithCancel(ctx)
			cancel() // a watch that is not refused ends
			wantFieldError(t, "Watch", lastError(s.Watch(stop, r)))

			for _, kind := range []raftstore.Kind{raftstore.GetKey, raftstore.DeleteKey} {
				_, err = s.Txn(ctx, raftstore.Txn{Then: []raftstore.Op{{Kind: kind, Range: &r}}})
				wantFieldError(t, "an operation", err)
			}

			_, err = s.Txn(ctx, raftstore.Txn{If: []raftstore.Cond{{Range: &r}}})
			wantFieldError(t, "a condition", err)
			_, err = s.Update(ctx, func(tx *raftstore.Tx) error {
				for range tx.Range(r) {
					t.Error("a key of a bad range")
				}
				tx.Put("x", nil)
				return nil
			})

			wantFieldError(t, "Tx.Range", err)
		}

		for _, r := range []raftstore.Range{{Limit: 1}, {Reverse: true}} {
			wantFieldError(t, "Watch", lastError(s.Watch(ctx, r)))
		}

		_, _, err := s.DeleteRange(ctx, raftstore.Range{Prefix: "a", Limit: 1})
		wantFieldError(t, "DeleteRange with a limit", err)

		_, err = s.Txn(ctx, raftstore.Txn{
			Then: []raftstore.Op{{Kind: raftstore.DeleteKey, Key: "a1", Range: &raftstore.Range{Prefix: "b"}}},
		})
		if got := fieldErrorPaths(err); !slices.Equal(got, []string{"Then[0].Key"}) {
			t.Errorf("key and range: %v", err)
		}

		nop := func(*raftstore.Tx) error { return nil }
		for name, o := range map[string]raftstore.WriteOption{
			"IfRevision": raftstore.IfRevision(2),
			"IfAbsent":   raftstore.IfAbsent(),
		} {
			_, _, err := s.DeleteRange(ctx, raftstore.Range{Prefix: "a"}, o)
			wantFieldError(t, "DeleteRange with "+name, err)
			_, err = s.Update(ctx, nop, o)
			wantFieldError(t, "Update with "+name, err)
		}

		for _, opts := range [][]raftstore.WriteOption{
			{raftstore.IfRevision(3), raftstore.IfAbsent()},
			{raftstore.IfAbsent(), raftstore.IfRevision(3)},
			{raftstore.IfRevision(2), raftstore.IfRevision(3)},
			{nil},
		} {
			_, err := s.Put(ctx, "new", nil, opts...)
			wantFieldError(t, "Put", err)
			_, err = s.Delete(ctx, "a1", opts...)
			wantFieldError(t, "Delete", err)
			_, _, err = s.DeleteRange(ctx, raftstore.Range{Prefix: "a"}, opts...)
			wantFieldError(t, "DeleteRange", err)
			_, err = s.Update(ctx, func(tx *raftstore.Tx) error { tx.Put("new", nil, opts...); return nil })
			wantFieldError(t, "Tx.Put", err)
			_, err = s.Update(ctx, nop, opts...)
			wantFieldError(t, "Update", err)
		}

		wantFieldError(t, "Watch with no option", lastError(s.Watch(ctx, raftstore.Range{}, nil)))
		wantFieldError(t, "History with no option", lastError(s.History(ctx, raftstore.Range{}, 1, nil)))
		wantFieldError(t, "Range with no option", lastError(s.Range(ctx, raftstore.Range{}, nil)))
		_, err = s.Delete(ctx, "a1", raftstore.OnLease(1))
		wantFieldError(t, "Delete with OnLease", err)
		_, _, err = s.DeleteRange(ctx, raftstore.Range{Prefix: "a"}, raftstore.OnLease(1))
		wantFieldError(t, "DeleteRange with OnLease", err)
		_, err = s.Update(ctx, nil)
		wantFieldError(t, "Update of nothing", err)
		wantFieldError(t, "Lead without a function", s.Lead(ctx, "boss", nil, nil))
		wantFieldError(t, "Lead with no option",
			s.Lead(ctx, "boss", nil, func(context.Context, *raftstore.Held) error { return nil }, nil))
		_, err = s.Lock(ctx, "l", nil)
		wantFieldError(t, "Lock with no option", err)
		_, err = s.TryLock(ctx, "l", nil)
		wantFieldError(t, "TryLock with no option", err)
		wantFieldError(t, "Discover without a watch", s.Discover(ctx, nil))
		_, err = s.Lock(ctx, "l", nil)
		wantFieldError(t, "Lock with no option", err)

		for _, opts := range [][]raftstore.ReadOption{
			{raftstore.Local(), raftstore.AtRevision(1)},
			{raftstore.AtRevision(1), raftstore.Local()},
			{raftstore.Local(), raftstore.MinRevision(1)},
			{raftstore.AtRevision(1), raftstore.MinRevision(1)},
			{raftstore.AtRevision(1), raftstore.AtRevision(2)},
			{raftstore.AtRevision(0)},
			{nil},
		} {
			_, err := s.Get(ctx, "a1", opts...)
			wantFieldError(t, "read options", err)
		}

		for f := raftstore.Value + 1; f < 8; f++ { // 5 is internal to Update
			_, err := s.Txn(ctx, raftstore.Txn{If: []raftstore.Cond{{Key: "a1", Field: f}}})
			if got := fieldErrorPaths(err); !slices.Equal(got, []string{"If[0].Field"}) {
				t.Errorf("field %d: %v", f, err)
			}
		}

		if now := s.Revision(); now != before {
			t.Errorf("%d revisions were made", now-before)
		}
		if got := rangeKeys(t, ctx, s, raftstore.Range{}); got != "a1 a2 a3 b" {
			t.Errorf("left: %q", got)
		}
	})
}

// The error for an invalid key names the call and its argument, not the internal transaction.
func TestBadKey(t *testing.T) {
	withSingleNode(t, func(t *testing.T, ctx context.Context, s *raftstore.Store) {
		for _, key := range []string{"", strings.Repeat("k", 4097)} {
			_, put := s.Put(ctx, key, nil)
			_, del := s.Delete(ctx, key)
			_, lock := s.Lock(ctx, key)

			_, try := s.TryLock(ctx, key)
			_, lead := s.Campaign(ctx, key, nil)
			for call, err := range map[string]error{
				"Put: key":       put,
				"Delete: key":    del,
				"Lock: name":     lock,
				"TryLock: name":  try,
				"Campaign: name": lead,
			} {
				var bad *clusterparts.FieldError
				if !errors.As(err, &bad) || bad.Object+": "+bad.Path != "raftstore."+call {
					t.Errorf("%s of %d bytes: %v", call, len(key), err)
				}
			}
		}

		mustPut(t, ctx, s, strings.Repeat("k", 4096), "v")
		held, err := s.Lock(ctx, strings.Repeat("k", 4096-17))
		if err != nil {
			t.Fatal(err)
		}

		if err := held.Release(ctx); err != nil {
			t.Error(err)
		}
	})
}

// With an ended ctx a call has no effect, and its error says so.
func TestEndedContext(t *testing.T) {
	withSingleNode(t, func(t *testing.T, ctx context.Context, s *raftstore.Store) {
		rev := mustPut(t, ctx, s, "k", "v")
		ended, cancel := context.WithCancel(ctx)
		cancel()

		only := func(what string, err, with error) {
			t.Helper()
			if !errors.Is(err, context.Canceled) || errors.Is(err, raftstore.ErrNoLeader) != (with != nil) ||
				errors.Is(err, raftstore.ErrUnknownOutcome) {
				t.Errorf("%s: %v", what, err)
			}
		}

		_, err := s.Put(ended, "k", nil)
		only("Put", err, raftstore.ErrNoLeader)
		_, err = s.Update(ended, func(*raftstore.Tx) error { t.Error("ran"); return nil })
		only("Update", err, raftstore.ErrNoLeader)
		_, err = s.Grant(ended, 1)
		only("Grant", err, raftstore.ErrNoLeader)
		_, err = s.Lock(ended, "l")
		only("Lock", err, raftstore.ErrNoLeader)
		only("Compact", s.Compact(ended, rev), raftstore.ErrNoLeader)
		only("WaitReady", s.WaitReady(ended), raftstore.ErrNoLeader)
		_, err = s.Get(ended, "k")
		only("Get", err, raftstore.ErrNoLeader)
		only("Range", lastError(s.Range(ended, raftstore.Range{})), raftstore.ErrNoLeader)
		only("Watch", lastError(s.Watch(ended, raftstore.Range{})), raftstore.ErrNoLeader)
		only("WaitRevision", s.WaitRevision(ended, rev), nil)

		for _, o := range []raftstore.ReadOption{
			raftstore.Local(), raftstore.MinRevision(rev), raftstore.AtRevision(rev),
		} {
			_, err = s.Get(ended, "k", o)
			only("Get without a leader", err, nil)
		}

		if now := s.Revision(); now != rev {
			t.Errorf("%d revisions were made", now-rev)
		}
	})
}

// Values above a limit are refused with the reason; values at the limit are accepted.
func TestLimits(t *testing.T) {
	withSingleNode(t, func(t *testing.T, ctx context.Context, s *raftstore.Store) {
		before := s.Revision()
		long := strings.Repeat("k", 4097)

		_, err := s.Put(ctx, long, nil)
		if got := fieldErrorPaths(err); !slices.Equal(got, []string{"key"}) {
			t.Errorf("a long key: %v", err)
		}

		_, err = s.Txn(ctx, raftstore.Txn{
			Then: []raftstore.Op{
				{
					Kind: raftstore.Nested,
					Txn:  &raftstore.Txn{Else: []raftstore.Op{{Kind: raftstore.PutKey, Key: long}}},
				},
			},
		})
		if got := fieldErrorPaths(err); !slices.Equal(got, []string{"Then[0].Txn.Else[0].Key"}) {
			t.Errorf("a long key inside: %v", err)
		}

		if _, err := s.Put(ctx, "k", make([]byte, 1<<20)); !errors.Is(err, raftstore.ErrTooLarge) {
			t.Errorf("a large value: %v", err)
		}

		many := raftstore.Txn{If: make([]raftstore.Cond, 4097)}
		for i := range many.If {
			many.If[i] = raftstore.Absent("k")
		}

		_, err = s.Txn(ctx, many)
		wantFieldError(t, "a transaction of many parts", err)

		deep := raftstore.Txn{}
		for range 9 {
			inner := deep
			deep = raftstore.Txn{Then: []raftstore.Op{{Kind: raftstore.Nested, Txn: &inner}}}
		}

		_, err = s.Txn(ctx, deep)
		wantFieldError(t, "a deep transaction", err)
		if now := s.Revision(); now != before {
			t.Errorf("%d revisions were made", now-before)
		}

		mustPut(t, ctx, s, long[1:], strings.Repeat("v", 1<<20-4200))
	})
}
