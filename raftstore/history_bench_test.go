package raftstore_test

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/client"
	"github.com/clusterparts/clusterparts/raftstore/table"
)

// BenchmarkWatcherLag reports how many changes each kind of watcher falls behind at most, which is the history that it
// needs. The watchers read all that the callers put. Run it with -benchtime 10s.
func BenchmarkWatcherLag(b *testing.B) {
	for _, load := range []struct{ callers, bytes int }{{64, 256}, {512, 256}, {512, 4 << 10}, {16, 64 << 10}} {
		b.Run(fmt.Sprintf("callers=%d,bytes=%d", load.callers, load.bytes), func(b *testing.B) {
			leader, follower := startThreeNodes(b, 1<<30)
			remote, err := client.Open(client.Config{Servers: []string{follower.Addr().String()}})
			if err != nil {
				b.Fatal(err)
			}
			defer remote.Close()

			ctx, stop := context.WithCancel(b.Context())
			var watchers sync.WaitGroup
			defer watchers.Wait()
			defer stop()

			for name, watch := range listWatchers(follower, remote) {
				var lag atomic.Uint64
				defer func() { b.ReportMetric(float64(lag.Load()), name) }()
				watchers.Go(func() {
					watch(ctx, func(seen raftstore.Revision) {
						lag.Store(max(lag.Load(), max(leader.Revision(), seen)-seen))
					})
				})
			}

			b.ResetTimer()
			putRows(b, leader, load.callers, load.bytes)
		})
	}
}

// listWatchers returns functions that report each change's revision.
func listWatchers(local *raftstore.Store, remote *client.Client) map[string]func(context.Context, func(uint64)) {
	rows := raftstore.Range{Prefix: "rows/"}
	return map[string]func(context.Context, func(uint64)){
		"watch-lag": func(ctx context.Context, see func(uint64)) {
			for event := range local.Watch(ctx, rows) {
				if event.Op == clusterparts.Put {
					see(event.Value.Mod)
				}
			}
		},
		"table-lag": func(ctx context.Context, see func(uint64)) {
			for event := range table.New[struct{ Text string }](local, rows.Prefix).Watch(ctx) {
				if event.Op == clusterparts.Put {
					see(event.Revision)
				}
			}
		},
		"client-lag": func(ctx context.Context, see func(uint64)) {
			for event := range remote.Watch(ctx, rows) {
				if event.Op == clusterparts.Put {
					see(event.Value.Mod)
				}
			}
		},
	}
}

func putRows(b *testing.B, s *raftstore.Store, callers, bytes int) {
	value := fmt.Appendf(nil, `{"Text":"%0*d"}`, bytes-len(`{"Text":""}`), 0)
	var puts atomic.Int64
	var running sync.WaitGroup
	for range callers {
		running.Go(func() {
			for i := puts.Add(1); i <= int64(b.N); i = puts.Add(1) {
				if _, err := s.Put(b.Context(), fmt.Sprint("rows/", i%10_000), value); err != nil {
					b.Error(err)
					return
				}
			}
		})
	}

	running.Wait()
	b.ReportMetric(float64(b.N)/b.Elapsed().Seconds(), "puts/s")
}
