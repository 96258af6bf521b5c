package raftstore

import (
	"context"
	"errors"
	"slices"
)

// A put that depends on its key keeps the key's lease. The state machine has no such rule, and its log entries must
// keep their meaning, so the caller sets Op.KeepLease. That needs the key to exist.

func testsKey(conds []Cond, key string) bool {
	return slices.ContainsFunc(conds, func(c Cond) bool { return c.span().Contains(key) })
}

func requiresAbsence(conds []Cond, key string) bool {
	return slices.ContainsFunc(conds, func(c Cond) bool {
		return c.Key == key && c.Field <= Version && c.Is == Equal && c.Number == 0
	})
}

// putKeepingLease commits a single put whose conditions may hold whether its key exists or not.
func putKeepingLease(ctx context.Context, h host, t *Txn) (Revision, error) {
	key := t.Then[0].Key
	replace := &Txn{If: t.If, Then: slices.Clone(t.Then)}
	replace.Then[0].KeepLease = true

	for {
		out, err := h.commitWrite(ctx, replace)
		if !errors.Is(err, ErrNotFound) {
			return out.rev, err
		}

		out, err = h.commitWrite(ctx, &Txn{If: append(slices.Clip(t.If), Absent(key)), Then: t.Then})
		conflict, isConflict := errors.AsType[*ConflictError](err)
		if wasCreated := isConflict && requiresAbsence([]Cond{conflict.Cond}, key); !wasCreated {
			return out.rev, err
		}
	}
}

// noteLease is called for each stored key that the transaction has read, and that its commit guards.
func (t *Tx) noteLease(kv *KV) {
	if kv.Lease != 0 {
		t.leases[kv.Key] = kv.Lease
	}
}

// takesDefaults reports whether a put gets the lifetime of Update's options.
func (t *Tx) takesDefaults(put *Op) bool {
	refusesLease := put.detaches && t.defaults.lease != 0
	return put.lifetime() == (keyLifetime{}) && !put.KeepLease && !refusesLease
}

// leaseAfter returns the lease that a key has after a put of the transaction.
func (t *Tx) leaseAfter(put *Op) LeaseID {
	switch {
	case put.KeepLease:
	case put.Lease != 0 || put.TTL != 0:
		return put.Lease
	case t.takesDefaults(put) && t.defaults.replacesLease():
		return t.defaults.lease
	case put.detaches:
		return 0
	}
	return t.leases[put.Key]
}

// keepLeases marks the puts that keep a lease.
func (t *Tx) keepLeases(conds []Cond) {
	for key, w := range t.writes {
		if w.Kind != PutKey || w.detaches || w.Lease != 0 || w.TTL != 0 {
			continue
		}

		if !t.readSet[key] && (testsKey(t.fences, key) || testsKey(conds, key)) { // only a read tells its lease
			stored := t.readKey(key, true)
			t.addToReadSet(Cond{Key: key, Number: stored.Mod})
			t.noteLease(&stored)
		}

		w.KeepLease = w.KeepLease || t.leases[key] != 0
		t.writes[key] = w
	}
}
