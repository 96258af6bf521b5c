package retry

import "time"

// Delay returns first, doubled n times, but at most limit. It does not overflow, and its cost does not grow with n.
func Delay(first, limit time.Duration, n int) time.Duration {
	n = max(n, 0)
	if first > limit>>n {
		return limit
	}
	return first << n
}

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

// Reset makes First the next wait.
func (b *Backoff) Reset() { b.waits = 0 }
