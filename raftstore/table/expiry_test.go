package table

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"
	"time"
	"unsafe"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
)

func withCounters(t *testing.T, test func(*testing.T, context.Context, *raftstore.Store, *Table[counter])) {
	synctest.Test(t, func(t *testing.T) {
		s := raftstoretest.New(t, 1).Any()
		test(t, t.Context(), s, New[counter](s, "/counters/"))
	})
}

func orPanic[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func TestWhichWritesKeepAnExpiry(t *testing.T) {
	withCounters(t, func(t *testing.T, ctx context.Context, s *raftstore.Store, plain *Table[counter]) {
		admitting := New[counter](s, plain.Prefix())
		admitting.Admit = func(*raftstore.Tx, string, *counter, *counter) error { return nil }

		const kept, cleared = time.Hour, time.Duration(0)
		type options = []raftstore.WriteOption
		anyRow := raftstore.Cond{Range: &raftstore.Range{Prefix: "/counters/"}, Is: raftstore.Greater}
		for name, c := range map[string]struct {
			opts        options
			put, update time.Duration
		}{
			"no option":   {nil, cleared, kept},
			"TTL":         {options{raftstore.TTL(time.Minute)}, time.Minute, time.Minute},
			"KeepTTL":     {options{raftstore.KeepTTL()}, kept, kept},
			"NoTTL":       {options{raftstore.NoTTL()}, cleared, cleared},
			"OnLease":     {options{raftstore.OnLease(orPanic(s.Grant(ctx, time.Hour)).ID())}, cleared, cleared},
			"a fence":     {options{raftstore.If(raftstore.Absent("other"))}, cleared, kept},
			"a condition": {options{raftstore.If(raftstore.Exists("/counters/k"))}, kept, kept},
			"a range":     {options{raftstore.If(anyRow)}, kept, kept},
		} {
			for _, rows := range []*Table[counter]{plain, admitting} {
				expect := func(call string, want time.Duration) {
					left := max(time.Until(orPanic(rows.Get(ctx, "k")).Expires), 0).Round(time.Minute)
					if left != want {
						t.Errorf("%s with %s, Admit %t: %v left, want %v", call, name, rows == admitting, left, want)
					}
				}

				rev := orPanic(rows.Put(ctx, "k", counter{}, raftstore.TTL(kept)))
				orPanic(rows.Put(ctx, "k", counter{}, raftstore.IfRevision(rev)))
				expect("IfRevision before a write", kept)
				orPanic(rows.Put(ctx, "k", counter{}, c.opts...))
				expect("Put", c.put)

				orPanic(rows.Put(ctx, "k", counter{}, raftstore.TTL(kept)))
				orPanic(rows.Update(ctx, "k", func(c *counter) error { c.N++; return nil }, c.opts...))
				expect("Update", c.update)
			}
		}
	})
}

func TestUpdateThatChangesNoValueReplacesALeaseByATTL(t *testing.T) {
	withCounters(t, func(t *testing.T, ctx context.Context, s *raftstore.Store, rows *Table[counter]) {
		orPanic(rows.Put(ctx, "k", counter{}, raftstore.OnLease(orPanic(s.Grant(ctx, time.Hour)).ID())))
		same, ttl := func(*counter) error { return nil }, raftstore.TTL(time.Hour)
		orPanic(rows.Update(ctx, "k", same, ttl))
		if orPanic(rows.Get(ctx, "k")).Expires.IsZero() {
			t.Error("the row has no expiry")
		}
	})
}

func TestCacheAndReconcileFollowAnExpiry(t *testing.T) {
	withCounters(t, func(t *testing.T, ctx context.Context, _ *raftstore.Store, rows *Table[counter]) {
		orPanic(rows.Put(ctx, "k", counter{7}, raftstore.TTL(time.Second)))
		want := orPanic(rows.Get(ctx, "k"))
		cache := orPanic(OpenCache(ctx, rows))
		defer cache.Close()

		got, _ := cache.Get("k")
		packed, _ := GetPacked(cache, "k")
		if got != want || cache.All()[0] != want || packed.Value().N != 7 || !packed.Expires.Equal(want.Expires) {
			t.Errorf("the cache has %v, %v and %v; want %v", got, cache.All(), packed.Expires, want)
		}
		for event := range cache.Watch(ctx) {
			if event.Op != clusterparts.Put {
				break
			}
			if event.Value != want.Value {
				t.Errorf("the watch has %v", event)
			}
		}

		briefly, cancel := context.WithTimeout(ctx, 1100*time.Millisecond)
		defer cancel()

		var sizes []int
		_ = Reconcile(briefly, cache, func(context.Context, string) (time.Duration, error) {
			sizes = append(sizes, cache.Len())
			return 0, nil
		}, ReconcileConfig{})
		if !slices.Equal(sizes, []int{1, 0}) {
			t.Errorf("the calls found %v rows", sizes)
		}
	})
}

func TestCacheEntryHasNoRoomForAnExpiry(t *testing.T) {
	if size := unsafe.Sizeof(entry{}); size > 80 {
		t.Errorf("each row takes %d bytes", size)
	}
}
