package raftstore

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/retry"
)

// Campaign blocks until the caller wins the named election. Campaign is Lock with a value that [Store.Observe]
// publishes.
func (s *Store) Campaign(ctx context.Context, name string, value []byte, opts ...HoldOption) (*Held, error) {
	return acquireLock(ctx, s, "Campaign", name, value, true, opts)
}

// Proclaim changes the value that [Store.Observe] reports for this holder. Errors: ErrLost, and the errors of
// [Store.Put].
func (h *Held) Proclaim(ctx context.Context, value []byte) error {
	_, err := h.putOwnKey(ctx, value, If(h.Fence()))
	if errors.Is(err, ErrConflict) || errors.Is(err, ErrNoLease) {
		return ErrLost
	}
	return err
}

// Leader is the current winner of an election, or the holder of a lock.
type Leader struct {
	Token uint64 // see [Held.Token]; 0 if there is no leader
	Value []byte // set by [Store.Campaign] or [Held.Proclaim]
}

// Lead campaigns and runs f while the caller leads, with a context that ends when leadership does. After losing
// leadership Lead logs a warning, pauses, and campaigns again. It also does if f fails for a lost lock or quorum before
// the context ends: with ErrNoLeader or ErrUnknownOutcome after a timeout, or because [Held.Fence] no longer holds. If
// f fails with ErrOverloaded, the caller keeps the leadership, and Lead pauses and runs f again with the same Held. The
// pauses have jitter, and double from one heartbeat timeout to eight while the failures go on.
//
// If f returns anything else, Lead resigns and returns that. When ctx ends, Lead waits for f and returns nil.
// [Store.Shutdown] cancels f too, and Lead then returns clusterparts.ErrClosed.
//
// Lead returns permanent errors: *clusterparts.FieldError, ErrTooLarge, ErrDenied and, for a client, ErrCluster. Lead
// retries after all other errors, including ErrQuota, and logs a warning, which is not repeated until the error changes
// or the caller has led.
func (s *Store) Lead(
	ctx context.Context, name string, value []byte, f func(context.Context, *Held) error, opts ...HoldOption,
) error {
	return leadUntilDone(ctx, s, name, value, f, opts)
}

func leadUntilDone(
	ctx context.Context, s host, name string, value []byte, f func(context.Context, *Held) error, opts []HoldOption,
) error {
	if f == nil {
		return argumentError("Lead", "f", "is nil")
	}

	value = slices.Clone(value) // each campaign uses it again
	return holdUntilDone(ctx, s, f, holding{
		name: name,
		acquire: func(ctx context.Context) (*Held, error) {
			return acquireLock(ctx, s, "Campaign", name, value, true, opts)
		},
		lost:     "leadership is lost; campaigning again",
		noQuorum: "the leader's work has found no quorum; campaigning again",
		failed:   "cannot campaign; retrying",
	})
}

// holding is what Lead or Register acquires again and again.
type holding struct {
	name    string
	acquire func(context.Context) (*Held, error)

	lost, noQuorum, failed string // for the log
}

func holdUntilDone(ctx context.Context, s host, f func(context.Context, *Held) error, what holding) error {
	life, logged := s.lifecycle(), ""
	warn := life.log.With("name", what.name).Warn
	backoff := newHoldBackoff(s)

	for {
		began := time.Now()
		h, err := leadOnce(ctx, s, what, f)
		led := h != nil
		if led {
			logged = ""
		}

		switch {
		case ctx.Err() != nil:
			return nil
		case life.isStopping():
			return life.stopReason()
		case errors.Is(err, errShuttingDown): // a retirement may still fail
		case led && (h.Err() != nil || errors.Is(err, errFenced)):
			// The cause may recur immediately, as when f ends its own lease, and each campaign writes to the log.
			warn(what.lost)
		case led && isQuorumTimeout(err):
			warn(what.noQuorum, "error", err)
		case led, errors.As(err, new(*clusterparts.FieldError)), errors.Is(err, ErrTooLarge), errors.Is(err, ErrDenied),
			errors.Is(err, ErrCluster):
			return err
		default: // transient: no leader, an expired lease, or the quota
			if why := err.Error(); why != logged {
				logged = why
				warn(what.failed, "error", err)
			}
		}

		if time.Since(began) > backoff.Max {
			backoff.Reset()
		}
		_ = life.sleepUnlessStopped(ctx, retry.Jitter(backoff.Next()))
	}
}

func newHoldBackoff(s host) retry.Backoff {
	return retry.Backoff{First: s.retryPause(), Max: 8 * s.retryPause()}
}

// repeatWhileOverloaded runs f until it returns anything but ErrOverloaded. A resignation and a campaign would only add
// writes to the load. But if this replica lags, another node would do better.
func (h *Held) repeatWhileOverloaded(ctx context.Context, name string, f func(context.Context, *Held) error) error {
	backoff := newHoldBackoff(h.lease.host)
	for {
		err := f(ctx, h)
		if !errors.Is(err, ErrOverloaded) || errors.Is(err, errReplicaLags) || ctx.Err() != nil {
			return err
		}

		h.lease.host.lifecycle().log.Warn("the store is overloaded; retrying", "name", name, "error", err)
		if !backoff.Wait(ctx) {
			return err
		}
	}
}

// These results of leadOnce never reach the caller of Lead.
var (
	errShuttingDown = errors.New("the store is shutting down")
	errFenced       = errors.New("the leader's key is gone")
)

// leadOnce campaigns, runs f and resigns. It returns no Held if it has not led.
func leadOnce(ctx context.Context, s host, what holding, f func(context.Context, *Held) error) (h *Held, err error) {
	ctx, end := s.lifecycle().lockCalls.begin(ctx)
	defer end()

	h, err = what.acquire(ctx)
	if err == nil {
		defer s.lifecycle().lockCalls.beginWork(ctx)()
		defer h.resign(end) // also if f panics
		err = h.runWhileHeld(ctx, func(ctx context.Context, h *Held) error {
			return h.repeatWhileOverloaded(ctx, what.name, f)
		})
	}

	switch {
	case ctx.Err() != nil:
		return h, errShuttingDown
	case h != nil && (errors.Is(err, ErrConflict) || errors.Is(err, ErrLost)) && h.isKeyGone(ctx):
		return h, errFenced
	}
	return h, err
}

// isKeyGone asks the cluster, since a write can learn of the loss before the holder's watch does.
func (h *Held) isKeyGone(ctx context.Context) bool {
	if h.releasing.Load() || h.Err() != nil {
		return false
	}

	ctx, cancel := context.WithTimeout(ctx, h.lease.ttl)
	defer cancel()

	own, err := h.lease.host.Get(retry.HideDeadline(ctx), h.contender.Key)
	return errors.Is(err, ErrNotFound) || err == nil && own.Lease != h.lease.id
}

func isQuorumTimeout(err error) bool {
	if errors.Is(err, context.Canceled) || errors.Is(err, ErrDiskFull) {
		return false
	}
	return errors.Is(err, ErrNoLeader) || errors.Is(err, ErrUnknownOutcome)
}

// resign calls requested once a shutdown would wait for the release.
func (h *Held) resign(requested func()) {
	h.lease.renewer.revoking.Add(1)
	defer h.lease.renewer.revoking.Add(-1)
	h.endWork()
	requested()

	ctx, cancel := context.WithTimeout(h.lease.host.lifecycle().ctx, h.lease.ttl) // the caller's has probably ended
	defer cancel()

	if h.Err() == nil {
		_ = h.Release(ctx) // on failure the lease expires
	}
}

func (h *Held) runWhileHeld(ctx context.Context, f func(context.Context, *Held) error) error {
	run, cancel := context.WithCancelCause(ctx)
	watched := make(chan struct{})
	go func() { // joined below
		defer close(watched)
		select {
		case <-h.Done():
			cancel(h.Err())
		case <-run.Done():
		}
	}()

	defer func() { // also if f panics
		cancel(nil)
		<-watched
	}()

	return f(run, h)
}
