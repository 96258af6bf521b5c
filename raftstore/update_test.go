package raftstore_test

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
)

func TestUpdateIsSerializable(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, ctx context.Context) {
		c := raftstoretest.New(t, 3)
		mustPut(t, ctx, c.Any(), "acct/a", "500")
		mustPut(t, ctx, c.Any(), "acct/b", "500")

		sum := func(tx *raftstore.Tx) (total int) {
			for kv := range tx.Range(raftstore.Range{Prefix: "acct/"}) {
				total += intValue(kv)
			}
			return total
		}

		var wg sync.WaitGroup
		for i, s := range append(c.Stores(), c.Stores()...) {
			wg.Go(func() {
				for n := range 30 {
					_, err := s.Update(ctx, func(tx *raftstore.Tx) error {
						if total := sum(tx); total != 1000 {
							return fmt.Errorf("a transaction sees %d", total)
						}

						kv, err := tx.Get("acct/a")
						if err != nil {
							return err
						}

						tx.Put("acct/a", fmt.Append(nil, intValue(kv)-1))
						key := fmt.Sprintf("acct/new%d.%d", i, n) // a phantom for the others' ranges
						tx.Put(key, []byte("1"))
						if again, err := tx.Get("acct/a"); err != nil || intValue(again) != intValue(kv)-1 {
							return fmt.Errorf("it does not see its own write: %w", err)
						}

						return nil
					})

					if err != nil {
						t.Error(err)
						return
					}
				}
			})
		}

		wg.Wait()
		_, err := c.Any().Update(ctx, func(tx *raftstore.Tx) error {
			if total := sum(tx); total != 1000 {
				t.Errorf("the end sees %d", total)
			}
			tx.Delete("acct/b")
			if _, err := tx.Get("acct/b"); !errors.Is(err, raftstore.ErrNotFound) {
				t.Error(err)
			}
			return nil
		})

		if err != nil {
			t.Fatal(err)
		}

		mine := errors.New("mine")
		before := c.Leader().Revision()
		if _, err := c.Leader().Update(ctx, func(tx *raftstore.Tx) error {
			tx.Put("x", nil)
			return mine
		}); !errors.Is(err, mine) {
			t.Error(err)
		}

		if rev, err := c.Leader().Update(ctx, func(tx *raftstore.Tx) error {
			return nil
		}); err != nil || rev != before {
			t.Error(rev, err)
		}
		if _, err := c.Leader().Update(ctx, func(tx *raftstore.Tx) error { tx.Put("x", nil); return nil },
			raftstore.If(raftstore.Exists("none"))); !errors.Is(err, raftstore.ErrConflict) {
			t.Error(err)
		}
	})
}

// Under heavy contention on one key, every Update succeeds.
func TestUpdateOfOneKey(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, ctx context.Context) {
		callers, each := fullOrQuick(256, 100), fullOrQuick(3, 2)
		c := raftstoretest.New(t, 3)

		var wg sync.WaitGroup
		var conflicts atomic.Int32
		for i := range callers {
			s := c.Stores()[i%3]
			wg.Go(func() {
				for range each {
					_, err := s.Update(ctx, func(tx *raftstore.Tx) error {
						kv, err := tx.Get("n")
						tx.Put("n", append(kv.Value, 1))
						if errors.Is(err, raftstore.ErrNotFound) {
							err = nil
						}
						return err
					})

					if errors.Is(err, raftstore.ErrConflict) {
						conflicts.Add(1)
					} else if err != nil {
						t.Error(err)
					}
				}
			})
		}

		wg.Wait()
		n := int(conflicts.Load())
		if kv, err := c.Any().Get(ctx, "n"); err != nil || len(kv.Value) != callers*each || n > 0 {
			t.Errorf("%d, and %d conflicts: %v", len(kv.Value), n, err)
		}
	})
}

// Tx.Range merges the transaction's own writes in key order.
func TestTxRangeSeesOwnWrites(t *testing.T) {
	s := openStore(t, raftstore.Config{Name: "a", BootstrapExpect: 1})
	ctx := timeoutContext(t, realTimeout)
	for _, k := range []string{"b", "d", "f"} {
		mustPut(t, ctx, s, k, "old")
	}

	_, err := s.Update(ctx, func(tx *raftstore.Tx) error {
		check := func(r raftstore.Range, want string) {
			t.Helper()
			got := ""
			for kv := range tx.Range(r) {
				got += kv.Key + "=" + string(kv.Value) + " "
				tx.Put("z", nil) // during the loop: not seen in it
			}

			tx.Delete("z")
			if got != want {
				t.Errorf("%+v: %q, want %q", r, got, want)
			}
		}

		check(raftstore.Range{}, "b=old d=old f=old ")
		for _, k := range []string{"g", "c", "d", "a"} {
			tx.Put(k, []byte("new"))
		}

		tx.Delete("b")
		tx.Delete("x")
		check(raftstore.Range{}, "a=new c=new d=new f=old g=new ")
		check(raftstore.Range{Reverse: true}, "g=new f=old d=new c=new a=new ")
		check(raftstore.Range{Limit: 3, KeysOnly: true}, "a= c= d= ")
		check(raftstore.Range{Limit: 2, Reverse: true}, "g=new f=old ")
		check(raftstore.Range{From: "b", To: "d"}, "c=new ")

		for kv := range tx.Range(raftstore.Range{}) {
			if kv.Key == "c" {
				break
			}
		}

		return nil
	})

	if err != nil {
		t.Fatal(err)
	}
}

// Repeated reads add only one condition.
func TestUpdateReadsAgain(t *testing.T) {
	s := openStore(t, raftstore.Config{Name: "a", BootstrapExpect: 1})
	ctx := timeoutContext(t, realTimeout)
	mustPut(t, ctx, s, "k", "v")

	_, err := s.Update(ctx, func(tx *raftstore.Tx) error {
		for range 5000 {
			_, _ = tx.Get("k")
			_, _ = tx.Get("none")
			for range tx.Range(raftstore.Range{Prefix: "k"}) {
				break
			}
		}
		tx.Put("other", nil)
		return nil
	})

	if err != nil {
		t.Error(err)
	}
}

// Each transaction counts the keys of a range and adds one with that number. No two count the same.
func TestUpdateSeesPhantoms(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, ctx context.Context) {
		c := raftstoretest.New(t, 3)
		var wg sync.WaitGroup
		for i, s := range c.Stores() {
			wg.Go(func() {
				for n := range 20 {
					_, err := s.Update(ctx, func(tx *raftstore.Tx) error {
						count := 0
						for range tx.Range(raftstore.Range{Prefix: "seq/"}) {
							count++
						}
						tx.Put(fmt.Sprintf("seq/%d.%d", i, n), fmt.Append(nil, count))
						return nil
					})

					if err != nil {
						t.Error(err)
					}
				}
			})
		}

		wg.Wait()
		seen := map[int]bool{}
		for kv, err := range c.Any().Range(ctx, raftstore.Range{Prefix: "seq/"}) {
			if err != nil {
				t.Fatal(err)
			}
			if seen[intValue(kv)] {
				t.Errorf("two counted %d", intValue(kv))
			}
			seen[intValue(kv)] = true
		}

		if len(seen) != 60 {
			t.Errorf("%d numbers", len(seen))
		}
	})
}

// A put in a transaction has its own condition.
func TestTxPutIf(t *testing.T) {
	withSingleNode(t, func(t *testing.T, ctx context.Context, s *raftstore.Store) {
		mustPut(t, ctx, s, "k", "v")
		_, err := s.Update(ctx, func(tx *raftstore.Tx) error { tx.Put("k", nil, raftstore.IfAbsent()); return nil })
		if !errors.Is(err, raftstore.ErrConflict) {
			t.Error(err)
		}
		wantValue(t, ctx, s, "k", "v")
	})
}
