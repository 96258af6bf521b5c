package raftstore_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/client"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
	"github.com/clusterparts/clusterparts/raftstore/table"
)

// newWordIndex finds the keys below "i/" by the words of their values.
func newWordIndex() *raftstore.Index {
	words := func(_ string, value []byte) []string { return strings.Fields(string(value)) }
	return &raftstore.Index{Prefix: "i/", Terms: words}
}

// withEachIndexHost runs a test through a node, and through a client of that node.
func withEachIndexHost(t *testing.T, test func(*testing.T, context.Context, table.Store, *raftstore.Store)) {
	t.Run("node", func(t *testing.T) {
		inVirtualTime(t, func(t *testing.T, ctx context.Context) {
			node := raftstoretest.New(t, 1).Leader()
			test(t, ctx, node, node)
		})
	})

	t.Run("client", func(t *testing.T) {
		inVirtualTime(t, func(t *testing.T, ctx context.Context) {
			c := raftstoretest.New(t, 1)
			remote, err := client.Open(client.Config{Servers: []string{c.Addr("n0")}, Network: c.Network("app")})
			mustSucceed(t, err)
			defer remote.Close()
			test(t, ctx, remote, c.Leader())
		})
	})
}

func lookUpKeys(tx *raftstore.Tx, index *raftstore.Index, term string) (keys []string) {
	for kv := range tx.Lookup(index, term) {
		keys = append(keys, kv.Key)
	}
	return keys
}

func TestLookupEqualsAScan(t *testing.T) {
	withEachIndexHost(t, func(t *testing.T, ctx context.Context, host table.Store, node *raftstore.Store) {
		index, rng := newWordIndex(), rand.New(rand.NewPCG(1, 2))
		anyKey := func() string { return fmt.Sprint([]string{"i/", "i/", "j/"}[rng.IntN(3)], rng.IntN(8)) }
		anyValue := func() []byte { return fmt.Append(nil, rng.IntN(3), rng.IntN(3)) }

		disturb := func() {
			switch rng.IntN(8) {
			case 0:
				mustSucceed(t, onlyError(node.Delete(ctx, anyKey())))
			case 1:
				mustSucceed(t, onlyError(node.Put(ctx, anyKey(), anyValue(), raftstore.TTL(time.Second))))
				time.Sleep(400 * time.Millisecond)
			case 2:
				mustPut(t, ctx, node, "other", "")
				mustPut(t, ctx, node, "other", "")
				mustSucceed(t, node.Compact(ctx, node.Revision()))
			default:
				mustSucceed(t, onlyError(node.Put(ctx, anyKey(), anyValue())))
			}
		}

		// An attempt whose reads have failed may see anything, so only the last one counts.
		var compare func(mayNest bool)
		compare = func(mayNest bool) {
			var got, want []string
			_, err := host.Update(ctx, func(tx *raftstore.Tx) error {
				tx.Revision()
				if mayNest { // a later transaction takes the index beyond this one
					mayNest = false
					disturb()
					disturb()
					compare(false)
				}
				if rng.IntN(2) == 0 {
					tx.Put(anyKey(), anyValue())
					tx.Delete(anyKey())
				}

				term := fmt.Sprint(rng.IntN(3))
				got, want = lookUpKeys(tx, index, term), nil
				for kv := range tx.Range(raftstore.Range{Prefix: "i/"}) {
					if strings.Contains(string(kv.Value), term) {
						want = append(want, kv.Key)
					}
				}
				return nil
			})

			mustSucceed(t, err)
			if !slices.Equal(got, want) {
				t.Fatalf("the lookup has found %v, and the scan %v", got, want)
			}
		}

		for range 400 {
			disturb()
			compare(rng.IntN(2) == 0)
		}
	})
}

func TestLookupConflictsOnlyWithItsRange(t *testing.T) {
	for _, row := range []struct {
		name, written            string
		isCompacted, isOvertaken bool
		wantRuns                 int
	}{
		{name: "a new key", written: "i/new", wantRuns: 2},
		{name: "a new key, compacted", written: "i/new", isCompacted: true, wantRuns: 2},
		{name: "a deletion, compacted", isCompacted: true, wantRuns: 2},
		{name: "a deletion that the index has, compacted", isCompacted: true, isOvertaken: true, wantRuns: 2},
		{name: "another range", written: "j/new", wantRuns: 1},
		{name: "another range, compacted", written: "j/new", isCompacted: true, wantRuns: 1},
		{name: "another range that the index has", written: "j/new", isOvertaken: true, wantRuns: 1},
	} {
		t.Run(row.name, func(t *testing.T) {
			withEachIndexHost(t, func(t *testing.T, ctx context.Context, host table.Store, node *raftstore.Store) {
				index := newWordIndex()
				lookUp := func(tx *raftstore.Tx) error {
					lookUpKeys(tx, index, "a")
					return nil
				}
				write := func() {
					if row.written == "" {
						mustSucceed(t, onlyError(node.Delete(ctx, "i/old")))
					} else {
						mustPut(t, ctx, node, row.written, "a")
					}
				}

				mustPut(t, ctx, node, "i/old", "a")
				mustSucceed(t, onlyError(host.Update(ctx, lookUp)))

				runs := 0
				_, err := host.Update(ctx, func(tx *raftstore.Tx) error {
					runs++
					tx.Put("result", nil)
					tx.Revision()
					if runs > 1 {
						return nil
					}

					if row.isOvertaken {
						write()
						mustSucceed(t, onlyError(host.Update(ctx, lookUp)))
					}
					lookUpKeys(tx, index, "a")
					if !row.isOvertaken {
						write()
					}

					if row.isCompacted {
						mustPut(t, ctx, node, "other", "")
						return node.Compact(ctx, node.Revision())
					}
					return nil
				})

				mustSucceed(t, err)
				if runs != row.wantRuns {
					t.Errorf("the function has run %d times, want %d", runs, row.wantRuns)
				}
			})
		})
	}
}

func TestLookupReadsOnlyTheChangesAndDoesNotWait(t *testing.T) {
	withEachIndexHost(t, func(t *testing.T, ctx context.Context, host table.Store, node *raftstore.Store) {
		index, changes := newWordIndex(), 0
		index.OnChange = func(raftstore.Change) { changes++ }

		const keys = 50
		for i := range keys {
			mustPut(t, ctx, node, fmt.Sprint("i/", i), "a")
			mustPut(t, ctx, node, "other", "")

			_, err := host.Update(ctx, func(tx *raftstore.Tx) error {
				tx.Revision()
				began := time.Now()
				lookUpKeys(tx, index, "b")
				if waited := time.Since(began); waited > 20*time.Millisecond {
					t.Errorf("a lookup has waited for %v", waited)
				}
				return nil
			})
			mustSucceed(t, err)
		}

		if changes != keys {
			t.Errorf("the index has taken in %d changes, want %d", changes, keys)
		}
	})
}

// A cluster that is restored with its revisions issues them again, for other writes.
func TestIndexStartsOverWithAnotherStore(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, ctx context.Context) {
		index := newWordIndex()
		for _, key := range []string{"i/first", "i/second"} {
			node := raftstoretest.New(t, 1).Leader()
			mustPut(t, ctx, node, key, "a")

			_, err := node.Update(ctx, func(tx *raftstore.Tx) error {
				if got := lookUpKeys(tx, index, "a"); !slices.Equal(got, []string{key}) {
					t.Errorf("the lookup has found %v, want %s", got, key)
				}
				return nil
			})
			mustSucceed(t, err)
		}
	})
}

func TestFailedLookupFailsTheUpdate(t *testing.T) {
	withEachIndexHost(t, func(t *testing.T, ctx context.Context, host table.Store, _ *raftstore.Store) {
		for _, index := range []*raftstore.Index{nil, {Prefix: "i/"}} {
			_, err := host.Update(ctx, func(tx *raftstore.Tx) error {
				lookUpKeys(tx, index, "a")
				return nil
			})
			if !errors.As(err, new(*clusterparts.FieldError)) {
				t.Errorf("with an invalid index: %v", err)
			}
		}

		ending, cancel := context.WithCancel(ctx)
		defer cancel()
		_, err := host.Update(ending, func(tx *raftstore.Tx) error {
			cancel()
			lookUpKeys(tx, newWordIndex(), "a")
			return nil
		})
		wantError(t, "Update", err, context.Canceled)
	})
}
