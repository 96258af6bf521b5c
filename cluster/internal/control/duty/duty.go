// Package duty runs the loops of an addon that hold something in the store, and that an orderly shutdown ends before
// the node stops.
package duty

import (
	"context"
	"errors"
	"log/slog"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/raftstore"
)

// Duty is one such loop. The zero value is ready, and safe for concurrent use.
type Duty struct {
	mu     sync.Mutex
	ended  bool
	cancel context.CancelCauseFunc
	done   chan struct{} // nil before Run
}

// Run runs loop until ctx ends or End is called. After each failure it logs that, and waits for up to maxWait.
func (d *Duty) Run(
	ctx context.Context, maxWait time.Duration, log *slog.Logger, what string, loop func(context.Context) error,
) {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)

	done := make(chan struct{})
	defer close(done)

	d.mu.Lock()
	ended := d.ended
	d.cancel, d.done = cancel, done
	d.mu.Unlock()

	if ended {
		return
	}

	retry.Forever(ctx, maxWait, loop, func(err error) {
		if !IsNodeStopping(err) {
			log.Warn("loop failed and is started again", "loop", what, "error", err)
		}
	})
}

// IsNodeStopping reports whether a loop has ended only because its node closes or has left the cluster.
func IsNodeStopping(err error) bool {
	return errors.Is(err, clusterparts.ErrClosed) || errors.Is(err, raftstore.ErrRemoved)
}

// End ends the loop for good, and waits for it. The error is ctx's.
func (d *Duty) End(ctx context.Context) error {
	d.mu.Lock()
	cancel, done := d.cancel, d.done
	d.ended = true
	d.mu.Unlock()

	if done == nil {
		return nil
	}

	cancel(errEnded)
	select {
	case <-done:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

var (
	errLeaseLost = errors.New("its lease has ended")
	errEnded     = errors.New("its node shuts down")
)

// Granter is a store, or a client of one.
type Granter interface {
	Grant(context.Context, time.Duration) (*raftstore.Lease, error)
}

// WithLease calls f with a new lease, and a context that ends before that does. Afterwards the lease is revoked, also
// after [Duty.End], unless the node is closed, which must not wait for a majority: it then runs out.
func WithLease(
	ctx context.Context, store Granter, ttl time.Duration, f func(context.Context, raftstore.LeaseID) error,
) error {
	lease, err := store.Grant(ctx, ttl)
	if err != nil {
		return err
	}

	leased, cancel := context.WithCancelCause(ctx)
	var wg sync.WaitGroup
	wg.Go(func() {
		select {
		case <-lease.Done():
			cancel(errLeaseLost)
		case <-leased.Done():
		}
	})

	cancel(retry.CatchPanic(func() error { return f(leased, lease.ID()) }))
	wg.Wait()
	if ctx.Err() != nil && !errors.Is(context.Cause(ctx), errEnded) {
		return ctx.Err()
	}

	revoking, stop := context.WithTimeout(context.WithoutCancel(ctx), ttl)
	defer stop()

	return errors.Join(context.Cause(leased), lease.Revoke(revoking))
}
