package feed

import (
	"fmt"
	"math/rand/v2"
	"path/filepath"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/internal/testing/scale"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
)

// stallingDecoder is the decoder of endpoint slices, in which a test can hold up an index.
type stallingDecoder struct{ resume atomic.Pointer[chan struct{}] }

func (d *stallingDecoder) decode([]byte) (any, error) {
	if resume := d.resume.Swap(nil); resume != nil {
		<-*resume
	}
	return struct{}{}, nil
}

// outrunHistory writes so many keys of the index's range that a stalled watch has to list again.
func (w *world) outrunHistory(keys int) {
	for first := 0; first < keys; first += 500 {
		must(w.store.Update(w.ctx, func(tx *raftstore.Tx) error {
			for i := range 500 {
				tx.Put(fmt.Sprintf("%s%0900d", schema.Statuses, i), make([]byte, 1000))
			}
			return nil
		}))
	}
	must(w.store.Delete(w.ctx, fmt.Sprintf("%s%0900d", schema.Statuses, 0)))
}

// The same feeds go on, so no worker needs a new connection.
func TestAnIndexThatIsSlowerThanTheHistoryGoesOn(t *testing.T) {
	var stall stallingDecoder
	usual := rowDecoders[schema.Slices]
	rowDecoders[schema.Slices] = stall.decode
	defer func() { rowDecoders[schema.Slices] = usual }()

	for seed := range scale.Seeds(t, 3) {
		dir := t.TempDir()
		synctest.Test(t, func(t *testing.T) {
			shortHistory := raftstoretest.Configure(func(c *raftstore.Config) { c.HistoryBytes = 64 << 10 })
			w := &world{T: t, Rand: rand.New(rand.NewPCG(seed, 0)), ctx: t.Context(), mode: state.Namespaces}
			w.store = raftstoretest.New(t, 1, shortHistory).Any()
			w.tables = state.NewTables(state.Config{Store: w.store, SecretKey: make([]byte, 32)})
			pods := must(w.tables.Pods.OpenCache(w.ctx))
			defer pods.Close()

			x, _ := w.startIndex("0", pods)
			w.indexes = [2]*Index{x, x}
			var workers []*testWorker
			for _, name := range nodeNames {
				workers = append(workers, &testWorker{name: name, path: filepath.Join(dir, name)})
				w.reconnect(workers[len(workers)-1])
			}

			for _, keys := range []int{500, 20_000, 500, 20_000} {
				resume := make(chan struct{})
				stall.resume.Store(&resume)
				must(w.store.Put(w.ctx, schema.Slices+"a/stall", []byte("{}")))
				synctest.Wait()

				for range 2 {
					for range 60 {
						w.changeRow()
					}
					w.outrunHistory(keys)
				}
				close(resume)

				fresh, stop := w.startIndex("new", pods)
				for _, n := range workers {
					if u, ok := w.receive(n.feed); ok {
						n.journal.Apply(u)
					}
					w.expectShare(n, fresh)
				}
				stop()
			}

			if w.store.Stats().Relists == 0 {
				t.Error("no watch has listed again")
			}
		})
	}
}

func TestAFeedOutlastsTheHistoryOfItsIndex(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		shortHistory := raftstoretest.Configure(func(c *raftstore.Config) { c.HistoryBytes = 64 << 10 })
		w := &world{T: t, ctx: t.Context(), store: raftstoretest.New(t, 1, shortHistory).Any()}
		w.tables = state.NewTables(state.Config{Store: w.store, SecretKey: make([]byte, 32)})
		pods := must(w.tables.Pods.OpenCache(w.ctx))
		defer pods.Close()

		must(w.store.Put(w.ctx, schema.Nodes+"w0", []byte(`{"name":"w0"}`)))
		x, _ := w.startIndex("0", pods)
		f := x.Subscribe("w0", Interest{}, Digest{})
		for range 10 {
			must(w.store.Put(w.ctx, "elsewhere", make([]byte, 100<<10)))
		}

		var share Share
		share.Apply(must(f.Next(w.ctx)))
		if _, err := share.Get(w.ctx, schema.Nodes+"w0"); err != nil {
			t.Errorf("the worker's own row: %v", err)
		}
	})
}
