package mvcc

import (
	"cmp"
	"math"
	"slices"
)

// applyTxn evaluates all conditions, checks the chosen operations, and only then applies them.
func (s *State) applyTxn(t *Txn, hasCaller, hasReceipt bool) Outcome {
	s.evaluateConditions(t)
	if s.overQuota() && t.containsPut() {
		s.trimHistory()
		if s.overQuota() { // earlier operations of this entry may have left history to trim
			return Outcome{Status: OverQuota, Rev: s.rev}
		}
	}

	if status, key := s.checkApplicable(t); status != OK {
		rev := s.rev
		if status == Compacted {
			rev = s.floor
		}
		return Outcome{Status: status, Rev: rev, Key: key}
	}

	w, before := txnWriter{s: s, txn: t, rev: s.rev + 1}, len(s.log)
	var res *Result
	if hasCaller || hasReceipt {
		res = &Result{}
		w.results = resultCollector{hasCaller: hasCaller, budget: ResultBudget{StoreSize: s.quotaUsage()}}
	}

	w.runBranch(t, res)
	s.rev = w.currentRevision()
	s.sortWrites(s.log[before:])

	out := Outcome{Rev: s.rev, Res: res}
	if res != nil {
		out.StoreSize, out.HasWritten, out.IsTruncated = w.results.budget.StoreSize, w.wrote, w.results.isTruncated
	}
	if !t.succeeded {
		out.Status = Conflict
	}

	return out
}

// sortWrites orders a transaction's writes by key, as a restored state has them. Each keeps its place in [Version.Run].
func (s *State) sortWrites(wrote []ref) {
	run := 0 // an operation writes in the order of keys, so there are no more runs than operations
	for i := 1; i < len(wrote); i++ {
		v := s.versionAt(wrote[i])
		if s.versionAt(wrote[i-1]).compareKey(v) > 0 {
			run++
		}
		v.setRun(uint16(min(run, math.MaxUint16)))
	}

	if run > 0 {
		slices.SortFunc(wrote, func(a, b ref) int { return s.versionAt(a).compareKey(s.versionAt(b)) })
	}
}

func (s *State) evaluateConditions(t *Txn) {
	t.succeeded = true
	for i := range t.Conds {
		if !s.conditionHolds(&t.Conds[i]) {
			t.succeeded, t.failedCond = false, i
			break
		}
	}

	for _, ops := range [][]Op{t.Then, t.Else} {
		for i := range ops {
			if ops[i].Kind == Nested {
				s.evaluateConditions(ops[i].Txn)
			}
		}
	}
}

func (t *Txn) chosenBranch() []Op {
	if t.succeeded {
		return t.Then
	}
	return t.Else
}

// containsPut reports whether the chosen branch puts a key.
func (t *Txn) containsPut() bool {
	return slices.ContainsFunc(t.chosenBranch(), func(o Op) bool {
		return o.Kind == PutKey || o.Kind == AddKey || o.Kind == Nested && o.Txn.containsPut()
	})
}

// checkApplicable returns the status of the first chosen operation that cannot be applied, or OK. key is as in Outcome.
func (s *State) checkApplicable(t *Txn) (_ Status, key string) {
	for i := range t.chosenBranch() {
		o := &t.chosenBranch()[i]
		switch o.Kind {
		case PutKey:
			if o.Lease != 0 && !s.leaseExists(o.Lease) {
				return NoLease, ""
			}
			if o.Flags&(Keep|KeepLease) != 0 && !s.liveVersion(o.Key).Exists() {
				return NoKey, o.Key
			}
		case AddKey:
			if o.Lease != 0 && !s.leaseExists(o.Lease) {
				return NoLease, ""
			}
			if _, status := addToVersion(s.liveVersion(o.Key), o.Delta); status != OK {
				return status, o.Key
			}
		case GetKey:
			switch {
			case o.Query == nil || o.Query.At == 0:
			case o.Query.At > s.rev:
				return Future, ""
			case o.Query.At < s.floor:
				return Compacted, ""
			}
		case Nested:
			if status, key := s.checkApplicable(o.Txn); status != OK {
				return status, key
			}
		}
	}

	return OK, ""
}

// newestVersion returns a key's newest version, which may be a tombstone, or the zero Version.
func (s *State) newestVersion(key string) (Version, ref) {
	r := s.keys.findRecord(s.arena.table, key)
	return s.bases.list.resolve(s.versionAt(r)), r
}

// liveVersion returns a key's newest version, or the zero Version if the key does not exist.
func (s *State) liveVersion(key string) Version {
	if v, _ := s.newestVersion(key); v.Exists() {
		return v
	}
	return Version{}
}

func (s *State) conditionHolds(c *Cond) bool {
	if c.Field == Unchanged {
		return s.unchangedSince(c.Span, c.Number)
	}
	if key, ok := c.Span.SingleKey(); ok {
		return c.matchesVersion(s.liveVersion(key))
	}
	return s.liveKeyspace().Holds(c, s.rev)
}

// Holds reports whether a condition other than Unchanged holds at a readable revision.
func (r keyspace) Holds(c *Cond, rev uint64) bool {
	ok, found := true, false
	r.walkSpan(c.Span, rev, false, func(v Version) bool {
		found, ok = true, c.matchesVersion(v)
		return ok
	})
	if !found {
		return c.matchesVersion(Version{})
	}
	return ok
}

// unchangedSince reports whether nothing in the span was written after rev. It returns false if rev was compacted.
func (s *State) unchangedSince(sp Span, rev uint64) bool {
	if rev < s.floor {
		return false
	}

	// The span or the changes since rev can be many. Trying the span for as many steps costs about the smaller one.
	changes := (&View{keyspace: s.liveKeyspace(), history: s.historyRefs()}).historyAfter(rev)
	if len(changes) > fewChanges {
		steps, isChanged := len(changes), false
		s.liveKeyspace().walkRecords(sp, false, func(it item) bool {
			steps--
			isChanged = s.versionAt(it.ref).Mod() > rev // a tombstone above the floor is still in the index
			return !isChanged && steps > 0
		})
		if isChanged || steps > 0 {
			return !isChanged
		}
	}

	return !slices.ContainsFunc(changes, func(r ref) bool { return s.versionAt(r).In(sp) })
}

// fewChanges are checked about as quickly as a key is found in the index.
const fewChanges = 16

func (c *Cond) matchesVersion(v Version) bool {
	var order int
	if c.Field == Value {
		if !v.Exists() {
			return false
		}
		order = v.compareValue(c.Bytes)
	} else {
		var n uint64
		switch c.Field {
		case Mod:
			n = v.Mod()
		case Create:
			n = v.Create()
		case Count:
			n = v.Count()
		case OfLease:
			n = uint64(v.Lease())
		}

		order = cmp.Compare(int64(n), int64(c.Number)) // leases can be negative, and an etcd client's numbers too
	}

	switch c.Is {
	case Equal:
		return order == 0
	case NotEqual:
		return order != 0
	case Less:
		return order < 0
	default:
		return order > 0
	}
}

// txnWriter applies one transaction. All its writes share one revision; without writes, the revision does not advance.
type txnWriter struct {
	s      *State
	txn    *Txn   // nil if the writer only deletes
	tested KeySet // see testsKey
	rev    uint64
	wrote  bool

	results resultCollector
}

// currentRevision returns the store's revision, including the writes so far.
func (w *txnWriter) currentRevision() uint64 {
	if w.wrote {
		return w.rev
	}
	return w.rev - 1
}

func (w *txnWriter) runBranch(t *Txn, res *Result) {
	ops := t.chosenBranch()
	if res != nil {
		res.Succeeded, res.FailedCond = t.succeeded, t.failedCond
		res.Ops = make([]OpResult, len(ops))
	}

	for i := range ops {
		if res == nil || w.results.isTruncated {
			w.runOp(&ops[i], nil)
			continue
		}

		w.runOp(&ops[i], &res.Ops[i])
		w.results.countResult(res.Ops[i].Read)
	}

	if res != nil {
		res.Rev = w.currentRevision()
	}
}

func (w *txnWriter) runOp(o *Op, r *OpResult) {
	wantsPrev := r != nil && o.Flags&Prev != 0

	switch o.Kind {
	case PutKey:
		w.s.prefetch.beforePut(&w.s.keys.tree, w.s.arena.table)
		old, at := w.s.newestVersion(o.Key)
		if wantsPrev && old.Exists() {
			r.Read = []Version{old}
		}
		if !old.Exists() && o.Flags&(Keep|KeepLease) != 0 {
			return // deleted by this transaction, which Check would have refused
		}

		value := o.Value
		if o.Flags&Keep != 0 {
			value = old.Value()
		}

		w.putKey(o.Key, value, w.lifetimeAfter(o, old), old, at)
	case AddKey:
		w.addToKey(o, r)
	case DeleteKey:
		var gone []Version
		w.s.liveKeyspace().walkSpan(o.Span, ^uint64(0), false, func(v Version) bool {
			gone = append(gone, v)
			return true
		})

		for _, v := range gone {
			w.deleteKey(v.Key())
		}

		if r != nil {
			r.Count = len(gone)
		}
		if wantsPrev {
			r.Read = gone
		}
	case GetKey:
		if r != nil {
			a := w.readRange(o)
			r.Read, r.Count, r.More = a.Read, a.Count, a.More
		}
	case Nested:
		var res *Result
		if r != nil {
			r.Txn = &Result{}
			res = r.Txn
		}
		w.runBranch(o.Txn, res)
	}
}

// readRange reads a span. It sees the transaction's own writes, unless the query names a revision.
func (w *txnWriter) readRange(o *Op) QueryResult {
	q, at := o.Query, ^uint64(0)
	if q == nil {
		q = &Query{}
	} else if q.At != 0 {
		at = q.At
	}
	return runQuery(q, o.Limit, func(f func(Version) bool) {
		if !w.results.hasCaller {
			f = w.results.stopAtFullReceipt(q, o.Limit, f)
		}
		w.s.liveKeyspace().walkSpan(o.Span, at, o.Flags&Reverse != 0, f)
	})
}

// appendVersion writes a new version of key. old is the previous version, if any, and at is its location.
func (w *txnWriter) appendVersion(key string, value []byte, create, count uint64, life lifetime, old Version, at ref) {
	s, before, lease := w.s, at, life.lease
	if old.Mod() == w.rev { // a second write in one transaction, which the API refuses, replaces the first
		before = old.previousRef()
		i := slices.Index(s.log, at)
		s.log = slices.Delete(s.log, i, i+1)
		s.historyBytes -= old.accountedSize()
		defer s.releaseRecord(at)
	}

	r := storeRecord(&s.arena, before, w.rev, create, count, lease, key, s.shareValue(key, value, old))
	if id := old.Lease(); id != 0 && id != lease {
		s.attached.tree.deleteRef(leasePosition(s.arena.table, id, key))
	}

	if lease != 0 {
		s.attached.tree.setRef(leasePosition(s.arena.table, lease, key), r)
	}

	if expiry := old.Expiry(); expiry != 0 && expiry != life.expiry {
		s.expiring.deleteRef(expiryPosition(s.arena.table, expiry, key))
	}
	if life.expiry != 0 {
		s.versionAt(r).setExpiry(life.expiry)
		s.expiring.setRef(expiryPosition(s.arena.table, life.expiry, key), r)
	}

	s.keys.tree.setRef(s.keys.positionOf(s.arena.table, key), r)
	if s.keys.needsRerank() {
		s.keys.rerankKeys(s.arena.table)
	}

	s.log = append(s.log, r)
	s.historyBytes += s.versionAt(r).accountedSize()
	w.wrote = true
}

// putKey sets a key whose newest version is old.
func (w *txnWriter) putKey(key string, value []byte, life lifetime, old Version, at ref) {
	s := w.s
	create, count := w.rev, uint64(1)
	if old.Exists() {
		create, count = old.Create(), old.Count()+1
		s.bytes -= int64(old.valueLen())
	} else {
		s.live++
		s.bytes += int64(len(key))
	}

	s.bytes += int64(len(value))
	w.appendVersion(key, value, create, count, life, old, at)
}

func (w *txnWriter) deleteKey(key string) {
	s := w.s
	old, before := s.newestVersion(key)
	if !old.Exists() {
		return
	}
	s.live--
	s.bytes -= int64(old.keyLen() + old.valueLen())
	w.appendVersion(key, nil, 0, 0, lifetime{}, old, before)
}
