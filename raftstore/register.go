package raftstore

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/clusterparts/clusterparts/raftstore/internal/lock"
)

// Register keeps a key in the store for as long as ctx lasts, as an entry in a list of live peers. The key has a lease
// of its own, so it goes 5 s after a crash, or after its [HoldTTL]. Register puts the key back after that lease is lost
// or the key is deleted. When ctx ends, Register removes the key and returns nil. While the key exists for somebody
// else, such as a process that has just crashed, Register logs a warning and waits.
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
	acquire := func(ctx context.Context) (_ *Held, err error) {
		if last != nil { // after an outage a new leader gives the lost lease, and so the key, a whole TTL again
			if err := last.lease.Revoke(ctx); err != nil {
				return nil, err
			}
		}

		last, err = registerOnce(ctx, s, key, value, ttl)
		return last, err
	}

	return holdUntilDone(ctx, s, f, holding{
		name:     key,
		acquire:  acquire,
		lost:     "a registered key is lost; putting it back",
		noQuorum: "the work of a registered key has found no quorum; registering again",
		failed:   "cannot register a key; retrying",
	})
}

func registerOnce(ctx context.Context, s host, key string, value []byte, ttl time.Duration) (*Held, error) {
	if err := awaitAbsence(ctx, s, key); err != nil {
		return nil, err
	}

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

// awaitAbsence never takes a key over, since two live processes with one name would take it from each other for ever.
func awaitAbsence(ctx context.Context, s host, key string) error {
	existing, err := s.Get(ctx, key)
	if errors.Is(err, ErrNotFound) {
		return nil
	}
	if err != nil {
		return err
	}

	s.lifecycle().log.Warn("the key to register exists; waiting until it goes", "name", key)
	return s.awaitDeparture(ctx, lock.Contender{Key: key, Token: existing.Create, Lease: int64(existing.Lease)})
}
