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
	host    host
	ctx     context.Context // of the call of Update
	reader  revisionReader
	conds   []Cond              // true while nothing that was read has changed
	readSet map[string]bool     // the single keys in conds
	scans   map[scan]*scanGuard // the ranges in conds
	fences  []Cond              // from the If options of Put
	writes  map[string]Op
	order   []string
	err     error // from Put or Range; returned by Update

	// These belong to update_recheck.go.
	moves       int  // to a later revision
	futileMoves int  // since the last read that succeeded
	isStuck     bool // a move has failed

	defaults  writeOptions       // of Update, for the lifetime of its puts
	leases    map[string]LeaseID // of the stored keys that were read
	subject   string             // the key of the running ForKey
	followers []keyFollower

	putTerms map[indexedPut][]string // belongs to update_index.go
}

// Revision is the revision that the transaction reads at. In a client it rises if that revision is compacted while the
// function runs, and all that the function has read is still the same.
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
		return t.uncommittedKV(&o, false), nil
	}

	found := t.readKey(key, false)
	if err := t.reader.readError(); err != nil {
		return KV{}, err
	}

	if found.Key == "" {
		t.addToReadSet(Absent(key))
		return KV{}, &NotFoundError{key}
	}

	t.addToReadSet(Cond{Key: key, Number: found.Mod})
	t.noteLease(&found)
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

// after returns the part of the range that follows a key, and whether there is any.
func (s scan) after(key string) (_ Range, ok bool) {
	if s.reverse {
		return Range{From: s.span.Lo, To: key}, s.span.Lo < key
	}
	return Range{From: key + "\x00", To: s.span.Hi}, s.span.Contains(key + "\x00")
}

// scanGuard is the part of a scan that has been read.
type scanGuard struct {
	part Range
	keys int // that the store has in it
}

// guardScan extends the guard of a scan to a part that has been read, in which the store has so many keys.
func (t *Tx) guardScan(s scan, part Range, keys int) {
	guard := t.scans[s]
	if guard == nil {
		guard = &scanGuard{part: part}
		t.scans[s], t.conds = guard, append(t.conds, Cond{Range: &guard.part, unchanged: true, Number: t.Revision()})
	}

	guard.keys = max(guard.keys, keys) // all parts begin at the same end
	guard.part.From = min(guard.part.From, part.From)
	if part.To == "" || guard.part.To != "" && part.To > guard.part.To {
		guard.part.To = part.To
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

		t.newRangeWalk(r, yield).run()
	}
}

// rangeWalk is one loop over [Tx.Range].
type rangeWalk struct {
	tx    *Tx
	keys  Range
	scan  scan
	yield func(KV) bool

	walkPosition
	guarded walkPosition // as of the last key that was yielded
	lastKey string
	yielded int
	isOver  bool // the loop has ended, or reached the Limit
}

// walkPosition is how far a rangeWalk has merged the stored keys and the transaction's writes.
type walkPosition struct {
	own    []Op // the writes that are left
	stored int  // the number of stored keys that it has passed
}

func (t *Tx) newRangeWalk(r Range, yield func(KV) bool) *rangeWalk {
	w := &rangeWalk{tx: t, keys: r, scan: scan{r.toKeySpan(), r.Reverse}, yield: yield}
	for key, o := range t.writes {
		if w.scan.span.Contains(key) {
			w.own = append(w.own, o)
		}
	}

	slices.SortFunc(w.own, func(a, b Op) int { return w.compare(a.Key, b.Key) })
	w.guarded = w.walkPosition
	return w
}

func (w *rangeWalk) compare(a, b string) int {
	if w.scan.reverse {
		return strings.Compare(b, a)
	}
	return strings.Compare(a, b)
}

func (w *rangeWalk) run() {
	// When the transaction moves to a later revision, only what was yielded is known to be the same there.
	for moves := -1; moves != w.tx.moves && !w.isOver; {
		moves, w.walkPosition = w.tx.moves, w.guarded
		w.walkStored(moves)
		if !w.tx.moveIfCompacted() {
			w.tx.futileMoves = 0
		}

		for !w.isOver && w.tx.moves == moves && len(w.own) > 0 {
			w.yieldOwn()
		}
	}

	if !w.isOver {
		w.tx.guardScan(w.scan, Range{From: w.scan.span.Lo, To: w.scan.span.Hi}, w.stored)
	}
}

// walkStored goes on after the last key that was yielded, until the transaction has moved.
func (w *rangeWalk) walkStored(moves int) {
	rest, ok := w.keys, true
	if w.yielded > 0 {
		rest, ok = w.scan.after(w.lastKey)
		rest.Reverse, rest.KeysOnly = w.keys.Reverse, w.keys.KeysOnly
	}
	if !ok {
		return
	}
	if w.keys.Limit > 0 { // each own write can hide a key
		rest.Limit = max(w.keys.Limit-w.yielded+len(w.own), 0)
	}

	goesOn := func() bool { return !w.isOver && w.tx.moves == moves }
	w.tx.reader.walkRange(rest, func(was KV) bool {
		for goesOn() && len(w.own) > 0 && w.compare(w.own[0].Key, was.Key) < 0 {
			w.yieldOwn()
		}
		if !goesOn() {
			return false
		}

		w.stored++
		w.tx.noteLease(&was)
		if len(w.own) > 0 && w.own[0].Key == was.Key {
			w.yieldOwn()
		} else {
			w.yieldKey(was)
		}
		return goesOn()
	})
}

func (w *rangeWalk) yieldOwn() {
	o := w.own[0]
	w.own = w.own[1:]
	if o.Kind == PutKey {
		w.yieldKey(w.tx.uncommittedKV(&o, w.keys.KeysOnly))
	}
}

func (w *rangeWalk) yieldKey(kv KV) {
	w.guarded, w.lastKey = w.walkPosition, kv.Key
	w.yielded++
	w.tx.futileMoves = 0
	w.tx.guardScan(w.scan, w.scan.through(kv.Key), w.stored)
	w.isOver = !w.yield(kv) || w.yielded == w.keys.Limit
}

// uncommittedKV returns the KV that a put will create, without revisions.
func (t *Tx) uncommittedKV(o *Op, keysOnly bool) KV {
	out := KV{Key: o.Key, Lease: t.leaseAfter(o)}
	if !keysOnly {
		out.Value = append([]byte{}, o.Value...)
	}
	return out
}

// Put sets a key when the transaction commits. A key that the transaction has read, and has not deleted, keeps its
// lease or its expiry, unless an option says otherwise. Update returns ErrConflict without retrying if an If condition
// fails at commit, or if IfRevision or IfAbsent fails at the transaction's revision: waiting would not make them true.
func (t *Tx) Put(key string, value []byte, opts ...WriteOption) {
	t.addConditionalWrite(Op{Kind: PutKey, Key: key, Value: append([]byte{}, value...)}, opts)
}

// PutIfChanged is [Tx.Put], except that it leaves a key alone that has the value, the lease and the expiry already. The
// conditions are checked in any case. A TTL always counts as a change.
func (t *Tx) PutIfChanged(key string, value []byte, opts ...WriteOption) {
	was, err := t.Get(key)
	op, ok := t.applyOptions(Op{Kind: PutKey, Key: key, Value: append([]byte{}, value...)}, opts)
	_, isRewrite := t.writes[key] // whose expiry is not known yet

	lifetime := op.lifetime()
	if t.takesDefaults(&op) {
		lifetime = t.defaults.keyLifetime
	}

	keepsExpiry := lifetime.ttl == 0 && (!lifetime.noTTL || was.Expires.IsZero())
	keepsLease := t.leaseAfter(&op) == was.Lease
	isUnchanged := err == nil && !isRewrite && bytes.Equal(value, was.Value) && keepsLease && keepsExpiry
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
		stored := t.readKey(key, true)
		t.noteLease(&stored)
		if stored.Mod != o.ifRevisions[0] {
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

	op.setLifetime(o.keyLifetime)
	op.detaches = o.replacesLease()
	if op.Kind == PutKey {
		t.followEarlierWrite(&op, o.conds)
	}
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
// Update began. If f returns an error, nothing is written. f may take any time, whatever is written to other keys.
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
func (r viewReader) moveTo(Revision)        {}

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
