package raftstore

import (
	"context"
	"errors"

	"github.com/clusterparts/clusterparts"
)

// errElsewhere means that a node has not done a call, for a reason that need not hold on another node.
var errElsewhere = errors.New("raftstore: the node cannot serve the call now")

// What the state machine answers to a write with a ticket: see mvcc.StaleTicket and mvcc.ResultLost.
var (
	errStaleTicket = errors.New("raftstore: the store has dropped the write's receipt")
	errResultLost  = errors.New("raftstore: the transaction has run, but its result was lost with its server")
)

// wireSentinels are sent as bits, by their index. Add new ones at the end.
var wireSentinels = [...]error{
	errElsewhere, ErrUnknownOutcome, ErrConflict, ErrNotFound, ErrNoLease, ErrLeaseTaken, ErrLost, ErrHeld, ErrTooLarge,
	ErrQuota,
	ErrDiskFull, ErrFuture, ErrNotLeader, ErrDenied, ErrNoMajority, ErrVersion, errStaleTicket, errResultLost,
	ErrNotNumber, ErrOverflow, ErrNoStore, ErrResultTooLarge, ErrClockSkew, ErrOverloaded,
}

// errorForClient hides what concerns only the node: that it stops, or that its own context has ended.
func (s *Store) errorForClient(ctx context.Context, err error) error {
	hasContextEnded := errors.Is(err, context.Canceled) || ctx.Err() != nil && errors.Is(err, ctx.Err())
	isInterrupted := hasContextEnded || errors.Is(err, ErrNoLeader) ||
		s.life.isStopping() && errors.Is(err, s.life.stopReason())
	switch {
	case !isInterrupted:
		return err
	case errors.Is(err, ErrOverloaded): // only a client that knows this error sends a deadline
		return ErrOverloaded
	case errors.Is(err, ErrUnknownOutcome):
		return ErrUnknownOutcome
	}
	return errElsewhere
}

// remoteError is an error as it travels: its text, and all that errors.Is and errors.As can find in it.
type remoteError struct {
	text      string
	sentinels uint64
	notFound  *NotFoundError
	conflict  *ConflictError
	compacted *CompactedError
	field     *clusterparts.FieldError
}

func (e *remoteError) Error() string { return e.text }

func (e *remoteError) Unwrap() (all []error) {
	for _, typed := range [...]struct {
		isSet bool
		err   error
	}{
		{e.notFound != nil, e.notFound},
		{e.conflict != nil, e.conflict},
		{e.compacted != nil, e.compacted},
		{e.field != nil, e.field},
	} {
		if typed.isSet {
			all = append(all, typed.err)
		}
	}

	for i, sentinel := range wireSentinels {
		if e.sentinels&(1<<i) != 0 {
			all = append(all, sentinel)
		}
	}

	return all
}

func newRemoteError(err error) *remoteError {
	e := &remoteError{text: err.Error()}
	for i, sentinel := range wireSentinels {
		if errors.Is(err, sentinel) {
			e.sentinels |= 1 << i
		}
	}

	e.notFound, _ = errors.AsType[*NotFoundError](err)
	e.conflict, _ = errors.AsType[*ConflictError](err)
	e.compacted, _ = errors.AsType[*CompactedError](err)
	e.field, _ = errors.AsType[*clusterparts.FieldError](err)
	return e
}

// simplestForm is the very error that the node had, if it was not wrapped.
func (e *remoteError) simplestForm() error {
	if all := e.Unwrap(); len(all) > 0 && all[0].Error() == e.text {
		return all[0]
	}
	return e
}

func (w *wire) callError(err *error) {
	var e *remoteError
	if *err != nil {
		e = newRemoteError(*err)
	}
	wireOptional(w, &e, (*wire).remoteError)
	if w.isReading && e != nil {
		*err = e.simplestForm()
	}
}

func (w *wire) remoteError(e *remoteError) {
	w.text(&e.text)
	wireNumber(w, &e.sentinels)
	wireOptional(w, &e.notFound, func(w *wire, e *NotFoundError) { w.text(&e.Key) })
	wireOptional(w, &e.conflict, func(w *wire, e *ConflictError) { w.condition(&e.Cond) })
	wireOptional(w, &e.compacted, func(w *wire, e *CompactedError) { wireNumber(w, &e.Oldest) })

	wireOptional(w, &e.field, func(w *wire, e *clusterparts.FieldError) {
		w.text(&e.Object)
		w.text(&e.Path)
		w.text(&e.Reason)
	})
}
