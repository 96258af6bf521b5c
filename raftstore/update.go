package raftstore

import (
	"bytes"
	"context"
	"errors"
	"iter"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts/raftstore/internal/mvcc"
)

// Tx is the optimistic transaction that [Store.Update] passes to its function. A Tx is not safe for concurrent use.
type Tx struct {
	reader  revisionReader
	conds   []Cond          // true while nothing that was read has changed
	readSet map[string]bool // the single keys in conds
	scans   map[scan]*Range // the ranges in conds
	fences  []Cond          // from the If options of Put
	writes  map[string]Op
	order   []string
	err     error // from Put or Range; returned by Update

	lifetime  keyLifetime // from the options of Update
	subject   string      // the key of the running ForKey
	followers []keyFollower
}

// Revision is the revision that the transaction reads at.
func (t *Tx) Revision() Revision { return t.reader.readRevision() }

// Get returns a key as of the transaction's revision, or the transaction's own write, which has no revisions yet.
// Errors: ErrNotFound, or *clusterparts.FieldError for an invalid key; in a client also the errors of [Store.Get].
func (t *Tx) Get(key string) (KV, error) {
	if bad := mvcc.CheckKey(key); bad != "" {
		return KV{}, argumentError("Tx", "key", bad)
	}

	if o, ok := t.writes[key]; ok {
		if o.Kind == DeleteKey {
			return KV{}, &NotFoundError{key}
		}
		return o.uncommittedKV(false), nil
	}

	found := t.reader.readKey(key, false)
	if err := t.reader.readError(); err != nil {
		return KV{}, err
	}

	if found.Key == "" {
		t.addToReadSet(Absent(key))
		return KV{}, &NotFoundError{key}
	}

	t.addToReadSet(Cond{Key: key, Number: found.Mod})
	return found, nil
}

// addToReadSet adds the condition that guards a read. One per key is enough, because all reads use the same revision.
func (t *Tx) addToReadSet(c Cond) {
	if !t.readSet[c.Key] {
		t.readSet[c.Key], t.conds = true, append(t.conds, c)
	}
}

// scan is a range that a transaction reads from one end.
type scan struct {
	span    mvcc.Span
	reverse bool
}

// through returns the part of the range up to and including a key.
func (s scan) through(key string) Range {
	if s.reverse {
		return Range{From: key, To: s.span.Hi}
	}
	return Range{From: s.span.Lo, To: key + "\x00"}
}

// guardScan extends the guard of a scan to a part that has been read.
func (t *Tx) guardScan(s scan, part Range) {
	guard := t.scans[s]
	if guard == nil {
		guard = new(part)
		t.scans[s], t.conds = guard, append(t.conds, Cond{Range: guard, unchanged: true, Number: t.Revision()})
	}

	guard.From = min(guard.From, part.From)
	if part.To == "" || guard.To != "" && part.To > guard.To {
		guard.To = part.To
	}
}

// Range yields the keys of a range as of the transaction's revision, merged with the writes that it made before the
// loop (see [Tx.Get]). Any concurrent change in the part that was read, including a new key, is a conflict. If the
// Limit is reached or the loop ends early, that part ends with the last key yielded. An invalid range yields
// nothing, and Update returns the error.
func (t *Tx) Range(r Range) iter.Seq[KV] {
	return func(yield func(KV) bool) {
		if err := r.validateForCall("Tx"); err != nil {
			t.err = errors.Join(t.err, err)
			return
		}

		sp := r.toKeySpan()
		read := scan{sp, r.Reverse}

		order := strings.Compare
		if r.Reverse {
			order = func(a, b string) int { return strings.Compare(b, a) }
		}

		var own []Op
		for key, o := range t.writes {
			if sp.Contains(key) {
				own = append(own, o)
			}
		}

		slices.SortFunc(own, func(a, b Op) int { return order(a.Key, b.Key) })
		n, more := 0, true
		give := func(kv KV) {
			n++
			t.guardScan(read, read.through(kv.Key))
			more = yield(kv) && (r.Limit <= 0 || n < r.Limit)
		}

		giveOwn := func() {
			if o := own[0]; o.Kind == PutKey {
				give(o.uncommittedKV(r.KeysOnly))
			}
			own = own[1:]
		}

		stored := r
		if r.Limit > 0 { // each own write can hide a key
			stored.Limit = max(r.Limit+len(own), 0)
		}

		t.reader.walkRange(stored, func(was KV) bool {
			hidden := false
			for more && len(own) > 0 && order(own[0].Key, was.Key) <= 0 {
				hidden = own[0].Key == was.Key
				giveOwn()
			}
			if more && !hidden {
				give(was)
			}
			return more
		})

		for more && len(own) > 0 {
			giveOwn()
		}
		if more {
			t.guardScan(read, Range{From: sp.Lo, To: sp.Hi})
		}
	}
}

// uncommittedKV returns the KV that a put will create, without revisions.
func (o *Op) uncommittedKV(keysOnly bool) KV {
	out := KV{Key: o.Key, Lease: o.Lease}
	if !keysOnly {
		out.Value = append([]byte{}, o.Value...)
	}
	return out
}

// Put sets a key when the transaction commits. Update returns ErrConflict without retrying if an If condition fails at
// commit, or if IfRevision or IfAbsent fails at the transaction's revision: waiting would not make them true.
func (t *Tx) Put(key string, value []byte, opts ...WriteOption) {
	t.addConditionalWrite(Op{Kind: PutKey, Key: key, Value: append([]byte{}, value...)}, opts)
}

// PutIfChanged is [Tx.Put], except that it leaves a key alone that has the value, the lease and the expiry already. The
// conditions are checked in any case. A TTL always counts as a change.
func (t *Tx) PutIfChanged(key string, value []byte, opts ...WriteOption) {
	was, err := t.Get(key)
	op, ok := t.applyOptions(Op{Kind: PutKey, Key: key, Value: append([]byte{}, value...)}, opts)
	_, isRewrite := t.writes[key] // whose expiry is not known yet

	keepsExpiry := op.TTL == 0 && (!op.NoTTL || was.Expires.IsZero())
	isUnchanged := err == nil && !isRewrite && bytes.Equal(value, was.Value) && op.Lease == was.Lease && keepsExpiry
	if ok && !isUnchanged {
		t.addToWriteSet(op)
	}
}

// Delete deletes a key when the transaction is committed.
func (t *Tx) Delete(key string) { t.addToWriteSet(Op{Kind: DeleteKey, Key: key}) }

// DeleteIf is Delete with conditions, which work as in [Tx.Put].
func (t *Tx) DeleteIf(key string, opts ...WriteOption) {
	t.addConditionalWrite(Op{Kind: DeleteKey, Key: key}, opts)
}

func (t *Tx) addConditionalWrite(op Op, opts []WriteOption) {
	if op, ok := t.applyOptions(op, opts); ok {
		t.addToWriteSet(op)
	}
}

// applyOptions adds the conditions to the transaction, and the lifetime to op. An error goes to Update.
func (t *Tx) applyOptions(op Op, opts []WriteOption) (_ Op, ok bool) {
	key := op.Key
	o, err := collectWriteOptions("Tx", key, op.Kind, opts)
	n := len(o.conds)
	if err == nil && len(o.ifRevisions) == 1 {
		n--
		if t.reader.readKey(key, true).Mod != o.ifRevisions[0] {
			err = &ConflictError{o.conds[n]}
		}
	}

	if err != nil {
		t.err = errors.Join(t.err, err)
		return op, false
	}

	t.fences = append(t.fences, o.conds[:n]...)
	for _, c := range o.conds[n:] {
		t.addToReadSet(c)
	}

	if op.Kind == PutKey && o.keyLifetime == (keyLifetime{}) {
		o.keyLifetime = t.impliedLifetime(key, o.conds)
	}
	op.setLifetime(o.keyLifetime)
	return op, true
}

func (t *Tx) addToWriteSet(o Op) {
	if _, again := t.writes[o.Key]; !again {
		t.order = append(t.order, o.Key)
	}
	t.writes[o.Key] = o
}

// Update runs f and commits its writes if nothing that f read has changed. Otherwise Update runs f again, so f must
// have no side effects outside the Tx. All reads use one revision, which includes every write acknowledged before
// Update began. If f returns an error, nothing is written.
//
// Updates that conflict take turns, within a node and among nodes and clients. So they do not fail or starve each
// other, as long as a run of f and its commit take under 3 s. If an Update still loses, other writes of the keys
// that it reads wait up to 250 ms for it. While others keep changing what f reads, Update tries until ctx's deadline,
// or 512 times without one. If only f itself does that, outside the Tx, Update returns ErrConflict after 32 runs. For a
// counter, [Store.Add] is much faster.
//
// An If option is checked at commit, and fails with ErrConflict without a retry. OnLease, TTL, KeepTTL and NoTTL apply
// to all puts that have none of them. Other options are refused. Errors: the same as for [Store.Put]; ErrConflict
// joined with ctx's error if ctx ends between two attempts.
func (s *Store) Update(ctx context.Context, f func(*Tx) error, opts ...WriteOption) (Revision, error) {
	return runUpdate(ctx, s, f, opts)
}

// buildCommit nests the transaction, which separates failed fences (outer, final) from a changed read set (inner,
// retried).
func (t *Tx) buildCommit(fences []Cond) *Txn {
	inner := Txn{If: t.conds}
	for _, k := range t.order {
		inner.Then = append(inner.Then, t.writes[k])
	}

	return &Txn{If: append(t.fences, fences...), Then: []Op{{Kind: Nested, Txn: &inner}}}
}

func (s *Store) beginReads(ctx context.Context, isRetry bool) (revisionReader, error) {
	if isRetry { // the replica has caught up for the first attempt
		return viewReader{s.node.fsm.View()}, nil
	}

	v, err := s.reads.linearizableView(ctx)
	if err != nil || v.ExpiringKeys() == 0 {
		return viewReader{v}, err
	}

	// Without a reading, timeOfDay goes by this node's clock. If that is behind, f would find keys that are due.
	if _, _, ok := s.expirer.clock.estimate(); !ok {
		_, err = s.expirer.clock.read(ctx)
	}
	return viewReader{v}, err
}

// viewReader reads the newest revision of a view, which compaction never takes away.
type viewReader struct{ view *mvcc.View }

func (r viewReader) readRevision() Revision { return r.view.Rev }
func (r viewReader) readError() error       { return nil }

func (r viewReader) readKey(key string, keysOnly bool) KV {
	if found := r.view.Get(key, r.view.Rev); found.Exists() {
		return copyKeyValue(found, keysOnly)
	}
	return KV{}
}

func (r viewReader) walkRange(keys Range, visit func(KV) bool) {
	r.view.Walk(keys.toKeySpan(), r.view.Rev, keys.Reverse, func(v mvcc.Version) bool {
		return visit(copyKeyValue(v, keys.KeysOnly))
	})
}
