package raftstore

import (
	"context"
	"errors"
	"fmt"
	"strconv"

	"github.com/clusterparts/clusterparts/raftstore/internal/mvcc"
)

// Add atomically adds delta to a counter, and returns its new value. A counter is a key whose value is a decimal int64;
// [KV.Int] reads it. An absent key counts as 0. [TTL] and [OnLease] apply only if Add creates the key; an existing key
// keeps its expiry and its lease. Concurrent adds never conflict. To get the expiry too, use [AddKey] in a [Txn].
//
// Errors: ErrNotNumber and ErrOverflow, after which nothing has changed; ErrVersion, as for [TTL]; and the errors of
// [Store.Put]. After ErrUnknownOutcome, a retry may count twice.
func (s *Store) Add(ctx context.Context, key string, delta int64, opts ...WriteOption) (int64, error) {
	return addToKey(ctx, s, key, delta, opts)
}

// Add is [Store.Add].
func (r *Remote) Add(ctx context.Context, key string, delta int64, opts ...WriteOption) (int64, error) {
	return addToKey(ctx, r, key, delta, opts)
}

func addToKey(ctx context.Context, h host, key string, delta int64, opts []WriteOption) (int64, error) {
	t, err := singleKeyTxn("Add", Op{Kind: AddKey, Key: key, Delta: delta}, opts)
	if err != nil {
		return 0, err
	}

	out, err := h.commitWrite(ctx, t)
	return out.sum, err
}

// Add is [Store.Add] as a read and a put, so it conflicts with concurrent writes of the key. Errors: ErrNotNumber,
// ErrOverflow, and the errors of [Tx.Get] other than ErrNotFound.
func (t *Tx) Add(key string, delta int64, opts ...WriteOption) (int64, error) {
	var n int64
	old, err := t.Get(key)
	exists := err == nil
	if exists {
		n, err = old.Int()
	}
	if err != nil && !errors.Is(err, ErrNotFound) {
		return 0, err
	}

	sum, ok := mvcc.AddNumbers(n, delta)
	if !ok {
		return 0, counterError(ErrOverflow, key)
	}

	put, isPending := t.writes[key]
	if !exists || !isPending {
		put = Op{Kind: PutKey, Key: key, KeepLease: exists}
	}
	put.Value = strconv.AppendInt(nil, sum, 10)

	t.addConditionalWrite(put, opts)
	if exists { // of the options, only the conditions apply
		t.addToWriteSet(put)
	}
	return sum, nil
}

// Int returns the value of a counter: see [Store.Add]. Errors: ErrNotNumber.
func (kv KV) Int() (int64, error) {
	n, ok := mvcc.ParseNumber(kv.Value)
	if !ok {
		return 0, counterError(ErrNotNumber, kv.Key)
	}
	return n, nil
}

func counterError(kind error, key string) error { return fmt.Errorf("%w: key %.200q", kind, key) }
