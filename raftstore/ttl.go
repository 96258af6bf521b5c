package raftstore

import (
	"context"
	"fmt"
	"time"
)

// TTL makes a key expire after d, which must be positive. It needs no lease, and cannot be combined with one.
// [KV.Expires] has the resulting time, which holds across elections, restarts and restores. From then on no
// linearizable read and no condition finds the key, and watchers see a deletion. A [Local] read finds the key until its
// replica has applied the deletion, so without a quorum it keeps finding it.
//
// A later put keeps the expiry, or the lease, if it depends on the key: if it has a condition on the key, such as
// [IfRevision], or comes from an Update that has read the key. Any other put clears both. [KeepTTL] and [NoTTL]
// override that for the expiry, [OnLease] for the lease, and a TTL replaces either. In a [Txn], only Op.KeepLease keeps
// a lease.
//
// TTLs go by the wall clocks of the voters. A write with a TTL waits for a new reading of the clocks, but a node with
// many concurrent such writes reuses one for 50 ms. While most of the clocks are right, no key expires early. If a
// quorum needs a clock that is wrong by more than a second, the leader goes by the time on which a quorum last agreed
// in its term, if this clock was outvoted then. Otherwise the clocks are in dispute. A TTL of ten times their
// difference or more then counts from the later one, and a shorter one fails with [ErrClockSkew]. So does a call that
// depends on a key which has expired by only one of them, except for a plain Delete and for watches, which still show
// it. A single voter trusts its own clock. Slow links delay the expiry by up to two round trips. A TTL starts during
// the call, so an election may use up a part of it.
//
// Keys are deleted in the order of their expiry. After very many have expired together, a call that reads one of them
// may wait for seconds, and a plain put continues its [KV.Version].
//
// Writes with TTL, KeepTTL or NoTTL fail with ErrVersion while a node runs that does not support them.
func TTL(d time.Duration) WriteOption { return ttlOption(d) }

type ttlOption time.Duration

func (d ttlOption) applyToWrite(o *writeOptions) { o.ttl, o.hasTTL = time.Duration(d), true }

// atMostTTL reports whether opts is empty or a single valid TTL, and returns that TTL.
func atMostTTL(opts []WriteOption) (time.Duration, bool) {
	if len(opts) != 1 {
		return 0, len(opts) == 0
	}
	d, isTTL := opts[0].(ttlOption)
	return time.Duration(d), isTTL && d > 0
}

// KeepTTL makes a put keep the key's expiry, if it has one. See [TTL].
func KeepTTL() WriteOption { return writeOption(func(o *writeOptions) { o.keepTTL = true }) }

// NoTTL makes a put clear the key's expiry. See [TTL].
func NoTTL() WriteOption { return writeOption(func(o *writeOptions) { o.noTTL = true }) }

// Touch sets a key's expiry by [TTL], which detaches it from any lease, or clears it by [NoTTL]. The value stays, and
// watchers see a put. Errors: ErrNotFound, and the errors of [Store.Put].
func (s *Store) Touch(ctx context.Context, key string, opts ...WriteOption) (Revision, error) {
	return touchKey(ctx, s, key, opts)
}

// Touch is [Store.Touch].
func (r *Remote) Touch(ctx context.Context, key string, opts ...WriteOption) (Revision, error) {
	return touchKey(ctx, r, key, opts)
}

func touchKey(ctx context.Context, h host, key string, opts []WriteOption) (Revision, error) {
	t, err := singleKeyTxn("Touch", Op{Kind: PutKey, Key: key, Keep: true}, opts)
	if err != nil {
		return 0, err
	}

	put := &t.Then[0]
	if put.TTL == 0 && !put.NoTTL {
		return 0, argumentError("Touch", "WriteOption", "TTL or NoTTL is required")
	}
	put.KeepLease = put.NoTTL && !put.detaches

	out, err := h.commitWrite(ctx, t)
	return out.rev, err
}

// keyLifetime is what a write says about the lease and the expiry of its key.
type keyLifetime struct {
	lease          LeaseID
	ttl            time.Duration
	keepTTL, noTTL bool
}

func (o *Op) lifetime() keyLifetime { return keyLifetime{o.Lease, o.TTL, o.KeepTTL, o.NoTTL} }

func (o *Op) setLifetime(l keyLifetime) {
	o.Lease, o.TTL, o.KeepTTL, o.NoTTL = l.lease, l.ttl, l.keepTTL, l.noTTL
}

func (l keyLifetime) mentionsTTL() bool { return l.ttl != 0 || l.keepTTL || l.noTTL }

// checkTTL returns what is wrong with the TTL of an operation of that kind, or "".
func (l keyLifetime) checkTTL(kind Kind) string {
	switch {
	case !l.mentionsTTL():
		return ""
	case kind != PutKey && (kind != AddKey || l.ttl == 0):
		return "needs a put; an add takes TTL, but neither KeepTTL nor NoTTL"
	case l.ttl < 0:
		return fmt.Sprintf("is %v; must be positive", l.ttl)
	case l.keepTTL && l.noTTL, l.ttl != 0 && (l.keepTTL || l.noTTL):
		return "TTL, KeepTTL and NoTTL exclude each other"
	case l.lease != 0:
		return "cannot be combined with a lease"
	}
	return ""
}
