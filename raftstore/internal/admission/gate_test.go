package admission

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

// fakeLog commits in batches. A batch takes a sync and the time of its bytes.
type fakeLog struct {
	sync     time.Duration
	rate     atomic.Int64 // bytes a second
	arrivals chan fakeWrite
}

type fakeWrite struct {
	bytes int
	done  chan struct{}
}

func startFakeLog(t *testing.T, sync time.Duration, rate int64) *fakeLog {
	l := &fakeLog{sync: sync, arrivals: make(chan fakeWrite, 1<<16)}
	l.rate.Store(rate)
	t.Cleanup(func() { close(l.arrivals) })

	go func() {
		for first := range l.arrivals {
			time.Sleep(time.Microsecond) // the other callers arrive
			batch, bytes := []fakeWrite{first}, first.bytes
			for len(l.arrivals) > 0 {
				w := <-l.arrivals
				batch, bytes = append(batch, w), bytes+w.bytes
			}

			time.Sleep(l.sync + time.Duration(bytes)*time.Second/time.Duration(l.rate.Load()))
			for _, w := range batch {
				close(w.done)
			}
		}
	}()
	return l
}

// write returns the latency from the admission on.
func (l *fakeLog) write(ctx context.Context, g *Gate, bytes int) (time.Duration, error) {
	p, err := g.Enter(ctx, Work{Bytes: bytes})
	if err != nil {
		return 0, err
	}
	defer g.Leave(p, Delivered)

	began, w := time.Now(), fakeWrite{bytes, make(chan struct{})}
	l.arrivals <- w
	<-w.done
	return time.Since(began), nil
}

// flow is callers that keep a gate full until the test ends.
type flow struct{ bytes, latency atomic.Int64 }

func (l *fakeLog) startFlow(t *testing.T, g *Gate) *flow {
	const size = 16 << 10
	var f flow
	var callers sync.WaitGroup
	t.Cleanup(callers.Wait)

	for range 200 {
		callers.Go(func() {
			for t.Context().Err() == nil {
				if latency, err := l.write(t.Context(), g, size); err == nil {
					f.bytes.Add(size)
					f.latency.Store(int64(latency))
				}
			}
		})
	}
	return &f
}

// measure returns the bytes a second of each flow, once the flows have settled.
func measure(flows ...*flow) (rates []int64) {
	time.Sleep(5 * time.Second)
	for _, f := range flows {
		f.bytes.Store(0)
	}

	time.Sleep(5 * time.Second)
	for _, f := range flows {
		rates = append(rates, f.bytes.Load()/5)
	}
	return rates
}

// This is the example in window.go.
func TestWindowFollowsTheDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := startFakeLog(t, 10*time.Millisecond, 20e6)
		f := l.startFlow(t, New(8<<20))

		for _, step := range []struct {
			rate    int64
			latency time.Duration
		}{{20e6, 71 * time.Millisecond}, {2e6, 134 * time.Millisecond}, {20e6, 71 * time.Millisecond}} {
			l.rate.Store(step.rate)
			rate, latency := measure(f)[0], time.Duration(f.latency.Load())
			if rate < step.rate*8/10 || latency > step.latency*3/2 {
				t.Errorf("at %d bytes a second: %d within %v", step.rate, rate, latency)
			}
		}
	})
}

// A gate that begins under the others' load must neither starve, nor take their queue for the base and lengthen it.
func TestGatesShareALog(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const rate = 8 << 20
		l := startFakeLog(t, 5*time.Millisecond, rate)
		var flows []*flow
		for range 4 {
			flows = append(flows, l.startFlow(t, New(8<<20)))
			time.Sleep(time.Second)
		}

		for i, got := range measure(flows...) {
			if latency := time.Duration(flows[i].latency.Load()); got < rate/4/2 || latency > 250*time.Millisecond {
				t.Errorf("gate %d has %d of %d bytes a second, within %v", i, got, rate, latency)
			}
		}
	})
}

func TestCallsThatEndLeaveNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l, g := startFakeLog(t, time.Millisecond, 1<<20), New(8<<20)
		var calls sync.WaitGroup
		var canceled, shed atomic.Uint64
		for i := range 3000 {
			calls.Go(func() {
				ctx, cancel := context.WithCancel(t.Context())
				defer time.AfterFunc(time.Duration(i)*time.Millisecond, cancel).Stop()
				if i%2 == 0 {
					ctx, cancel = context.WithTimeout(ctx, time.Duration(i%700)*time.Millisecond)
					defer cancel()
				}

				switch _, err := l.write(ctx, g, 100<<(i%11)); {
				case errors.Is(err, ErrShed) && i%2 == 0:
					shed.Add(1)
				case errors.Is(err, ctx.Err()) && err != nil:
					canceled.Add(1)
				case err != nil:
					t.Errorf("call %d: %v", i, err)
				}
			})
		}
		calls.Wait()

		waiting, counted := g.Stats()
		if waiting != 0 || g.inFlight != 0 || g.occupied != 0 || counted != shed.Load() {
			t.Errorf("%d calls wait, %d bytes are in flight, and %d of %d count as shed",
				waiting, g.inFlight, counted, shed.Load())
		}
		if shed.Load() == 0 || canceled.Load() == 0 {
			t.Errorf("%d calls were shed, and %d canceled", shed.Load(), canceled.Load())
		}
	})
}

func TestFloodKeepsFewCallsWaiting(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l, g := startFakeLog(t, time.Millisecond, 200_000), New(8<<20) // about 2,000 calls a second
		var calls sync.WaitGroup
		var succeeded atomic.Int64
		for range 3000 {
			for range 15 {
				calls.Go(func() {
					ctx, cancel := context.WithTimeout(t.Context(), time.Second)
					defer cancel()
					if _, err := l.write(ctx, g, 100); err == nil && ctx.Err() == nil {
						succeeded.Add(1)
					}
				})
			}
			time.Sleep(time.Millisecond)
		}

		waiting, _ := g.Stats()
		calls.Wait()
		if waiting > swampedLength || succeeded.Load() < 3*2000*8/10 {
			t.Errorf("%d calls were waiting, and %d have succeeded", waiting, succeeded.Load())
		}
	})
}

func TestIdleGateAdmitsAnyCall(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l, g := startFakeLog(t, time.Second, 1<<20), New(256<<10)
		for _, bytes := range []int{10, 10, 16 << 20, 10} {
			ctx, cancel := context.WithTimeout(t.Context(), time.Millisecond)
			if _, err := l.write(ctx, g, bytes); err != nil {
				t.Errorf("%d bytes: %v", bytes, err)
			}
			cancel()
		}
	})
}

// The first window takes this disk a second, which looks like an outage. The calls still have most of their time then.
func TestFirstBurstOnASlowDiskIsShed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l, g := startFakeLog(t, 5*time.Millisecond, 256<<10), New(8<<20)
		ctx, cancel := context.WithTimeout(t.Context(), 4*time.Second)
		defer cancel()

		var calls sync.WaitGroup
		var succeeded, shed atomic.Int64
		for range 600 {
			calls.Go(func() {
				switch _, err := l.write(ctx, g, 4<<10); {
				case errors.Is(err, ErrShed):
					shed.Add(1)
				case err == nil && ctx.Err() == nil:
					succeeded.Add(1)
				}
			})
		}
		calls.Wait()

		if succeeded.Load() < 180 || succeeded.Load()+shed.Load() < 540 {
			t.Errorf("of 600 calls, %d have succeeded and %d were shed", succeeded.Load(), shed.Load())
		}
	})
}

// A server that sheds is silent for much of a call's budget, which is no outage.
func TestRejectionFurtherOnIsNoOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g, work := New(leastWindow), Work{Bytes: 64 << 10}
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()

		first, err := g.Enter(ctx, work)
		if err != nil {
			t.Fatal(err)
		}
		time.AfterFunc(950*time.Millisecond, func() { g.Leave(first, Rejected) })

		if _, err := g.Enter(ctx, work); !errors.Is(err, ErrShed) {
			t.Errorf("the call behind it: %v", err)
		}
	})
}

// BenchmarkUnhinderedCall is what the gate adds to each write of a store that keeps up.
func BenchmarkUnhinderedCall(b *testing.B) {
	g := New(8 << 20)
	for b.Loop() {
		p, err := g.Enter(b.Context(), Work{Bytes: 300})
		if err != nil {
			b.Fatal(err)
		}
		g.Leave(p, Delivered)
	}
}
