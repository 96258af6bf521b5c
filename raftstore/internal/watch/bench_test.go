package watch

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/raftstore/internal/mvcc"
)

// BenchmarkWatchOne repeatedly writes a key with 1,000 watchers. One operation is one delivered event.
func BenchmarkWatchOne(b *testing.B) {
	b.Run("1 event a wake-up", func(b *testing.B) { benchmarkWatchOne(b, 1) })
	b.Run("20 events a wake-up", func(b *testing.B) { benchmarkWatchOne(b, 20) })
}

func benchmarkWatchOne(b *testing.B, burst int) {
	s := newStore(b)
	var view atomic.Pointer[mvcc.View]
	view.Store(s.view)
	h := New(s.view.Rev)
	ctx, stop := context.WithCancel(context.Background())
	var wg, began sync.WaitGroup
	var seen atomic.Int64

	const n = 1000
	all := make(chan struct{}, 1)
	for range n {
		began.Add(1)
		wg.Go(func() {
			f := Subscription{Hub: h, View: view.Load, Span: mvcc.KeySpan("key"), Err: func() error { return nil }}
			_ = StreamEvents(ctx, f, func() (*mvcc.View, uint64, error) { v := view.Load(); return v, v.Rev, nil },
				func(to *[]byte, _ string, v mvcc.Version) int { *to = v.Value(); return len(*to) },
				func(ev clusterparts.Event[[]byte]) bool {
					switch ev.Op {
					case clusterparts.Synced:
						began.Done()
					case clusterparts.Put:
						if seen.Add(1)%int64(n*burst) == 0 {
							all <- struct{}{}
						}
					}
					return true
				})
		})
	}

	began.Wait()
	seen.Store(0)
	b.ReportAllocs()
	b.ResetTimer()

	for i := 0; i < b.N; i += n * burst {
		for range burst {
			s.put("key")
		}
		s.writes, s.revs, s.keys = nil, nil, nil
		view.Store(s.view)
		h.Advance(s.view)
		<-all // all watchers have received it
	}

	b.StopTimer()
	stop()
	wg.Wait()
}
