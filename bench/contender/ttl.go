package contender

import (
	"bytes"
	"context"
	"fmt"
	"math/rand/v2"
	"time"
)

// LongTTL outlasts every workload.
const LongTTL = time.Hour

// Expirer is a three-node store whose keys can have a TTL. A TTL of 0 means none.
type Expirer interface {
	// PutWithTTL is a durable put. The caller's number selects its node or its connection.
	PutWithTTL(ctx context.Context, caller int, key string, value []byte, ttl time.Duration) error
	GetWithTTL(ctx context.Context, key string) (value []byte, remaining time.Duration, err error)
	Close() error
}

// PutsWithTTL measures puts of 256 bytes to random keys from many callers, in turns; its arguments are those of Puts.
// After each turn it verifies the last put of each caller.
func PutsWithTTL(ttl time.Duration, start func(ctx context.Context, dir string) (Expirer, error)) Work {
	return func(ctx context.Context, args []string) (Figures, error) {
		// The input is made beforehand, because the callers share their cores with the store.
		names := make([]string, keys)
		for i := range names {
			names[i] = key(0, i)
		}

		var c Expirer
		open := func(dir string) (_ func() error, err error) {
			c, err = start(ctx, dir)
			if err != nil {
				return nil, err
			}
			return c.Close, c.PutWithTTL(ctx, 0, names[0], value, ttl)
		}

		return inTurns(args, open, func(callers int, d time.Duration) (float64, error) {
			began, last := time.Now(), make([]string, callers)
			rate, err := measureRate(ctx, d, make([]int, callers), func(caller, _ int) error {
				last[caller] = names[rand.IntN(keys)]
				return c.PutWithTTL(ctx, caller, last[caller], value, ttl)
			})
			if err != nil {
				return 0, err
			}
			return rate, verifyTTLs(ctx, c, last, ttl, began)
		})
	}
}

// verifyTTLs checks that the keys were put with ttl after since. It skips empty names.
func verifyTTLs(ctx context.Context, c Expirer, names []string, ttl time.Duration, since time.Time) error {
	const tolerance = time.Second // for the stores' clocks

	for _, name := range names {
		if name == "" {
			continue
		}

		got, remaining, err := c.GetWithTTL(ctx, name)
		if err != nil {
			return fmt.Errorf("verifying %s: %w", name, err)
		}
		if !bytes.Equal(got, value) {
			return fmt.Errorf("%s has a wrong value of %d bytes", name, len(got))
		}
		if remaining < ttl-time.Since(since)-tolerance || remaining > ttl+tolerance {
			return fmt.Errorf("%s has %v left of a TTL of %v", name, remaining, ttl)
		}
	}
	return nil
}
