package contender

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"
)

// CounterKey is the key of a Counter.
const CounterKey = "counter"

// Counter is a three-node store with a counter that starts at 0.
type Counter interface {
	// Increment returns the new value. The caller's number selects its node or its connection.
	Increment(ctx context.Context, caller int) (int64, error)
	Close() error
}

// checkedCounter verifies that no increment is lost or applied twice.
type checkedCounter struct {
	Counter
	calls, sum atomic.Int64 // of the successful calls, and of the values that they returned
}

func (c *checkedCounter) increment(ctx context.Context, caller int) error {
	n, err := c.Increment(ctx, caller)
	if err != nil {
		return err
	}

	c.calls.Add(1)
	c.sum.Add(n)
	return nil
}

// verify must not run concurrently with increments. It reads the counter by one more, since not every store has a
// linearizable get.
func (c *checkedCounter) verify(ctx context.Context) error {
	if err := c.increment(ctx, 0); err != nil {
		return fmt.Errorf("verifying the counter: %w", err)
	}

	if n := c.calls.Load(); c.sum.Load() != n*(n+1)/2 {
		return fmt.Errorf("%d increments did not return the values 1 to %d", n, n)
	}
	return nil
}

// Increments measures increments of one counter from many callers, in turns; its arguments are those of Puts.
func Increments(start func(ctx context.Context, dir string) (Counter, error)) Work {
	return func(ctx context.Context, args []string) (Figures, error) {
		var c checkedCounter
		open := func(dir string) (_ func() error, err error) {
			c.Counter, err = start(ctx, dir)
			if err != nil {
				return nil, err
			}
			return c.Close, c.verify(ctx)
		}
		increment := func(caller, _ int) error { return c.increment(ctx, caller) }

		return inTurns(args, open, func(callers int, d time.Duration) (float64, error) {
			rate, err := measureRate(ctx, d, make([]int, callers), increment)
			if err != nil {
				return 0, err
			}
			return rate, c.verify(ctx)
		})
	}
}

// Contention compares 64 callers of one counter with a single one. Rates are successful calls per second.
type Contention struct {
	AloneAtLeader   float64 `json:"alone_at_leader"`
	AloneAtFollower float64 `json:"alone_at_follower"`

	Rate     float64        `json:"rate"`
	Failures int            `json:"failures"`
	P99MS    float64        `json:"p99_ms"`
	Shares   [nodes]float64 `json:"shares"` // of the successful calls, in percent; the leader's is first
}

// Contend measures Contention. Caller i must use node i mod 3, where node 0 leads. The arguments are DURATION, for
// which the 64 callers run, and DIR.
func Contend(start func(ctx context.Context, dir string) (Counter, error)) Work {
	return func(ctx context.Context, args []string) (f Figures, _ error) {
		if len(args) != 2 {
			return f, errors.New("want DURATION DIR")
		}
		d, err := time.ParseDuration(args[0])
		if err != nil {
			return f, err
		}

		c, err := start(ctx, args[1])
		if err != nil {
			return f, fmt.Errorf("starting: %w", err)
		}

		err = f.Contention.measure(ctx, &checkedCounter{Counter: c}, d)
		return f, errors.Join(err, c.Close())
	}
}

// measure runs the single callers before and after the 64, because the machine's speed drifts.
func (r *Contention) measure(ctx context.Context, c *checkedCounter, d time.Duration) error {
	if err := c.verify(ctx); err != nil {
		return err
	}

	if err := r.addHalfOfSingleRates(ctx, c, d/4); err != nil {
		return err
	}
	if err := r.measureContended(ctx, c, d); err != nil {
		return err
	}
	if err := r.addHalfOfSingleRates(ctx, c, d/4); err != nil {
		return err
	}

	return c.verify(ctx)
}

func (r *Contention) addHalfOfSingleRates(ctx context.Context, c *checkedCounter, d time.Duration) error {
	for node, mean := range []*float64{&r.AloneAtLeader, &r.AloneAtFollower} {
		rate, err := measureRate(ctx, d, make([]int, 1), func(int, int) error { return c.increment(ctx, node) })
		if err != nil {
			return fmt.Errorf("incrementing from one caller: %w", err)
		}
		*mean += rate / 2
	}
	return nil
}

func (r *Contention) measureContended(ctx context.Context, c *checkedCounter, d time.Duration) error {
	const callers = 64
	var took [callers][]time.Duration
	var failures atomic.Int64
	var served [nodes]atomic.Int64

	end := time.Now().Add(d)
	_, err := measureRate(ctx, d, make([]int, callers), func(caller, _ int) error {
		began := time.Now()
		err := c.increment(ctx, caller)
		took[caller] = append(took[caller], time.Since(began))

		switch {
		case err != nil:
			failures.Add(1)
		case !time.Now().After(end): // even a starved node is served once the others have stopped
			served[caller%nodes].Add(1)
		}
		return nil
	})
	if err != nil {
		return err
	}

	var total float64
	for node := range served {
		total += float64(served[node].Load())
	}
	for node := range served {
		if served[node].Load() == 0 {
			return fmt.Errorf("node %d is starved: it made none of %.0f increments", node, total)
		}
		r.Shares[node] = 100 * float64(served[node].Load()) / total
	}

	r.Rate = total / d.Seconds()
	r.Failures = int(failures.Load())
	r.P99MS = 1000 * p99(slices.Concat(took[:]...))
	return nil
}
