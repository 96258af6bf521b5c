package table_test

import (
	"context"
	"encoding/json"
	"fmt"
	"iter"
	"testing"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/table"
)

// fixedStore has rows that never change, so that a benchmark measures the table alone.
type fixedStore struct {
	table.Store
	rows []raftstore.KV
}

func (s fixedStore) Get(context.Context, string, ...raftstore.ReadOption) (raftstore.KV, error) {
	return s.rows[0], nil
}

func (fixedStore) Put(context.Context, string, []byte, ...raftstore.WriteOption) (raftstore.Revision, error) {
	return 1, nil
}

func (s fixedStore) Watch(
	ctx context.Context, _ raftstore.Range, _ ...raftstore.WatchOption,
) iter.Seq2[clusterparts.Event[raftstore.KV], error] {
	return clusterparts.Of(func(kv raftstore.KV) string { return kv.Key }, s.rows...)(ctx)
}

type benchRow struct {
	Name, Node string
	Labels     map[string]string
	Rest       [24]string `json:"-"` // as large as a pod
}

func BenchmarkThousandRows(b *testing.B) {
	var store fixedStore
	for i := range 1000 {
		value, err := json.Marshal(benchRow{
			Name:   fmt.Sprint("web-", i),
			Node:   fmt.Sprint("n", i%50),
			Labels: map[string]string{"app": "web"},
		})
		if err != nil {
			b.Fatal(err)
		}
		store.rows = append(store.rows, raftstore.KV{Key: fmt.Sprint("/rows/", i), Value: value, Mod: 1})
	}

	ctx := b.Context()
	rows := table.NewOn(store, "/rows/", table.Index[benchRow]{
		Name: "node",
		Keys: func(r benchRow) []string { return []string{r.Node} },
	})

	cache, err := table.OpenCache(ctx, rows)
	if err != nil {
		b.Fatal(err)
	}
	defer cache.Close()

	run := func(name string, f func() bool) {
		b.Run(name, func(b *testing.B) {
			b.ReportAllocs()
			for b.Loop() {
				if !f() {
					b.Fatal("wrong result")
				}
			}
		})
	}

	run("Get", func() bool { _, err := rows.Get(ctx, "0"); return err == nil })
	run("Put", func() bool { _, err := rows.Put(ctx, "0", benchRow{Name: "web-0"}); return err == nil })
	run("OpenCache", func() bool { c, err := table.OpenCache(ctx, rows); return err == nil && c.Close() == nil })
	run("CacheGet", func() bool { row, _ := cache.Get("7"); return row.Value.Name == "web-7" })
	run("CacheAll", func() bool { return len(cache.All()) == 1000 })
	run("CacheBy", func() bool { return len(cache.By("node", "n7")) == 20 })
	run("CacheWatch", func() bool { all, _ := clusterparts.Collect(ctx, cache.Watch); return len(all) == 1000 })
}
