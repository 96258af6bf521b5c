package raftstore

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/clusterparts/clusterparts/raftstore/internal/lock"
)

// Register keeps a key in the store for as long as ctx lasts, as an entry in a list of live peers. The key has a lease
// of its own, so it goes 5 s after a crash, or after its [HoldTTL]. Register puts the key back after that lease is lost
// or the key is deleted or taken off that lease. When ctx ends, Register removes the key and returns nil.
//
// While the key is somebody else's and has a lease or an expiry, as after a crash, Register logs a warning and waits.
// If it has neither, Register leaves it alone, and fails with ErrConflict and a *clusterparts.FieldError.
//
// f may be nil. Otherwise f runs each time that the key has been put, as in [Store.Lead], and the key stays until f has
// returned. The errors and the retries are those of Lead too.
func (s *Store) Register(
	ctx context.Context, key string, value []byte, f func(context.Context, *Held) error, opts ...HoldOption,
) error {
	return registerUntilDone(ctx, s, key, value, f, opts)
}

// Register is [Store.Register].
func (r *Remote) Register(
	ctx context.Context, key string, value []byte, f func(context.Context, *Held) error, opts ...HoldOption,
) error {
	return registerUntilDone(ctx, r, key, value, f, opts)
}

func registerUntilDone(
	ctx context.Context, s host, key string, value []byte, f func(context.Context, *Held) error, opts []HoldOption,
) error {
	ttl, err := collectHoldOptions("Register", opts)
	if err != nil {
		return err
	}

	if f == nil {
		f = func(ctx context.Context, _ *Held) error {
			<-ctx.Done()
			return nil
		}
	}

	value = slices.Clone(value) // each registration uses it again
	var last *Held
	var created Revision // when this call has last created the key
	acquire := func(ctx context.Context) (_ *Held, err error) {
		if last != nil { // after an outage a new leader gives the lost lease, and so the key, a whole TTL again
			if err := last.lease.Revoke(ctx); err != nil {
				return nil, err
			}
		}

		if err := awaitAbsence(ctx, s, key, created); err != nil {
			return nil, err
		}

		last, err = registerOnce(ctx, s, key, value, ttl)
		if err == nil {
			created = last.contender.Token
		}
		return last, err
	}

	defer func() { removeStrayKey(ctx, s, key, created) }()
	return holdUntilDone(ctx, s, f, holding{
		name:     key,
		acquire:  acquire,
		lost:     "a registered key is lost; putting it back",
		noQuorum: "the work of a registered key has found no quorum; registering again",
		failed:   "cannot register a key; retrying",
	})
}

func registerOnce(ctx context.Context, s host, key string, value []byte, ttl time.Duration) (*Held, error) {
	lease, err := s.grantForLock(ctx, ttl)
	if err != nil {
		return nil, err
	}

	h := &Held{lease: lease, lifetime: lock.NewLifetime(), contender: lock.Contender{Key: key, Lease: int64(lease.id)}}
	h.contender.Token, err = h.joinQueue(ctx, value)
	if err != nil {
		lease.revokeInBackground()
		return nil, err
	}

	h.since = h.contender.Token
	return h.beginOwnership()
}

// removeStrayKey deletes the caller's key if it was taken off its lease just before the end. It reads locally, so that
// a stop without a quorum does not wait.
func removeStrayKey(ended context.Context, s host, key string, created Revision) {
	if created == 0 {
		return
	}

	ctx, cancel := context.WithTimeout(context.WithoutCancel(ended), s.retryPause())
	defer cancel()

	if kv, err := s.Get(ctx, key, Local()); err == nil && kv.Lease == 0 && kv.Create == created {
		_, _ = writeSingleKey(ctx, s, "Delete", DeleteKey, key, nil, []WriteOption{IfRevision(kv.Mod)}) // or it stays
	}
}

// awaitAbsence deletes the key only if the caller has created it, and it is on no lease. Two live processes with one
// name would otherwise take it from each other for ever.
func awaitAbsence(ctx context.Context, s host, key string, created Revision) error {
	for isLogged := false; ; isLogged = true {
		existing, err := s.Get(ctx, key)
		switch {
		case errors.Is(err, ErrNotFound):
			return nil
		case err != nil:
			return err
		case existing.Lease == 0 && existing.Create == created:
			_, err := writeSingleKey(ctx, s, "Delete", DeleteKey, key, nil, []WriteOption{IfRevision(existing.Mod)})
			return err
		case existing.Lease == 0 && existing.Expires.IsZero():
			reason := fmt.Sprintf("is %.200q, which exists without a lease or a TTL; delete it, or use another", key)
			return wrapErrors(argumentError("Register", "key", reason), ErrConflict)
		}

		if !isLogged {
			s.lifecycle().log.Warn("the key to register exists; waiting until it goes", "name", key)
		}
		if err := awaitChangeOfLifetime(ctx, s, existing); err != nil {
			return err
		}
	}
}

// awaitChangeOfLifetime returns when a key has gone or changed its lease. A key can lose its expiry without that, so
// one that has an expiry is left after a while.
func awaitChangeOfLifetime(ctx context.Context, s host, kv KV) error {
	waiting := ctx
	if kv.Lease == 0 {
		var cancel context.CancelFunc
		waiting, cancel = context.WithTimeout(ctx, 10*s.retryPause())
		defer cancel()
	}

	err := s.awaitDeparture(waiting, lock.Contender{Key: kv.Key, Token: kv.Create, Lease: int64(kv.Lease)})
	if waiting.Err() != nil {
		return ctx.Err()
	}
	return err
}
