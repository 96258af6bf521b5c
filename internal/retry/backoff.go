package retry

import (
	"context"
	"math/rand/v2"
	"time"
)

// Delay returns first, doubled n times, but at most limit. It does not overflow, and its cost does not grow with n.
func Delay(first, limit time.Duration, n int) time.Duration {
	n = max(n, 0)
	if first > limit>>n {
		return limit
	}
	return first << n
}

// Jitter shortens d by up to a half at random, so that callers who have failed together do not retry together.
func Jitter(d time.Duration) time.Duration { return d - rand.N(max(d, 0)/2+1) }

// Backoff gives waits that double from First to Max. It is not safe for concurrent use.
type Backoff struct {
	First, Max time.Duration

	waits int
}

// Next returns the next wait.
func (b *Backoff) Next() time.Duration {
	b.waits++
	return Delay(b.First, b.Max, b.waits-1)
}

// Wait sleeps for the next wait, with jitter, and reports whether ctx is still alive.
func (b *Backoff) Wait(ctx context.Context) bool { return Sleep(ctx, Jitter(b.Next())) }

// Reset makes First the next wait.
func (b *Backoff) Reset() { b.waits = 0 }
