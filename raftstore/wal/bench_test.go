package wal_test

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/clusterparts/clusterparts/raftstore/wal"
)

// BenchmarkAppend measures a durable append of 1, 64 and 512 records of 256 bytes on the real disk.
func BenchmarkAppend(b *testing.B) {
	for _, n := range []int{1, 64, 512} {
		b.Run(fmt.Sprint(n), func(b *testing.B) {
			l := open(b, wal.Config{Dir: b.TempDir()})
			defer closeLog(b, l)

			recs := make([]wal.Record, n)
			data := make([]byte, 256)
			next := uint64(1)
			var took []time.Duration
			b.SetBytes(int64(n * len(data)))

			for b.Loop() {
				for i := range recs {
					recs[i] = wal.Record{Index: next, Term: 1, Data: data}
					next++
				}

				began := time.Now()
				if err := l.Append(recs); err != nil {
					b.Fatal(err)
				}

				took = append(took, time.Since(began))
				if next%100_000 < uint64(n) {
					if err := l.TruncateFront(next - 10_000); err != nil {
						b.Fatal(err)
					}
				}
			}

			slices.Sort(took)
			b.ReportMetric(float64(took[len(took)/2].Nanoseconds())/1e3, "p50-µs")
			b.ReportMetric(float64(took[len(took)*99/100].Nanoseconds())/1e3, "p99-µs")
		})
	}
}

// BenchmarkGet reads one record of 256 bytes, from memory and from a file.
func BenchmarkGet(b *testing.B) {
	for name, cache := range map[string]int64{"memory": 0, "file": -1} {
		b.Run(name, func(b *testing.B) {
			l := open(b, wal.Config{Dir: b.TempDir(), CacheBytes: cache})
			defer closeLog(b, l)

			recs := make([]wal.Record, 1000)
			for i := range recs {
				recs[i] = wal.Record{Index: uint64(i + 1), Data: make([]byte, 256)}
			}

			if err := l.Append(recs); err != nil {
				b.Fatal(err)
			}

			i := uint64(0)
			for b.Loop() {
				i++
				if _, err := l.Get(1 + i%1000); err != nil {
					b.Fatal(err)
				}
			}
		})
	}
}
