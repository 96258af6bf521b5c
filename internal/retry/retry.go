// Package retry waits, and restarts loops that fail.
package retry

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"runtime/debug"
	"time"
)

// Sleep waits for d, and reports whether ctx is still alive.
func Sleep(ctx context.Context, d time.Duration) bool {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.C:
	case <-ctx.Done():
	}
	return ctx.Err() == nil
}

// HideDeadline returns a context that ends with ctx, and reports no deadline. An overloaded store sheds only calls with
// a deadline. So this is for the rare call that must have its turn, and that is limited only for lack of a quorum.
func HideDeadline(ctx context.Context) context.Context { return hiddenDeadline{ctx} }

type hiddenDeadline struct{ context.Context }

func (hiddenDeadline) Deadline() (time.Time, bool) { return time.Time{}, false }

// CatchPanic calls f, and turns a panic into an error with the stack.
func CatchPanic(f func() error) (err error) {
	defer func() {
		if p := recover(); p != nil {
			err = &PanicError{fmt.Sprintf("panic: %v\n%s", p, debug.Stack())}
		}
	}()
	return f()
}

// PanicError is the error of [CatchPanic]. Its text has the stack, which is not for strangers.
type PanicError struct{ text string }

func (e *PanicError) Error() string { return e.text }

// Forever runs a loop until ctx ends. If the loop returns earlier or panics, Forever calls failed and starts it again,
// after a wait that doubles from 20 ms to maxWait, with jitter. A run that lasted longer than maxWait resets the wait.
func Forever(ctx context.Context, maxWait time.Duration, loop func(context.Context) error, failed func(error)) {
	backoff := Backoff{First: 20 * time.Millisecond, Max: maxWait}
	for {
		began := time.Now()
		err := CatchPanic(func() error { return loop(ctx) })
		if ctx.Err() != nil {
			return
		}
		if time.Since(began) > maxWait {
			backoff.Reset()
		}

		failed(cmp.Or(err, errReturned))
		if !backoff.Wait(ctx) {
			return
		}
	}
}

var errReturned = errors.New("it returned before its context ended")
