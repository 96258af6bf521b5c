package raftstore

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/clusterparts/clusterparts/raftstore/internal/admission"
	"github.com/clusterparts/clusterparts/raftstore/internal/mvcc"
	"github.com/clusterparts/clusterparts/raftstore/internal/wallclock"
)

// WriteOption adds a condition, a TTL or a lease to a write.
type WriteOption interface{ applyToWrite(*writeOptions) }

type writeOptions struct {
	keyLifetime
	hasTTL      bool // tells TTL(0) from no option
	hasLease    bool // likewise for OnLease(0)
	conds       []Cond
	ifRevisions []Revision // from IfRevision and IfAbsent
}

type writeOption func(*writeOptions)

func (f writeOption) applyToWrite(o *writeOptions) { f(o) }

// If makes a write depend on conditions on any keys, for example on [Held.Fence]. If a condition does not hold, the
// write fails with ErrConflict.
func If(conds ...Cond) WriteOption {
	own := slices.Clone(conds) // the option outlives this call, and a Tx keeps the conditions until it commits
	for i := range own {
		own[i].Bytes = slices.Clone(own[i].Bytes)
		if r := own[i].Range; r != nil {
			own[i].Range = new(*r)
		}
	}

	return writeOption(func(o *writeOptions) {
		for _, c := range own {
			if c.IsFence { // a conflict names the first failure, and a lost fence must not look like one to retry
				o.conds = slices.Insert(o.conds, 0, c)
			} else {
				o.conds = append(o.conds, c)
			}
		}
	})
}

// IfRevision requires that the key was last put at revision r, or is absent if r is 0. Only [Store.Put],
// [Store.Delete] and the other writes of a single key accept this option, and only once.
func IfRevision(r Revision) WriteOption {
	return writeOption(func(o *writeOptions) { o.ifRevisions = append(o.ifRevisions, r) })
}

// IfAbsent requires that the key does not exist. IfAbsent is the same as IfRevision(0).
func IfAbsent() WriteOption { return IfRevision(0) }

// OnLease attaches the key to a lease: the key is deleted when the lease ends. OnLease(0) detaches it. Without this
// option and without a [TTL], a put that depends on the key keeps its lease, and any other put detaches it. Calls that
// put nothing refuse a lease.
func OnLease(id LeaseID) WriteOption {
	return writeOption(func(o *writeOptions) { o.lease, o.hasLease = id, true })
}

// replacesLease reports whether the options say what becomes of a key's lease.
func (o *writeOptions) replacesLease() bool { return o.hasLease || o.hasTTL }

// collectWriteOptions applies the options of a call. key is "" unless the call writes exactly one key. Options that do
// not apply are refused, because ignoring them would write more than the caller intended.
func collectWriteOptions(call, key string, kind Kind, opts []WriteOption) (writeOptions, error) {
	if len(opts) == 0 {
		return writeOptions{}, nil // without an allocation
	}

	var o writeOptions
	var err error
	for _, f := range opts {
		if f == nil {
			return o, argumentError(call, "WriteOption", "is nil")
		}
		f.applyToWrite(&o)
	}

	switch {
	case len(o.ifRevisions) > 1:
		err = argumentError(call, "WriteOption",
			"IfRevision and IfAbsent exclude each other, and may be given only once")
	case len(o.ifRevisions) == 1 && key == "":
		err = argumentError(call, "WriteOption", "IfRevision and IfAbsent require a write of a single key")
	case len(o.ifRevisions) == 1:
		o.conds = append(o.conds, Cond{Key: key, Field: Mod, Number: o.ifRevisions[0]})
	}

	if o.lease != 0 && kind == DeleteKey {
		err = errors.Join(err, argumentError(call, "WriteOption", "OnLease needs a put"))
	}
	if o.hasTTL && o.ttl == 0 {
		err = errors.Join(err, argumentError(call, "TTL", "is 0s; must be positive"))
	}
	if reason := o.checkTTL(kind); reason != "" {
		err = errors.Join(err, argumentError(call, "TTL", reason))
	}

	return o, err
}

// Put sets a key and returns the new revision. Errors: ErrConflict, ErrNoLease, ErrTooLarge, ErrQuota, and the errors
// of [Store.Txn].
func (s *Store) Put(ctx context.Context, key string, value []byte, opts ...WriteOption) (Revision, error) {
	ttl, isSimple := atMostTTL(opts)
	if !isSimple || mvcc.CheckKey(key) != "" || len(value) > defaultTxnLimit {
		return writeSingleKey(ctx, s, "Put", PutKey, key, value, opts)
	}

	s.yieldToStarved(ctx, key)

	// Nothing is left to validate, and building and converting a Txn would cost more than the rest of the call.
	if ttl != 0 {
		return s.putWithTTL(ctx, key, value, ttl)
	}
	return s.proposePut(ctx, &mvcc.Txn{Then: []mvcc.Op{{Kind: mvcc.PutKey, Key: key, Value: value}}})
}

func (s *Store) proposePut(ctx context.Context, put *mvcc.Txn) (Revision, error) {
	work := admission.Work{Bytes: len(put.Then[0].Key) + len(put.Then[0].Value)}
	out, err := s.writes.propose(ctx, proposal{Work: work}, func() []byte { return mvcc.EncodeTxn(put) })
	return out.Rev, err
}

// putWithTTL needs valid arguments. It is apart from Put because its transaction escapes to the heap.
func (s *Store) putWithTTL(ctx context.Context, key string, value []byte, ttl time.Duration) (Revision, error) {
	put := mvcc.Txn{Then: []mvcc.Op{{Kind: mvcc.PutKey, Key: key, Value: value, Expiry: wallclock.Add(0, ttl)}}}
	if _, err := s.prepareExpiries(ctx, &put); err != nil { // the put reads no key, so it has no cutoff
		return 0, err
	}

	return s.proposePut(ctx, &put)
}

// Delete deletes a key and returns the store's revision afterwards. Deleting a missing key changes nothing and is not
// an error. Errors: the same as for [Store.Put].
func (s *Store) Delete(ctx context.Context, key string, opts ...WriteOption) (Revision, error) {
	return writeSingleKey(ctx, s, "Delete", DeleteKey, key, nil, opts)
}

// writeSingleKey implements Put and Delete. call is the method's name, for errors.
func writeSingleKey(
	ctx context.Context, h host, call string, kind Kind, key string, value []byte, opts []WriteOption,
) (Revision, error) {
	t, err := singleKeyTxn(call, Op{Kind: kind, Key: key, Value: value}, opts)
	if err != nil {
		return 0, err
	}
	if kind == PutKey && !t.Then[0].detaches && testsKey(t.If, key) && !requiresAbsence(t.If, key) {
		return putKeepingLease(ctx, h, t)
	}

	out, err := h.commitWrite(ctx, t)
	return out.rev, err
}

// singleKeyTxn returns the transaction that runs op with the options of a call.
func singleKeyTxn(call string, op Op, opts []WriteOption) (*Txn, error) {
	if bad := mvcc.CheckKey(op.Key); bad != "" {
		return nil, argumentError(call, "key", bad)
	}
	o, err := collectWriteOptions(call, op.Key, op.Kind, opts)
	if err != nil {
		return nil, err
	}

	op.detaches = o.replacesLease()
	op.setLifetime(o.keyLifetime)
	return &Txn{If: o.conds, Then: []Op{op}}, nil
}

// DeleteRange deletes the keys of a range in one revision and returns their number. DeleteRange refuses a Limit, and
// all options except If. Errors: the same as for [Store.Put].
func (s *Store) DeleteRange(ctx context.Context, r Range, opts ...WriteOption) (int, Revision, error) {
	return deleteRange(ctx, s, r, opts)
}

func deleteRange(ctx context.Context, h host, r Range, opts []WriteOption) (int, Revision, error) {
	o, err := collectWriteOptions("DeleteRange", "", DeleteKey, opts)
	if err != nil {
		return 0, 0, err
	}
	out, err := h.commitWrite(ctx, &Txn{If: o.conds, Then: []Op{{Kind: DeleteKey, Range: &r}}})
	return out.deleted, out.rev, err
}

func (s *Store) commitWrite(ctx context.Context, t *Txn) (writeOutcome, error) {
	return s.commitOnce(ctx, mvcc.Ticket{}, t)
}

// commitOnce is commitWrite for a transaction that may have a client's ticket.
func (s *Store) commitOnce(ctx context.Context, ticket mvcc.Ticket, t *Txn) (writeOutcome, error) {
	if isUpdate := t.Then[0].Kind == Nested; !isUpdate { // an Update has waited for its turn
		s.yieldTxnToStarved(ctx, t)
	}

	out, err := s.proposeTxn(ctx, ticket, t)
	if only := &t.Then[0]; errors.Is(err, ErrClockSkew) && only.Kind == DeleteKey && only.Key != "" && len(t.If) == 0 {
		// The key is gone afterwards whichever clock is right, and a session must be possible to end.
		deletion, _ := t.validateAndConvert() // it has passed that
		out, err = s.writes.proposeEncoded(ctx, proposal{Work: t.work(), ticket: ticket}, mvcc.EncodeTxn(deletion))
	}

	w := writeOutcome{rev: out.Rev}
	if err == nil {
		only := &out.Res.Ops[0]
		w.deleted = only.Count
		if t.Then[0].Kind == AddKey && len(only.Read) == 1 {
			w.sum, _ = mvcc.ParseNumber(only.Read[0].Value())
		}
		if only.Txn != nil && !only.Txn.Succeeded {
			w.failedCond, w.oldest = only.Txn.FailedCond+1, s.node.fsm.View().Floor
		}
	}
	return w, err
}

// Txn runs a transaction. A failed condition is reported in Succeeded, not as an error.
//
// These errors mean that nothing was applied: *clusterparts.FieldError, ErrNoLease, ErrNotFound (Op.Keep,
// Op.KeepLease), ErrFuture and *CompactedError (Op.At), ErrNotNumber and ErrOverflow (AddKey), ErrVersion (see [TTL]),
// ErrClockSkew, ErrTooLarge, ErrQuota and ErrOverloaded. If ctx ends first, its error is joined with ErrUnknownOutcome
// if the transaction may still be applied, and with ErrNoLeader if not. If the store stops first, the error is the
// reason, joined with ErrUnknownOutcome if the transaction may still be applied; likewise ErrDiskFull.
//
// The package comment has the limits on a transaction's ranges and result. A result above its limit is dropped after
// the transaction has run: see [ErrResultTooLarge].
func (s *Store) Txn(ctx context.Context, t Txn) (TxnResult, error) {
	s.yieldTxnToStarved(ctx, &t)

	slots, err := s.writes.results.acquire(ctx, s.node.fsm.View(), &t)
	if err != nil {
		return TxnResult{}, err
	}
	defer s.writes.results.release(slots)

	out, err := s.proposeTxn(ctx, mvcc.Ticket{}, &t)
	if errors.Is(err, ErrConflict) {
		err = nil
	}
	if err != nil {
		return TxnResult{}, err
	}
	return t.convertResult(out.Res), nil
}

func (s *Store) proposeTxn(ctx context.Context, ticket mvcc.Ticket, t *Txn) (mvcc.Outcome, error) {
	out, err := s.attemptTxn(ctx, ticket, t, false)
	if errors.Is(err, errKeyDue) {
		return s.attemptTxn(ctx, ticket, t, true)
	}
	return out, err
}

// attemptTxn may fail with errKeyDue, unless this replica is known to have caught up since the call began.
func (s *Store) attemptTxn(ctx context.Context, ticket mvcc.Ticket, t *Txn, hasCaughtUp bool) (mvcc.Outcome, error) {
	e, err := t.validateAndConvert()
	if err == nil {
		err = checkSize(t.measure().valueBytes, s.writes.opLimit())
	}
	if err == nil {
		err = s.checkScans(ctx, e)
	}
	if err != nil {
		return mvcc.Outcome{}, err
	}

	cutoff, err := s.prepareExpiries(ctx, e)
	if err != nil {
		return mvcc.Outcome{}, err
	}
	if hasCaughtUp {
		cutoff = 0
	}

	// A stored value that is written again costs each replica as much memory as a new one.
	about := proposal{Work: t.work(), ticket: ticket}
	about.Bytes += int(min(s.node.fsm.View().KeptBytes(e), maxWindow))

	out, err := s.writes.propose(ctx, about, func() []byte { return mvcc.EncodeTxnUnlessDue(e, cutoff) })
	if out.Res == nil {
		return out, err
	}

	if err := t.checkResultSize(out); err != nil {
		return mvcc.Outcome{}, err
	}
	if out.Status == mvcc.Conflict {
		err = &ConflictError{t.If[out.Res.FailedCond]}
	}

	return out, err
}

// RaiseTxnLimit lets this node's callers and clients write transactions, and so values, of up to the given number of
// bytes when encoded. The limit is 1 MiB after Open and is never lowered, so each user of a store can ask for the limit
// that it needs. Every node applies the transactions that another node has accepted. A large write delays all other
// writes while it is replicated. Errors: *clusterparts.FieldError if bytes is not 1 to [MaxTxnLimit].
func (s *Store) RaiseTxnLimit(bytes int) error {
	// stored: v0.2.0. Until a log of that release has switched its version, at most 3 MiB apply: see opLimit.
	if bytes < 1 || bytes > MaxTxnLimit {
		return argumentError("RaiseTxnLimit", "bytes", fmt.Sprintf("is %d; must be 1 to %d", bytes, MaxTxnLimit))
	}
	limit := &s.writes.raisedLimit
	for old := limit.Load(); int64(bytes) > old && !limit.CompareAndSwap(old, int64(bytes)); {
		old = limit.Load()
	}
	return nil
}

// Compact discards the history before revision r, which stays readable. The store also compacts automatically: see
// [Config.HistoryBytes]. Errors: [CompactedError] if r is at or below the last compaction, ErrFuture if it is above the
// store's revision, and the errors of [Store.Put].
func (s *Store) Compact(ctx context.Context, r Revision) error {
	_, err := s.writes.proposeEncoded(ctx, proposal{}, mvcc.EncodeCompact(r))
	return err
}

// AdvanceRevision raises the store's revision to r and compacts everything before it. The keys keep their revisions. If
// the store has reached r already, nothing changes. AdvanceRevision is meant for data that was copied from another
// store: a client that resumes a watch with a revision of the other store is then told to read again. [Restore]
// does the same for a backup.
//
// Errors: *clusterparts.FieldError if r is above 2^62, and the errors of [Store.Put].
func (s *Store) AdvanceRevision(ctx context.Context, r Revision) error {
	if r > mvcc.MaxAdvance {
		return argumentError("AdvanceRevision", "r", fmt.Sprintf("is %d; must be at most 2^62", r))
	}

	v, err := s.reads.linearizableView(ctx)
	if err != nil {
		return err
	}
	// stored: v0.2.0
	if v.Version < mvcc.TicketVersion {
		return fmt.Errorf("%w: AdvanceRevision needs all nodes to be upgraded", ErrVersion)
	}

	_, err = s.writes.proposeEncoded(ctx, proposal{}, mvcc.EncodeAdvance(r))
	return err
}
