package contender

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync/atomic"
	"time"
)

// Load is a closed loop of puts: each caller begins its next put when its last one has returned.
type Load struct{ ValueBytes, Callers int }

// Loads are the loads that RunLoads measures, in its order.
var Loads = []Load{{256, 1}, {256, 64}, {256, 512}, {4 << 10, 64}, {4 << 10, 512}, {64 << 10, 64}}

// HasLargeValues reports whether the load's bytes matter to a disk, and not only its syncs.
func (l Load) HasLargeValues() bool { return l.ValueBytes >= 4<<10 }

// String returns the load's key in Throughput.Puts, which is also a part of the descriptions of its rows.
func (l Load) String() string {
	size := fmt.Sprint(l.ValueBytes, " B")
	if l.ValueBytes >= 1<<10 {
		size = fmt.Sprint(l.ValueBytes>>10, " KiB")
	}

	if l.Callers == 1 {
		return size + ", 1 caller"
	}
	return fmt.Sprintf("%s, %d callers", size, l.Callers)
}

// Throughput has the figures of one cluster under each of Loads, and then under overload.
type Throughput struct {
	Puts    map[string]float64 `json:"puts"`    // those that succeed per second, by load
	Goodput float64            `json:"goodput"` // under overload, as a share of the rate of the last load
}

const (
	loadKeys      = 200 // few, so that large values do not make a large state
	rejectedPause = 10 * time.Millisecond

	overloadFactor   = 3
	overloadDeadline = time.Second
	overloadWarmUp   = 2 * overloadDeadline // Until its queue is a deadline long, every store does well.
	overloadWindow   = 2 * time.Second
)

// RunLoads measures each of Loads, and then offers three times the rate of the last one. Its arguments are DURATION,
// for each load, and DIR.
func RunLoads(start func(ctx context.Context, dir string) (Cluster, error)) Work {
	return withCluster(start, func(ctx context.Context, c Cluster, d time.Duration) (Figures, error) {
		t, err := measureLoads(ctx, c, d)
		return Figures{Throughput: t}, err
	})
}

func measureLoads(ctx context.Context, c Cluster, d time.Duration) (t Throughput, err error) {
	names, noise := makeInput(loadKeys)
	putterOf := func(l Load) func(context.Context) error {
		return func(ctx context.Context) error {
			at := rand.IntN(len(noise) - l.ValueBytes)
			return c.Put(ctx, names[rand.IntN(len(names))], noise[at:at+l.ValueBytes])
		}
	}

	// A new leader may need a moment until it commits, which is not a part of the first load.
	if err := putterOf(Loads[0])(ctx); err != nil {
		return t, fmt.Errorf("the first put: %w", err)
	}

	t.Puts = map[string]float64{}
	for _, l := range Loads {
		t.Puts[l.String()], err = measureSuccesses(ctx, d, l.Callers, putterOf(l))
		if err != nil {
			return t, fmt.Errorf("putting %s: %w", l, err)
		}
	}

	last := Loads[len(Loads)-1]
	t.Goodput = measureOverload(ctx, t.Puts[last.String()], putterOf(last))
	return t, ctx.Err()
}

// measureOverload returns the share of the capacity that succeeds in time. If clearly more succeeds, a stall has made
// the capacity look low, and the store may not have been overloaded at all. That rate then counts as the capacity.
func measureOverload(ctx context.Context, capacity float64, call func(context.Context) error) float64 {
	for {
		goodput := measureGoodput(ctx, overloadFactor*capacity, call)
		if goodput <= 1.2*capacity {
			return goodput / capacity
		}
		capacity = goodput
	}
}

// measureSuccesses returns the calls that succeed per second. A store may reject a call because it is busy, so the
// measurement fails only if all calls do.
func measureSuccesses(
	ctx context.Context, d time.Duration, callers int, call func(context.Context) error,
) (float64, error) {
	var successes atomic.Int64
	var failure atomic.Pointer[error]

	began := time.Now()
	_, err := measureRate(ctx, d, make([]int, callers), func(int, int) error {
		if err := call(ctx); err != nil {
			failure.Store(new(err))
			time.Sleep(rejectedPause)
		} else {
			successes.Add(1)
		}
		return nil
	})

	if successes.Load() == 0 && failure.Load() != nil {
		err = errors.Join(err, *failure.Load())
	}
	return float64(successes.Load()) / time.Since(began).Seconds(), err
}

// measureGoodput begins calls at a fixed rate, whether or not the earlier ones have returned. It returns how many per
// second succeed within a deadline that counts from when they were due. It does not wait for calls that are late,
// because a store that ignores deadlines would first work off its whole backlog.
func measureGoodput(ctx context.Context, perSecond float64, call func(context.Context) error) float64 {
	var inTime atomic.Int64
	began, interval := time.Now(), time.Duration(float64(time.Second)/perSecond)

	for offset := time.Duration(0); offset < overloadWarmUp+overloadWindow && ctx.Err() == nil; offset += interval {
		due := began.Add(offset)
		time.Sleep(time.Until(due))

		go func() {
			deadline := due.Add(overloadDeadline)
			ctx, cancel := context.WithDeadline(ctx, deadline)
			defer cancel()

			err := call(ctx)
			if err == nil && offset >= overloadWarmUp && time.Now().Before(deadline) {
				inTime.Add(1)
			}
		}()
	}

	time.Sleep(overloadDeadline)
	return float64(inTime.Load()) / overloadWindow.Seconds()
}
