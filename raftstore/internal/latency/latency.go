// Package latency counts durations in buckets.
package latency

import (
	"math/bits"
	"sync/atomic"
	"time"
)

const (
	// FirstBound is the upper bound of the first bucket. Each further one is twice the one before.
	FirstBound = 125 * time.Microsecond
	// Buckets includes the last, which has no bound.
	Buckets = 18
)

// Histogram is safe for concurrent use. Its zero value is empty.
type Histogram struct {
	counts [Buckets]atomic.Uint64
	sum    atomic.Int64
}

// Add counts a duration in the first bucket whose bound it does not exceed.
func (h *Histogram) Add(d time.Duration) {
	h.counts[min(bits.Len64(uint64(max(d-1, 0)/FirstBound)), Buckets-1)].Add(1)
	h.sum.Add(int64(d))
}

// Read returns the count of each bucket, and the sum of all durations.
func (h *Histogram) Read() (counts [Buckets]uint64, sum time.Duration) {
	for i := range counts {
		counts[i] = h.counts[i].Load()
	}
	return counts, time.Duration(h.sum.Load())
}
