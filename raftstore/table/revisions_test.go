package table

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
)

// Each revision becomes visible atomically. A marker that moves between rows is always in one of them, and in the
// index, even on a node that is partitioned, receives snapshots and restarts.
func TestCacheShowsRevisions(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx := t.Context()
		c := raftstoretest.New(t, 3)
		const rows = 5
		s := c.Leader()
		name := c.Follower().Stats().Name

		place := func(tx *raftstore.Tx, tab *Table[pod], marked int) error {
			for i := range rows {
				p := pod{Node: "plain"}
				if i == marked {
					p.Node = "marked"
				}
				if err := tab.PutTx(tx, fmt.Sprint(i), p); err != nil {
					return err
				}
			}

			return nil
		}

		tab := New(s, "/pods/", byNode)
		move := func(to int) {
			t.Helper()
			if _, err := s.Update(ctx, func(tx *raftstore.Tx) error { return place(tx, tab, to) }); err != nil {
				t.Error(err)
			}
		}

		move(0)
		// The index function runs in the middle of each revision, and inspects the cache from there.
		var looked atomic.Int32
		var shared atomic.Pointer[Cache[pod]]
		looking := Index[pod]{Name: "looking", Keys: func(pod) []string {
			if cache := shared.Load(); cache != nil {
				looked.Add(1)
				marked := 0
				for _, row := range cache.All() {
					if row.Value.Node == "marked" {
						marked++
					}
				}

				if by := cache.By("node", "marked"); marked != 1 || len(by) != 1 {
					t.Errorf("%d rows are marked, %d in the index", marked, len(by))
				}
			}

			return nil
		}}

		cache := must[*Cache[pod]](t)(OpenCache(ctx, New(c.Node(name), "/pods/", byNode, looking)))
		defer cache.Close()

		shared.Store(cache)
		for i := range 40 {
			move(i % rows)
			if i%10 == 5 { // it falls behind, and catches up at once
				c.Partition([]string{name})
				for j := range 10 {
					move(j % rows)
				}
				c.Heal()
				if err := cache.WaitRevision(ctx, s.Revision()); err != nil {
					t.Error(err)
				}
			}
		}

		if looked.Load() < 100 {
			t.Errorf("looked %d times", looked.Load())
		}
	})
}

// A transaction over two tables, with conflicts.
func TestTx(t *testing.T) {
	s, ctx := oneNode(t)
	from, to := New[counter](s, "/from/"), New[counter](s, "/to/")
	rev := must[raftstore.Revision](t)
	rev(from.Put(ctx, "a", counter{100}))
	rev(to.Put(ctx, "a", counter{0}))

	var wg sync.WaitGroup
	for range 4 {
		wg.Go(func() {
			for range 20 {
				_, err := s.Update(ctx, func(tx *raftstore.Tx) error {
					x, err1 := from.GetTx(tx, "a")
					y, err2 := to.GetTx(tx, "a")
					x.Value.N--
					y.Value.N++
					return errors.Join(err1, err2, from.PutTx(tx, "a", x.Value), to.PutTx(tx, "a", y.Value))
				})

				if err != nil {
					t.Error(err)
				}
			}
		})
	}

	wg.Wait()
	x, y := must[Row[counter]](t)(from.Get(ctx, "a")), must[Row[counter]](t)(to.Get(ctx, "a"))
	if x.Value.N != 20 || y.Value.N != 80 || x.Revision != y.Revision {
		t.Error(x, y)
	}

	_, err := s.Update(ctx, func(tx *raftstore.Tx) error {
		if err := from.DeleteTx(tx, "a"); err != nil {
			return err
		}
		if _, err := from.GetTx(tx, "a"); !errors.Is(err, raftstore.ErrNotFound) {
			t.Errorf("what the transaction has deleted: %v", err)
		}
		return errors.Join(from.DeleteTx(tx, ""), from.PutTx(tx, "", counter{}))
	})

	if !errors.As(err, new(*clusterparts.FieldError)) {
		t.Error(err)
	}

	if _, err := from.Get(ctx, "a"); err != nil {
		t.Errorf("a transaction with an error has written: %v", err)
	}
}

// A panic in a codec is treated as a decoding error.
func TestCodecPanics(t *testing.T) {
	f := newFake()
	tab := NewOn[pod](f, "/pods/")
	tab.Codec.Decode = func(b []byte, p *pod) error { p.Image = string(b[2]); return nil }
	tab.Codec.Encode = func(p pod) ([]byte, error) { return []byte(p.Image), nil }
	f.Put(t.Context(), "/pods/a", []byte("ab"))
	tab.Put(t.Context(), "b", pod{Image: "abc"})
	if _, err := tab.Get(t.Context(), "a"); !errors.As(err, new(*DecodeError)) {
		t.Error(err)
	}

	n := 0
	for row, err := range tab.All(t.Context()) {
		n++
		if err != nil || row.Key != "b" {
			t.Error(row, err)
		}
	}

	if n != 1 || tab.Stats().Undecodable != 1 {
		t.Error(n, tab.Stats())
	}
}

// TestIndexPanics checks that a panicking index function only leaves the row out of that index.
func TestIndexPanics(t *testing.T) {
	type room struct{ Owner *string }
	f, ann := newFake(), "ann"
	tab := NewOn(f, "/rooms/",
		Index[room]{"owner", func(r room) []string { return []string{*r.Owner} }}, Index[room]{
			"all",
			func(room) []string { return []string{""} },
		})

	var log bytes.Buffer
	tab.Logger = slog.New(slog.NewTextHandler(&log, nil))
	tab.Put(t.Context(), "a", room{})
	tab.Put(t.Context(), "b", room{Owner: &ann})
	c := must[*Cache[room]](t)(OpenCache(t.Context(), tab))
	defer c.Close()

	if all, anns := c.By("all", ""), c.By("owner", "ann"); len(all) != 2 || len(anns) != 1 || anns[0].Key != "b" {
		t.Error(all, anns)
	}

	if !strings.Contains(log.String(), "/rooms/a") {
		t.Errorf("log: %s", &log)
	}
}

// TestAlsoPanics checks that a panic in Also stops Reconcile and not the process.
func TestAlsoPanics(t *testing.T) {
	tab := NewOn[string](newFake(), "/x/")
	tab.Put(t.Context(), "a", "")
	c := must[*Cache[string]](t)(OpenCache(t.Context(), tab))
	defer c.Close()

	err := Reconcile(t.Context(), c, func(context.Context, string) (time.Duration, error) {
		return 0, nil
	}, ReconcileConfig{
		Also: []func(context.Context, func(string)) error{Mapped(tab.Watch, func(_, v string) []string {
			return []string{v[1:2]}
		})},
	})

	if err == nil || !strings.Contains(err.Error(), "panic") {
		t.Error(err)
	}
}

// A reader can see the rows of a large revision while the cache still publishes its events.
func TestCacheRevisionIsNotBehindItsRows(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx := t.Context()
		s := raftstoretest.New(t, 1).Leader()
		tab := New[pod](s, "/pods/")
		cache, err := OpenCache(ctx, tab)
		if err != nil {
			t.Fatal(err)
		}
		defer cache.Close()

		putRows := func(tx *raftstore.Tx) (err error) {
			for i := range 1000 {
				err = errors.Join(err, tab.PutTx(tx, fmt.Sprint(i), pod{}))
			}
			return err
		}

		for range 20 {
			before := cache.Revision()
			if _, err := s.Update(ctx, putRows); err != nil {
				t.Fatal(err)
			}

			row, _ := cache.Get("0")
			for ; row.Revision <= before; row, _ = cache.Get("0") {
				runtime.Gosched()
			}
			if rev := cache.Revision(); rev < row.Revision {
				t.Fatalf("the cache is at %d, and has a row of %d", rev, row.Revision)
			}
		}
	})
}
