package raftstore_test

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/raftstore"
)

// startThreeNodes runs three nodes of one process over loopback TCP on real disks.
func startThreeNodes(b *testing.B, historyBytes int64) (lead, follower *raftstore.Store) {
	var stores []*raftstore.Store
	var join []string
	for i := range 3 {
		cfg := raftstore.Config{Name: fmt.Sprint("n", i), BootstrapExpect: 3, Join: join, HistoryBytes: historyBytes}
		s := openStore(b, cfg)
		join = append(join, s.Addr().String())
		stores = append(stores, s)
	}

	for _, s := range stores {
		if err := s.WaitReady(b.Context()); err != nil {
			b.Fatal(err)
		}
	}

	lead, follower = stores[0], stores[1]
	for _, s := range stores {
		if s.Stats().Leading {
			lead = s
		} else {
			follower = s
		}
	}
	return lead, follower
}

// BenchmarkThreeNodes has values of 256 bytes.
func BenchmarkThreeNodes(b *testing.B) {
	ctx := context.Background()
	lead, follower := startThreeNodes(b, 0)

	value := make([]byte, 256)
	for _, where := range []struct {
		name string
		s    *raftstore.Store
	}{{"leader", lead}, {"follower", follower}} {
		for _, clients := range []int{1, 64, 512} {
			load := func(name string, f func(i int64) error) {
				b.Run(fmt.Sprintf("%s/%s/%d", name, where.name, clients), func(b *testing.B) {
					var wg sync.WaitGroup
					var n atomic.Int64
					begin := time.Now()

					for range clients {
						wg.Go(func() {
							for i := n.Add(1); i <= int64(b.N); i = n.Add(1) {
								if err := f(i); err != nil {
									b.Error(err)
									return
								}
							}
						})
					}

					wg.Wait()
					b.ReportMetric(float64(b.N)/time.Since(begin).Seconds(), "ops/s")
				})
			}

			load("put", func(i int64) error {
				_, err := where.s.Put(ctx, fmt.Sprintf("key/%08d", i%100000), value)
				return err
			})

			load("get", func(i int64) error {
				_, err := where.s.Get(ctx, "key/00000001")
				return err
			})
		}
	}
}
