package raftstore

import (
	"context"
	"fmt"

	"github.com/clusterparts/clusterparts/raftstore/internal/mvcc"
)

// checkScans rejects a transaction that would hold up the log. It must do so before the transaction is proposed: in the
// log, every replica has to evaluate the conditions, and to count the keys for a client's receipt.
func (s *Store) checkScans(ctx context.Context, t *mvcc.Txn) error {
	if !t.HasManyScans() {
		return nil
	}

	v, err := s.reads.linearizableView(ctx) // a replica that lags may lack most keys
	if err != nil {
		return err
	}
	if !v.CanAfford(t) {
		return fmt.Errorf("%w: the ranges of the transaction cover more than %d keys together",
			ErrTooLarge, v.ScanLimit())
	}
	return nil
}

// checkResultSize rejects the result of t before anything is copied from it.
func (t *Txn) checkResultSize(out mvcc.Outcome) error {
	budget := mvcc.ResultBudget{StoreSize: out.StoreSize}
	if !out.IsTruncated && t.spendResult(out.Res, &budget) {
		return nil
	}

	if !out.HasWritten {
		return fmt.Errorf("%w: %w: more than %d bytes", ErrTooLarge, ErrResultTooLarge, budget.Limit())
	}
	return appliedError{fmt.Errorf("%w: more than %d bytes; its writes were applied, at revision %d",
		ErrResultTooLarge, budget.Limit(), out.Rev)}
}

func (t *Txn) spendResult(r *mvcc.Result, budget *mvcc.ResultBudget) bool {
	ops := t.chosenBranch(r)
	for i := range r.Ops {
		own := &r.Ops[i]
		if !budget.Spend(own.Read, !ops[i].isKeysOnly()) || own.Txn != nil && !ops[i].Txn.spendResult(own.Txn, budget) {
			return false
		}
	}
	return true
}

// appliedError is the failure of a call whose writes were applied. It matches ErrUnknownOutcome, the only error after
// which callers reckon with writes, and errResultLost, so that a client does not send the call again.
type appliedError struct{ cause error }

func (e appliedError) Error() string   { return e.cause.Error() }
func (e appliedError) Unwrap() []error { return []error{e.cause, ErrUnknownOutcome, errResultLost} }

// A result refers to each of its keys from when its entry is applied until it is copied or sent. These bound that
// memory, to about 100 MB.
const (
	keysPerResultSlot = 256 // a smaller result costs no more than its call's goroutine, and takes no slot
	resultSlots       = 16 << 10
)

// resultLimiter makes transactions wait while those before them have many keys to return. One client can have
// 65,536 calls in progress, and one log entry thousands.
type resultLimiter struct {
	turn  chan struct{} // held while slots are taken, or two calls could each wait for the other's
	taken chan struct{}
}

func newResultLimiter() resultLimiter {
	return resultLimiter{turn: make(chan struct{}, 1), taken: make(chan struct{}, resultSlots)}
}

// acquire waits until t may run, and returns the slots to release. It fails only if ctx ends.
func (l resultLimiter) acquire(ctx context.Context, v *mvcc.View, t *Txn) (slots int, err error) {
	if t.measure().parts > maxTxnParts { // it is about to be rejected
		return 0, nil
	}

	slots = t.estimateKeysRead(v, resultSlots*keysPerResultSlot, 0) / keysPerResultSlot
	if slots == 0 {
		return 0, nil
	}

	select {
	case l.turn <- struct{}{}:
		defer func() { <-l.turn }()
	case <-ctx.Done():
		return 0, notStartedError{ctx.Err()}
	}

	for held := range slots {
		select {
		case l.taken <- struct{}{}:
		case <-ctx.Done():
			l.release(held)
			return 0, notStartedError{ctx.Err()}
		}
	}
	return slots, nil
}

func (l resultLimiter) release(slots int) {
	for range slots {
		<-l.taken
	}
}

// estimateKeysRead returns how many keys the reads of ranges may return, up to most. t need not be valid.
func (t *Txn) estimateKeysRead(v *mvcc.View, most, depth int) (n int) {
	for _, ops := range [...][]Op{t.Then, t.Else} {
		for i := 0; i < len(ops) && n < most; i++ {
			n += ops[i].estimateKeysRead(v, most-n, depth)
		}
	}
	return n
}

func (o *Op) estimateKeysRead(v *mvcc.View, most, depth int) int {
	r := o.Range
	if o.Query != nil && !o.Query.CountOnly {
		r = &o.Query.Range
	}

	switch {
	case o.Kind == Nested && o.Txn != nil && depth < mvcc.MaxDepth:
		return o.Txn.estimateKeysRead(v, most, depth+1)
	case o.Kind != GetKey || r == nil: // a deletion returns a key only once
		return 0
	case r.Limit > 0:
		most = min(most, r.Limit)
	}
	return v.CountRecords(r.toKeySpan(), most)
}
