package raftstore

import (
	"cmp"
	"context"
	"errors"
	"sync/atomic"
	"time"

	"github.com/clusterparts/clusterparts/internal/chans"
	"github.com/clusterparts/clusterparts/raftstore/internal/lock"
)

// Held is an acquired lock or leadership, valid until it is released or lost. All methods are safe for concurrent use.
type Held struct {
	lease     *Lease
	contender lock.Contender
	since     Revision

	lifetime *lock.Lifetime

	releasing  atomic.Bool // the key's deletion is intended, not a loss
	isFinished atomic.Bool // see endWork
}

// Token is a fencing token that increases from holder to holder. Other systems can reject tokens below the highest they
// have seen.
func (h *Held) Token() uint64 { return h.contender.Token }

// Since is the revision at which the lock was acquired. The store at that revision includes all fenced writes of
// earlier holders.
func (h *Held) Since() Revision { return h.since }

// Lease identifies the lock's lease. Keys that are put with [OnLease] of it are deleted when the lock is released or
// expires, in the same revision.
func (h *Held) Lease() LeaseID { return h.lease.id }

// Fence returns a condition that is true while this holder has the lock. A write with If(h.Fence()) fails once the lock
// is lost, even if the holder has not noticed yet. The error matches both ErrConflict and ErrLost.
func (h *Held) Fence() Cond {
	return Cond{Key: h.contender.Key, Field: OfLease, Number: uint64(h.lease.id), IsFence: true}
}

// Done is closed when the lock is released, is lost, or may have been lost.
func (h *Held) Done() <-chan struct{} { return h.lifetime.Done() }

// Err is nil while the lock is held and after Release. Otherwise Err is ErrLost or the reason why the store stopped.
func (h *Held) Err() error { return h.lifetime.Reason() }

func (h *Held) endOwnership(err error) {
	if h.releasing.Load() && errors.Is(err, ErrLost) {
		err = nil
	}
	h.lifetime.End(err)
}

// endWork notes that the holder no longer relies on the lock. It may be repeated.
func (h *Held) endWork() {
	if !h.isFinished.Swap(true) {
		h.lease.host.lifecycle().lockCalls.holders.Add(-1)
	}
}

// Release gives up the lock. The caller no longer holds the lock even if Release fails: the store stops renewing the
// lease and keeps trying to revoke the lease, and waiters proceed when the revocation succeeds or the lease expires.
func (h *Held) Release(ctx context.Context) error {
	h.lease.renewer.revoking.Add(1)
	defer h.lease.renewer.revoking.Add(-1)

	h.endWork()
	h.releasing.Store(true)
	err := h.lease.Revoke(ctx)

	// The holder can see the lock go before the answer comes. That cancels a context such as the one from Lead.
	sawItGo := chans.IsClosed(h.Done()) && h.Err() == nil
	h.endOwnership(nil)
	if err == nil {
		return nil
	}

	h.lease.revokeInBackground()
	if sawItGo && errors.Is(ctx.Err(), context.Canceled) {
		return nil
	}
	return err
}

// HoldOption configures a lock or leadership: see [HoldTTL].
type HoldOption interface{ applyToLock(ttl *time.Duration) }

type holdTTL time.Duration

func (t holdTTL) applyToLock(ttl *time.Duration) { *ttl = time.Duration(t) }

// HoldTTL sets the TTL of the lock's lease: how long others wait for a crashed holder, and how long a holder that
// cannot reach the leader keeps the lock. Default 5 s; the limits are the same as for [Store.Grant].
func HoldTTL(ttl time.Duration) HoldOption { return holdTTL(ttl) }

// Lock blocks until the caller holds the named lock. If a holder dies, the next waiter takes over after about 5 s, or
// its HoldTTL, or as soon as its node is back from the crash, on the same host and directory. ctx limits the call, not
// the lifetime of the lock. Errors: the same as for [Store.Put]; while waiting for other holders, ctx's error alone.
//
// Each holder and waiter has a key attached to its lease: name, '/' and the lease ID in 16 hexadecimal digits. The
// oldest key holds the lock. Other keys with that prefix are ignored, so a lock's name may be a prefix of other keys or
// locks. Deleting the key, or detaching it from its lease, releases the lock.
func (s *Store) Lock(ctx context.Context, name string, opts ...HoldOption) (*Held, error) {
	return acquireLock(ctx, s, "Lock", name, nil, true, opts)
}

// TryLock is like Lock, but fails with ErrHeld if another caller holds the lock or is waiting for it.
func (s *Store) TryLock(ctx context.Context, name string, opts ...HoldOption) (*Held, error) {
	return acquireLock(ctx, s, "TryLock", name, nil, false, opts)
}

func collectHoldOptions(call string, opts []HoldOption) (ttl time.Duration, _ error) {
	ttl = 5 * time.Second
	for _, o := range opts {
		if o == nil {
			return 0, argumentError(call, "HoldOption", "is nil")
		}
		o.applyToLock(&ttl)
	}
	return ttl, nil
}

func acquireLock(
	ctx context.Context, s host, call, name string, value []byte, wait bool, opts []HoldOption,
) (*Held, error) {
	if bad := lock.CheckName(name); bad != "" {
		return nil, argumentError(call, "name", bad)
	}

	ttl, err := collectHoldOptions(call, opts)
	if err != nil {
		return nil, err
	}

	untilShutdown, end := s.lifecycle().lockCalls.begin(ctx)
	defer end()

	h, err := contendForLock(untilShutdown, s, name, value, wait, ttl)
	if err != nil && ctx.Err() == nil && untilShutdown.Err() != nil {
		return nil, errClosed
	}
	return h, err
}

func contendForLock(
	ctx context.Context, s host, name string, value []byte, wait bool, ttl time.Duration,
) (*Held, error) {
	if !wait { // a read is enough to find that the lock is held
		if isHeld, err := s.hasContenders(ctx, name); err != nil {
			return nil, err
		} else if isHeld {
			return nil, ErrHeld
		}
	}

	lease, err := s.grantForLock(ctx, ttl)
	if err != nil {
		return nil, err
	}

	h := &Held{lease: lease, lifetime: lock.NewLifetime()}
	h.contender = lock.Contender{Key: lock.Key(name, int64(lease.id)), Lease: int64(lease.id)}

	h.contender.Token, err = h.joinQueue(ctx, value)
	if err == nil {
		err = h.awaitPredecessors(ctx, name, wait)
	}

	if err != nil {
		lease.revokeInBackground()
		return nil, err
	}

	return h.beginOwnership()
}

func (h *Held) beginOwnership() (*Held, error) {
	life := h.lease.host.lifecycle()
	life.lockCalls.holders.Add(1)
	if !life.goUnlessStopping(h.watchForLoss) {
		return nil, life.stopReason()
	}

	return h, nil
}

// joinQueue returns the token. The key names its lease, so a client that has lost its server can ask again.
func (h *Held) joinQueue(ctx context.Context, value []byte) (Revision, error) {
	token, err := h.putOwnKey(ctx, value, IfAbsent())
	for errors.Is(err, errServerLost) {
		token, err = h.putOwnKey(ctx, value, IfAbsent())
		if errors.Is(err, ErrConflict) {
			own, err := h.lease.host.Get(ctx, h.contender.Key)
			if errors.Is(err, ErrNotFound) || err == nil && own.Lease != h.lease.id {
				err = ErrLost
			}
			return own.Create, err
		}
	}

	return token, err
}

func (h *Held) putOwnKey(ctx context.Context, value []byte, condition WriteOption) (Revision, error) {
	return writeSingleKey(ctx, h.lease.host, "Put", PutKey, h.contender.Key, value, []WriteOption{
		condition, OnLease(h.lease.id),
	})
}

// awaitPredecessors returns when no older contender is left, or the lease ends.
func (h *Held) awaitPredecessors(ctx context.Context, name string, wait bool) (err error) {
	whileLeased, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(h.lease.lifetime, cancel)()
	h.since, err = h.lease.host.awaitTurn(whileLeased, name, h.contender, wait)
	if err != nil && ctx.Err() == nil && whileLeased.Err() != nil {
		return cmp.Or(h.lease.Err(), ErrLost)
	}
	return err
}

// watchForLoss ends the ownership when the key or its lease is gone.
func (h *Held) watchForLoss() {
	switch err := h.lease.host.awaitDeparture(h.lease.lifetime, h.contender); {
	case h.lease.lifetime.Err() != nil:
		h.endOwnership(h.lease.Err())
	case err != nil && h.lease.host.lifecycle().isStopping():
		h.endOwnership(err)
	default:
		h.endOwnership(ErrLost)
		h.lease.revokeInBackground()
	}
}
