package raftstore

import (
	"context"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/clusterparts/clusterparts/internal/chans"
	"github.com/clusterparts/clusterparts/raftstore/internal/cadence"
	"github.com/clusterparts/clusterparts/raftstore/internal/contention"
)

// lifecycle tracks a store's goroutines and the reason why it stops. All parts of a store share it.
type lifecycle struct {
	cadence cadence.Grid // for all periodic work

	log    *slog.Logger
	onStop func() // called once, by the first beginStop

	ctx         context.Context // canceled when stopping is closed
	cancel      context.CancelFunc
	stopping    chan struct{} // closed when the store begins to stop
	goroutines  sync.WaitGroup
	lockCalls   lockCalls
	updates     contention.Queue
	shedUpdates atomic.Uint64

	mu     sync.Mutex
	reason error // nil while the store runs
}

func newLifecycle(log *slog.Logger, onStop func()) *lifecycle {
	l := &lifecycle{cadence: cadence.Start(), log: log, onStop: onStop, stopping: make(chan struct{})}
	l.ctx, l.cancel = context.WithCancel(context.Background())
	return l
}

// goUnlessStopping runs f on a goroutine that Close waits for, and reports whether it did.
func (l *lifecycle) goUnlessStopping(f func()) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.reason != nil {
		return false
	}
	l.goroutines.Go(f)
	return true
}

// beginStop starts to stop the store, and reports whether this call was the first to do so.
func (l *lifecycle) beginStop(reason error) bool {
	l.mu.Lock()
	first := l.reason == nil
	if first {
		l.reason = reason
	}
	l.mu.Unlock()

	if first {
		close(l.stopping)
		l.cancel()
		l.onStop()
	}

	return first
}

// stopOnFault stops the store and logs why.
func (l *lifecycle) stopOnFault(err error) {
	if l.beginStop(err) {
		l.log.Error("stopped", "error", err)
	}
}

// recordCloseError adds a failure to close the files to the reason, unless an earlier fault stopped the store.
func (l *lifecycle) recordCloseError(err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.reason == errClosed { //nolint:errorlint // never wrapped before this point
		l.reason = wrapErrors(errClosed, err)
	}
}

func (l *lifecycle) isStopping() bool {
	select {
	case <-l.stopping:
		return true
	default:
		return false
	}
}

// stopReason returns the error for calls that the stop interrupts. It is never nil.
func (l *lifecycle) stopReason() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.reason == nil {
		return errClosed
	}
	return l.reason
}

// errIfStopping returns the stop reason, or nil while the store runs.
func (l *lifecycle) errIfStopping() error {
	if l.isStopping() {
		return l.stopReason()
	}
	return nil
}

// interruptCheck returns the function that a long scan polls: it fails once the store stops or ctx ends.
func (l *lifecycle) interruptCheck(ctx context.Context) func() error {
	return func() error {
		if err := l.errIfStopping(); err != nil {
			return err
		}
		return ctx.Err()
	}
}

// sleepUnlessStopped waits for d. It returns an error if ctx ends or the store stops first.
func (l *lifecycle) sleepUnlessStopped(ctx context.Context, d time.Duration) error {
	t := time.NewTimer(d)
	defer t.Stop()

	select {
	case <-t.C:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	case <-l.stopping:
		return l.stopReason()
	}
}

// pollFor waits until isDone returns true, the limit has passed, ctx ends or the store stops.
func (l *lifecycle) pollFor(ctx context.Context, limit time.Duration, isDone func() bool) {
	for began := time.Now(); !isDone() && time.Since(began) < limit; {
		if l.sleepUnlessStopped(ctx, time.Millisecond+time.Since(began)/100) != nil {
			return
		}
	}
}

// wakeup tells a loop that it has work. Signals that arrive while the loop is busy merge into one.
type wakeup chan struct{}

func newWakeup() wakeup { return make(wakeup, 1) }

func (w wakeup) wakeLoop() { chans.Signal(w) }
