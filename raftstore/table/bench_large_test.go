package table_test

import (
	"context"
	"fmt"
	"iter"
	"math/rand/v2"
	"runtime"
	"testing"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/table"
)

type placedRow struct{ Node, Owner string }

// churningStore makes up its rows. After the snapshot, it makes the changes that it is sent, to random rows.
type churningStore struct {
	table.Store
	rows    int
	changes chan churn
}

// churn moves count rows to other nodes. With recreate, it deletes each of them first.
type churn struct {
	count    int
	recreate bool
}

func placedKey(i int) string { return fmt.Sprintf("default/web-%08d", i) }

func (s churningStore) Watch(
	ctx context.Context, _ raftstore.Range, _ ...raftstore.WatchOption,
) iter.Seq2[clusterparts.Event[raftstore.KV], error] {
	type event = clusterparts.Event[raftstore.KV]
	return func(yield func(event, error) bool) {
		rev := raftstore.Revision(1)
		put := func(i int) bool {
			value := fmt.Appendf(nil, `{"Node":"n%d","Owner":"o%d"}`, rand.N(s.rows/100), i%10)
			kv := raftstore.KV{Key: "/rows/" + placedKey(i), Value: value, Mod: rev}
			return yield(event{Op: clusterparts.Put, Key: kv.Key, Value: kv, Revision: rev}, nil)
		}

		for i := range s.rows {
			if !put(i) {
				return
			}
		}

		for ok := yield(event{Op: clusterparts.Synced, Revision: rev}, nil); ok; {
			select {
			case c := <-s.changes:
				for ; ok && c.count > 0; c.count-- {
					rev++
					i := rand.N(s.rows)
					if c.recreate {
						ok = yield(event{Op: clusterparts.Delete, Key: "/rows/" + placedKey(i), Revision: rev}, nil)
					}
					ok = ok && put(i) && yield(event{Op: clusterparts.Progress, Revision: rev}, nil)
				}
			case <-ctx.Done():
				return
			}
		}
	}
}

func liveHeap() float64 {
	var stats runtime.MemStats
	runtime.GC()
	runtime.ReadMemStats(&stats)
	return float64(stats.HeapAlloc)
}

// BenchmarkLargeCache has keys of 20 bytes and values of about 40. A node has 100 rows, and an owner a tenth of all.
func BenchmarkLargeCache(b *testing.B) {
	indexes := []table.Index[placedRow]{
		{Name: "node", Keys: func(r placedRow) []string { return []string{r.Node} }},
		{Name: "owner", Keys: func(r placedRow) []string { return []string{r.Owner} }},
	}

	for _, size := range []struct{ rows, indexes int }{{300_000, 0}, {300_000, 2}, {1_000_000, 2}} {
		b.Run(fmt.Sprintf("rows=%d/indexes=%d", size.rows, size.indexes), func(b *testing.B) {
			store := churningStore{rows: size.rows, changes: make(chan churn)}
			benchmarkCacheOf(b, store, table.NewOn(store, "/rows/", indexes[:size.indexes]...))
		})
	}
}

func benchmarkCacheOf(b *testing.B, store churningStore, rows *table.Table[placedRow]) {
	open := func(b *testing.B) *table.Cache[placedRow] {
		cache, err := table.OpenCache(b.Context(), rows)
		if err != nil {
			b.Fatal(err)
		}
		return cache
	}

	b.Run("Open", func(b *testing.B) {
		for b.Loop() {
			open(b).Close()
		}
	})

	empty := liveHeap()
	cache := open(b)
	defer cache.Close()

	change := func(b *testing.B, recreate bool) {
		last := cache.Revision() + raftstore.Revision(b.N)
		store.changes <- churn{b.N, recreate}
		if err := cache.WaitRevision(b.Context(), last); err != nil {
			b.Fatal(err)
		}

		b.StopTimer()
		b.ReportMetric((liveHeap()-empty)/float64(store.rows), "heap-B/row")
	}

	b.Run("Move", func(b *testing.B) { change(b, false) })
	b.Run("Recreate", func(b *testing.B) { change(b, true) })
	b.Run("By", func(b *testing.B) {
		for b.Loop() {
			cache.By("owner", "o7")
		}
	})
	b.Run("Page", func(b *testing.B) {
		for b.Loop() {
			table.PageCache(cache, placedKey(rand.N(store.rows)), 100)
		}
	})
	b.Run("PageBy", func(b *testing.B) {
		for b.Loop() {
			table.PageBy(cache, "owner", "o7", placedKey(rand.N(store.rows)), 100)
		}
	})
}
