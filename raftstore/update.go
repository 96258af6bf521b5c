package raftstore

import (
	"cmp"
	"context"
	"errors"
	"iter"
	"math/rand/v2"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/internal/sorting"
	"github.com/clusterparts/clusterparts/raftstore/internal/mvcc"
)

// updateTries bounds how often Update runs its function.
const updateTries = 32

// Tx is the optimistic transaction that [Store.Update] passes to its function. A Tx is not safe for concurrent use.
type Tx struct {
	reader  revisionReader
	conds   []Cond             // true while nothing that was read has changed
	readSet map[mvcc.Span]bool // the spans in conds; a single key has only Lo
	fences  []Cond             // from the If options of Put
	writes  map[string]Op
	order   []string
	err     error // from Put or Range; returned by Update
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
		t.addToReadSet(mvcc.Span{Lo: key}, Absent(key))
		return KV{}, &NotFoundError{key}
	}

	t.addToReadSet(mvcc.Span{Lo: key}, Cond{Key: key, Number: found.Mod})
	return found, nil
}

// addToReadSet adds the condition that guards a read. One per span is enough, because all reads use the same revision.
func (t *Tx) addToReadSet(sp mvcc.Span, c Cond) {
	if !t.readSet[sp] {
		t.readSet[sp], t.conds = true, append(t.conds, c)
	}
}

// Range yields the keys of a range as of the transaction's revision, merged with the writes that it made before the
// loop (see [Tx.Get]). Any concurrent change in the range, including a new key, is a conflict. An invalid range yields
// nothing, and Update returns the error.
func (t *Tx) Range(r Range) iter.Seq[KV] {
	return func(yield func(KV) bool) {
		if err := r.validateForCall("Tx"); err != nil {
			t.err = errors.Join(t.err, err)
			return
		}

		sp := r.toKeySpan()
		t.addToReadSet(sp, Cond{Range: &Range{From: sp.Lo, To: sp.Hi}, unchanged: true, Number: t.Revision()})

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

		sorting.Func(own, func(a, b Op) int { return order(a.Key, b.Key) })
		n, more := 0, true
		give := func(kv KV) {
			n++
			more = yield(kv) && (r.Limit <= 0 || n < r.Limit)
		}

		giveOwn := func() {
			if o := own[0]; o.Kind == PutKey {
				give(o.uncommittedKV(r.KeysOnly))
			}
			own = own[1:]
		}

		t.reader.walkRange(r, func(was KV) bool {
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

// Delete deletes a key when the transaction is committed.
func (t *Tx) Delete(key string) { t.addToWriteSet(Op{Kind: DeleteKey, Key: key}) }

// DeleteIf is Delete with conditions, which work as in [Tx.Put].
func (t *Tx) DeleteIf(key string, opts ...WriteOption) {
	t.addConditionalWrite(Op{Kind: DeleteKey, Key: key}, opts)
}

func (t *Tx) addConditionalWrite(op Op, opts []WriteOption) {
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
		return
	}

	t.fences = append(t.fences, o.conds[:n]...)
	for _, c := range o.conds[n:] {
		t.addToReadSet(mvcc.Span{Lo: key}, c)
	}

	if op.Kind == PutKey && o.keyLifetime == (keyLifetime{}) {
		o.keyLifetime = t.impliedLifetime(key)
	}
	op.setLifetime(o.keyLifetime)
	t.addToWriteSet(op)
}

func (t *Tx) addToWriteSet(o Op) {
	if _, again := t.writes[o.Key]; !again {
		t.order = append(t.order, o.Key)
	}
	t.writes[o.Key] = o
}

// Update runs f and commits its writes if nothing that f read has changed. Otherwise Update runs f again, up to 32
// times, and then returns ErrConflict, so f must have no side effects outside the Tx. All reads use one revision, which
// includes every write acknowledged before Update began. If f returns an error, nothing is written.
//
// An If option is checked at commit, and fails with ErrConflict without a retry. OnLease, TTL, KeepTTL and NoTTL apply
// to all puts that have none of them. Other options are refused. Errors: the same as for [Store.Put]; ErrConflict
// joined with ctx's error if ctx ends between two attempts.
func (s *Store) Update(ctx context.Context, f func(*Tx) error, opts ...WriteOption) (Revision, error) {
	return runUpdate(ctx, s, f, opts)
}

func runUpdate(ctx context.Context, h host, f func(*Tx) error, opts []WriteOption) (Revision, error) {
	o, err := collectWriteOptions("Update", "", PutKey, opts)
	if f == nil {
		err = errors.Join(err, argumentError("Update", "f", "is nil"))
	}
	if err != nil {
		return 0, err
	}

	began := time.Now()
	var conflict error
	for try := range updateTries {
		var rev Revision
		rev, conflict, err = tryUpdate(ctx, h, f, &o, began)
		if conflict == nil {
			return rev, err
		}

		switch err := h.lifecycle().sleepUnlessStopped(ctx,
			rand.N(retry.Delay(time.Millisecond, 256*time.Millisecond, try))); {
		case err != nil && h.lifecycle().isStopping():
			return 0, err
		case err != nil:
			return 0, wrapErrors(conflict, err)
		}
	}

	return 0, conflict
}

// tryUpdate runs f once. A conflict is worth another try, and an error is not.
func tryUpdate(
	ctx context.Context, h host, f func(*Tx) error, o *writeOptions, began time.Time,
) (_ Revision, conflict, err error) {
	reader, err := h.beginReads(ctx)
	if err != nil {
		return 0, nil, err
	}

	reader = &unexpiredReader{revisionReader: reader, host: h, ctx: ctx, began: began}
	tx := &Tx{reader: reader, writes: map[string]Op{}, readSet: map[mvcc.Span]bool{}}
	err = f(tx)
	err = cmp.Or(err, tx.err)
	var rev Revision

	isReadOnly := len(tx.writes) == 0 && len(o.conds) == 0
	if isReadOnly && err == nil {
		rev = tx.Revision()
	}

	switch failed := reader.readError(); { // f may have taken a failed read for an empty one
	case errors.As(failed, new(*CompactedError)), errors.Is(failed, errExpiredMeanwhile):
		return 0, wrapErrors(ErrConflict, failed), nil
	case failed != nil:
		return 0, nil, failed
	case err != nil || isReadOnly:
		return rev, nil, err
	}

	// Nesting separates failed fences (outer, final) from a changed read set (inner, retried).
	inner := Txn{If: tx.conds}
	for _, k := range tx.order {
		w := tx.writes[k]
		if w.Kind == PutKey && !w.KeepLease && w.lifetime() == (keyLifetime{}) {
			w.setLifetime(o.keyLifetime)
		}
		inner.Then = append(inner.Then, w)
	}

	out, err := h.commitWrite(ctx, &Txn{If: append(tx.fences, o.conds...), Then: []Op{{Kind: Nested, Txn: &inner}}})
	if err == nil && out.failedCond > 0 && out.failedCond <= len(inner.If) {
		return 0, &ConflictError{inner.If[out.failedCond-1]}, nil
	}

	return out.rev, nil, err
}

func (s *Store) beginReads(ctx context.Context) (revisionReader, error) {
	v, err := s.reads.linearizableView(ctx)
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
