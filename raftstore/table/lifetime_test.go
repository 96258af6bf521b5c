package table_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/client"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
	"github.com/clusterparts/clusterparts/raftstore/table"
)

type writeOptions = []raftstore.WriteOption

// wayToWrite is one call that puts the key "/t/k". stored is that key before the call.
type wayToWrite struct {
	dependsOnKey, needsKey bool
	write                  func(ctx context.Context, stored raftstore.KV, opts writeOptions) error
}

const lifetimeKey = "/t/k"

func waysOfTheStore(s table.Store) map[string]wayToWrite {
	put := func(more func(raftstore.KV) raftstore.WriteOption) func(context.Context, raftstore.KV, writeOptions) error {
		return func(ctx context.Context, stored raftstore.KV, opts writeOptions) error {
			_, err := s.Put(ctx, lifetimeKey, []byte("2"), append(opts, more(stored))...)
			return err
		}
	}

	return map[string]wayToWrite{
		"Put":            {write: put(func(raftstore.KV) raftstore.WriteOption { return raftstore.If() })},
		"Put, other key": {write: put(func(raftstore.KV) raftstore.WriteOption { return raftstore.If(otherKey) })},
		"Put, IfRevision": {dependsOnKey: true, write: put(func(kv raftstore.KV) raftstore.WriteOption {
			return raftstore.IfRevision(kv.Mod)
		})},
		"Put, any state": {dependsOnKey: true, write: put(func(raftstore.KV) raftstore.WriteOption {
			return raftstore.If(anyState)
		})},
	}
}

var (
	otherKey = raftstore.Absent("other")
	allRows  = raftstore.Range{Prefix: "/t/", KeysOnly: true}
	anyState = raftstore.Cond{Range: &allRows, Field: raftstore.Version, Is: raftstore.Less, Number: 9}
)

func waysOfTransactions(s table.Store) map[string]wayToWrite {
	rows := table.NewOn[int](s, "/t/")
	reads := map[string]func(*raftstore.Tx, raftstore.KV) writeOptions{
		"no read": func(*raftstore.Tx, raftstore.KV) writeOptions { return nil },
		"Get":     func(tx *raftstore.Tx, _ raftstore.KV) writeOptions { tx.Get(lifetimeKey); return nil },
		"GetTx":   func(tx *raftstore.Tx, _ raftstore.KV) writeOptions { rows.GetTx(tx, "k"); return nil },
		"If":      func(*raftstore.Tx, raftstore.KV) writeOptions { return writeOptions{raftstore.If(anyState)} },
		"IfRevision": func(_ *raftstore.Tx, kv raftstore.KV) writeOptions {
			return writeOptions{raftstore.IfRevision(kv.Mod)}
		},
		"Range": func(tx *raftstore.Tx, _ raftstore.KV) writeOptions {
			_ = slices.Collect(tx.Range(allRows))
			return nil
		},
	}

	ways := map[string]wayToWrite{}
	for _, place := range []string{"PutIfChanged", "Update"} {
		write := func(ctx context.Context, _ raftstore.KV, opts writeOptions) error {
			var outer writeOptions
			if place == "Update" {
				outer, opts = opts, nil
			}

			// The value is already there, so only the lifetime can call for a write.
			_, err := s.Update(ctx, func(tx *raftstore.Tx) error { tx.Add(lifetimeKey, 1); return nil })
			if err == nil {
				put := func(tx *raftstore.Tx) error { tx.PutIfChanged(lifetimeKey, []byte("2"), opts...); return nil }
				_, err = s.Update(ctx, put, outer...)
			}
			return err
		}
		ways["Add and PutIfChanged, options on "+place] = wayToWrite{dependsOnKey: true, needsKey: true, write: write}
	}

	for name, read := range reads {
		for _, place := range []string{"Put", "PutTx", "Update", "the first of two puts"} {
			write := func(ctx context.Context, stored raftstore.KV, opts writeOptions) error {
				var outer writeOptions
				if place == "Update" {
					outer, opts = opts, nil
				}

				_, err := s.Update(ctx, func(tx *raftstore.Tx) error {
					opts := slices.Concat(opts, read(tx, stored))
					if place == "PutTx" {
						return rows.PutTx(tx, "k", 2, opts...)
					}

					tx.Put(lifetimeKey, []byte("2"), opts...)
					if place == "the first of two puts" {
						tx.Put(lifetimeKey, []byte("2"))
					}
					return nil
				}, outer...)
				return err
			}
			ways[name+", options on "+place] = wayToWrite{dependsOnKey: name != "no read", write: write}
		}
	}
	return ways
}

func waysOfTables(s table.Store) map[string]wayToWrite {
	ways := map[string]wayToWrite{}
	for _, name := range []string{"table", "table with Admit"} {
		rows := table.NewOn[int](s, "/t/")
		if name != "table" {
			rows.Admit = func(*raftstore.Tx, string, *int, *int) error { return nil }
		}

		ways[name+", Put"] = wayToWrite{write: func(ctx context.Context, _ raftstore.KV, opts writeOptions) error {
			_, err := rows.Put(ctx, "k", 2, opts...)
			return err
		}}

		replace := func(ctx context.Context, kv raftstore.KV, o writeOptions) error {
			_, err := rows.Put(ctx, "k", 2, append(o, raftstore.IfRevision(kv.Mod))...)
			return err
		}
		ways[name+", IfRevision"] = wayToWrite{dependsOnKey: true, write: replace}

		update := func(ctx context.Context, _ raftstore.KV, opts writeOptions) error {
			_, err := rows.Update(ctx, "k", func(n *int) error { *n = 2; return nil }, opts...)
			return err
		}
		ways[name+", Update"] = wayToWrite{dependsOnKey: true, needsKey: true, write: update}
	}
	return ways
}

// lifetimeAfter is the rule of the guide. Lifetimes and options have the names of the test.
func lifetimeAfter(before, option string, dependsOnKey bool) string {
	switch {
	case option == "TTL", option == "OnLease":
		return "new " + option
	case before == "OnLease" && dependsOnKey && option != "OnLease(0)":
		return "old OnLease"
	case before == "TTL" && (option == "KeepTTL" || dependsOnKey && option != "NoTTL"):
		return "old TTL"
	}
	return "none"
}

func TestEveryWayToWriteWithEveryLifetime(t *testing.T) {
	for _, isClient := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			c, ctx := raftstoretest.New(t, 1), t.Context()
			var s table.Store = c.Leader()
			if isClient {
				remote, err := client.Open(client.Config{Servers: []string{c.Addr("n0")}, Network: c.Network("client")})
				if err != nil {
					t.Fatal(err)
				}
				defer remote.Close()
				s = remote
			}

			for _, id := range []raftstore.LeaseID{1, 2} {
				if _, err := c.Leader().GrantLease(ctx, id, 1000*time.Hour); err != nil {
					t.Fatal(err)
				}
			}

			for _, ways := range []map[string]wayToWrite{waysOfTheStore(s), waysOfTransactions(s), waysOfTables(s)} {
				for name, way := range ways {
					crossLifetimes(t, c.Leader(), fmt.Sprintf("client %v, %s", isClient, name), way)
				}
			}
		})
	}
}

func crossLifetimes(t *testing.T, s *raftstore.Store, name string, way wayToWrite) {
	ctx := t.Context()
	befores := map[string]writeOptions{
		"absent": nil, "none": nil, "OnLease": {raftstore.OnLease(1)}, "TTL": {raftstore.TTL(time.Hour)},
	}
	options := map[string]writeOptions{
		"none": nil, "OnLease": {raftstore.OnLease(2)}, "OnLease(0)": {raftstore.OnLease(0)},
		"TTL": {raftstore.TTL(9 * time.Hour)}, "KeepTTL": {raftstore.KeepTTL()}, "NoTTL": {raftstore.NoTTL()},
	}

	for before, first := range befores {
		for option, opts := range options {
			_, err := s.Delete(ctx, lifetimeKey)
			if before != "absent" {
				_, err = s.Put(ctx, lifetimeKey, []byte("1"), first...)
			} else if way.needsKey {
				continue
			}

			stored, _ := s.Get(ctx, lifetimeKey)
			err = errors.Join(err, way.write(ctx, stored, slices.Clone(opts)))
			now, _ := s.Get(ctx, lifetimeKey)

			got, want := nameLifetime(now), lifetimeAfter(before, option, way.dependsOnKey)
			if err != nil || got != want || string(now.Value) != "2" {
				t.Errorf("%s, with %s over %s: %q has %s, want %s: %v", name, option, before, now.Value, got, want, err)
			}
		}
	}
}

func nameLifetime(kv raftstore.KV) string {
	switch {
	case kv.Lease != 0:
		return []string{1: "old", 2: "new"}[kv.Lease] + " OnLease"
	case kv.Expires.IsZero():
		return "none"
	case time.Until(kv.Expires) > 2*time.Hour:
		return "new TTL"
	}
	return "old TTL"
}

func TestWritesWithRulesOfTheirOwn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, ctx := raftstoretest.New(t, 1).Leader(), t.Context()
		orPanic(s.GrantLease(ctx, 1, time.Hour))
		orPanic(s.GrantLease(ctx, 2, time.Hour))

		long, detach, other := raftstore.TTL(9*time.Hour), raftstore.OnLease(0), raftstore.OnLease(2)
		puts := func(outer raftstore.WriteOption, each ...raftstore.WriteOption) func() {
			putEach := func(tx *raftstore.Tx) error {
				for _, option := range each {
					tx.Put(lifetimeKey, nil, option)
				}
				return nil
			}
			return func() { orPanic(s.Update(ctx, putEach, outer)) }
		}
		txn := func(keepsLease bool) func() {
			put := raftstore.Op{Kind: raftstore.PutKey, Key: lifetimeKey, KeepLease: keepsLease}
			exists := []raftstore.Cond{raftstore.Exists(lifetimeKey)}
			return func() { orPanic(s.Txn(ctx, raftstore.Txn{If: exists, Then: []raftstore.Op{put}})) }
		}

		for i, test := range []struct {
			write func()
			want  string
		}{
			{func() { orPanic(s.Add(ctx, lifetimeKey, 1, other)) }, "old OnLease"},
			{func() { orPanic(s.Touch(ctx, lifetimeKey, long)) }, "new TTL"},
			{func() { orPanic(s.Touch(ctx, lifetimeKey, raftstore.NoTTL())) }, "old OnLease"},
			{func() { orPanic(s.Touch(ctx, lifetimeKey, raftstore.NoTTL(), detach)) }, "none"},
			{puts(other, detach), "none"},
			{puts(other, long), "new TTL"},
			{puts(raftstore.If(), long, raftstore.KeepTTL()), "new TTL"},
			{txn(true), "old OnLease"},
			{txn(false), "none"},
		} {
			orPanic(s.Put(ctx, lifetimeKey, []byte("1"), raftstore.OnLease(1)))
			test.write()
			if got := nameLifetime(orPanic(s.Get(ctx, lifetimeKey))); got != test.want {
				t.Errorf("write %d leaves %s, want %s", i, got, test.want)
			}
		}
	})
}

func orPanic[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}
