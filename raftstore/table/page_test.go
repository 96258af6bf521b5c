package table

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"maps"
	"math"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/raftstore"
)

func keysOfPage[T any](rows []Row[T]) (keys []string) {
	for _, row := range rows {
		keys = append(keys, row.Key)
	}
	return keys
}

// checkPages reads all pages as a program would, and compares each with its part of want.
func checkPages[T any](t *testing.T, want []string, limit int, page func(after string) []Row[T]) {
	t.Helper()
	for after := ""; ; {
		got := keysOfPage(page(after))
		if next := want[:min(limit, len(want))]; !slices.Equal(got, next) {
			t.Fatalf("%d rows after %.20q: %.20q, want %.20q", limit, after, got, next)
		}
		if len(got) < limit {
			return
		}
		after, want = got[limit-1], want[limit:]
	}
}

func TestPagesOfATableAndItsCacheAgree(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store, ctx := oneNode(t)
		rows := New[int](store, "/t/")
		longest := strings.Repeat("k", 4096-len("/t/"))
		want := []string{"a", "a\x00", "a/b", "c", longest, "\xff\xff"}
		for _, key := range want {
			must[raftstore.Revision](t)(rows.Put(ctx, key, 1))
		}
		for _, key := range []string{"/t", "/t0", "/u/a"} {
			must[raftstore.Revision](t)(store.Put(ctx, key, []byte("1")))
		}
		for i := range 9 {
			must[raftstore.Revision](t)(store.Put(ctx, fmt.Sprint("/t/b", i), []byte("undecodable")))
		}

		cache := must[*Cache[int]](t)(OpenCache(ctx, rows))
		defer cache.Close()
		ofTable := func(after string, limit int) []Row[int] {
			return must[[]Row[int]](t)(Page(ctx, rows, after, limit))
		}

		ofCache := func(after string, limit int) []Row[int] { return PageCache(cache, after, limit) }

		for _, page := range []func(string, int) []Row[int]{ofTable, ofCache} {
			for _, limit := range []int{1, 2, 3, 6, 7, math.MaxInt} {
				checkPages(t, want, limit, func(after string) []Row[int] { return page(after, limit) })
			}
			for _, limit := range []int{0, -1} {
				if got := keysOfPage(page("absent", limit)); !slices.Equal(got, want[3:]) {
					t.Errorf("limit %d after a missing key: %.20q", limit, got)
				}
			}
		}
		if got, cached := ofTable("", 0), PageCache(cache, "", 0); !slices.Equal(got, cached) {
			t.Error("the rows of the table differ from those of the cache")
		}

		deleted := must[raftstore.Revision](t)(rows.Delete(ctx, "c"))
		past := must[[]Row[int]](t)(Page(ctx, rows, "a/b", 1, raftstore.AtRevision(deleted-1)))
		if got := keysOfPage(past); !slices.Equal(got, []string{"c"}) {
			t.Errorf("before the deletion: %.20q", got)
		}

		_, err := Page(ctx, New[int](store, "no slash"), "", 1)
		if _, ok := errors.AsType[*clusterparts.FieldError](err); !ok {
			t.Errorf("an invalid table: %v", err)
		}
	})
}

// rangeRecorder notes what a table asks of its store.
type rangeRecorder struct {
	Store
	ranges []raftstore.Range
}

func (s *rangeRecorder) Range(
	ctx context.Context, r raftstore.Range, opts ...raftstore.ReadOption,
) iter.Seq2[raftstore.KV, error] {
	s.ranges = append(s.ranges, r)
	return s.Store.Range(ctx, r, opts...)
}

func TestPageAsksTheStoreOnlyForItsRows(t *testing.T) {
	store := &rangeRecorder{Store: newFake()}
	must[[]Row[int]](t)(Page(t.Context(), NewOn[int](store, "/t/"), "k", 10))
	if want := []raftstore.Range{{From: "/t/k\x00", To: "/t0", Limit: 10}}; !slices.Equal(store.ranges, want) {
		t.Errorf("the store was asked for %+v", store.ranges)
	}
}

// The cache grows to many chunks and shrinks again, while rows move between the values of an index.
func TestCachePagesAgainstModel(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, random := t.Context(), rand.New(rand.NewPCG(1, 2))
		pods := NewOn(newFake(), "/pods/", byTag)
		cache := must[*Cache[pod]](t)(OpenCache(ctx, pods))
		defer cache.Close()

		tags := []string{"x", "y", "z"}
		model := map[string]pod{}
		for round, putShare := range []float64{1, 0.5, 0.1, 0, 0.9} {
			for range 12 * maxChunk {
				key := fmt.Sprint(random.IntN(6 * maxChunk))
				if random.Float64() >= putShare {
					delete(model, key)
					must[raftstore.Revision](t)(pods.Delete(ctx, key))
					continue
				}
				model[key] = pod{Image: fmt.Sprint(round), Tags: []string{tags[random.IntN(3)], tags[random.IntN(3)]}}
				must[raftstore.Revision](t)(pods.Put(ctx, key, model[key]))
			}
			synctest.Wait()

			keys := slices.Sorted(maps.Keys(model))
			for _, limit := range []int{1, 7, maxChunk + 1} {
				checkPages(t, keys, limit, func(after string) []Row[pod] { return PageCache(cache, after, limit) })
				for _, tag := range append(tags, "none") {
					lacksTag := func(key string) bool { return !slices.Contains(model[key].Tags, tag) }
					tagged := slices.DeleteFunc(slices.Clone(keys), lacksTag)
					checkPages(t, tagged, limit, func(after string) []Row[pod] {
						return PageBy(cache, "tag", tag, after, limit)
					})
				}
			}

			for _, row := range slices.Concat(PageCache(cache, "", 0), PageBy(cache, "tag", "x", "", 0)) {
				if row.Value.Image != model[row.Key].Image {
					t.Fatalf("round %d: row %s is out of date", round, row.Key)
				}
			}
		}

		if got := PageBy(cache, "unknown", "x", "", 1); got != nil {
			t.Errorf("an unknown index has %v", got)
		}
	})
}

func TestSortedEntriesMergeSparseChunks(t *testing.T) {
	var sorted sortedEntries
	entries := make([]entry, 100*maxChunk)
	for i := range entries {
		entries[i].Key = fmt.Sprintf("%06d", i)
		sorted.add(&entries[i])
	}
	if len(sorted.chunks) != 100 {
		t.Errorf("entries that came in order take %d chunks", len(sorted.chunks))
	}

	for i := range entries {
		if i%maxChunk != 0 {
			sorted.remove(&entries[i])
		}
	}
	if left := len(sorted.copyFrom("", 0)); left != 100 || len(sorted.chunks) != 1 {
		t.Errorf("%d entries are left in %d chunks", left, len(sorted.chunks))
	}
}
