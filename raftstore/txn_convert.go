package raftstore

import (
	"slices"
	"strconv"

	"github.com/clusterparts/clusterparts/internal/validation"
	"github.com/clusterparts/clusterparts/raftstore/internal/mvcc"
	"github.com/clusterparts/clusterparts/raftstore/internal/wallclock"
)

// MaxTxnLimit is the most that [Store.RaiseTxnLimit] accepts, in bytes.
const MaxTxnLimit = 16 << 20

const (
	defaultTxnLimit = 1 << 20 // bytes of one encoded operation
	mixedTxnLimit   = 3 << 20 // what fits a frame of a node before mvcc.TicketVersion
	maxTxnParts     = 4096    // conditions and operations of one transaction
)

// txnSize is known before a transaction is converted or encoded, which for a huge one would take long, or all memory.
type txnSize struct{ parts, keyBytes, valueBytes int }

// add stops counting at the limits of parts and depth.
func (n *txnSize) add(t *Txn, depth int) {
	n.parts += len(t.If) + len(t.Then) + len(t.Else)
	if n.parts > maxTxnParts {
		return
	}

	for i := range t.If {
		n.keyBytes += len(t.If[i].Key)
		n.valueBytes += len(t.If[i].Bytes)
	}

	for _, ops := range [...][]Op{t.Then, t.Else} {
		for i := range ops {
			n.keyBytes += len(ops[i].Key)
			switch o := &ops[i]; {
			case o.Kind == PutKey:
				n.valueBytes += len(o.Value)
			case o.Kind == Nested && o.Txn != nil && depth < mvcc.MaxDepth:
				n.add(o.Txn, depth+1)
			}
		}
	}
}

func (t *Txn) measure() (n txnSize) {
	n.add(t, 0)
	return n
}

// validateAndConvert converts a transaction to its form in the log, and reports all invalid fields. It is the only
// conversion from Txn to mvcc.Txn; DESIGN.md explains why there are two forms.
func (t *Txn) validateAndConvert() (*mvcc.Txn, error) {
	faults := validation.FieldErrors{Object: "raftstore.Txn"}
	if t.measure().parts > maxTxnParts {
		faults.Addf("", "has more than %d conditions and operations", maxTxnParts)
		return nil, faults.Err()
	}
	e := t.convertAtDepth("", 0, faults.Add)
	e.Check(maxTxnParts, faults.Add)
	return e, faults.Err()
}

func (t *Txn) convertAtDepth(path string, depth int, bad func(path, reason string)) *mvcc.Txn {
	e := &mvcc.Txn{}
	if depth > mvcc.MaxDepth {
		bad(path, "is nested too deep")
		return e
	}

	for i := range t.If {
		c, at := &t.If[i], func(field string) string { return path + "If[" + strconv.Itoa(i) + "]." + field }
		field := mvcc.Field(c.Field)
		switch {
		case c.unchanged:
			field = mvcc.Unchanged
		case c.Field > Value:
			bad(at("Field"), "is unknown")
		case c.Field != Value && len(c.Bytes) > 0 || c.Field == Value && c.Number != 0:
			// Would silently compare with zero.
			bad(at("Field"), "must be Value to compare Bytes, and another field to compare Number")
		}

		e.Conds = append(e.Conds, mvcc.Cond{
			Field:  field,
			Is:     mvcc.Compare(c.Is),
			Span:   keyOrRangeSpan(c.Key, c.Range, false, at, bad),
			Number: c.Number,
			Bytes:  c.Bytes,
		})
	}

	e.Then = convertOps(t.Then, path+"Then", depth, bad)
	e.Else = convertOps(t.Else, path+"Else", depth, bad)
	return e
}

// keyOrRangeSpan returns the span of a key, or of the range given instead. limit allows a Range.Limit.
func keyOrRangeSpan(key string, r *Range, limit bool, at func(string) string, bad func(path, reason string)) mvcc.Span {
	switch {
	case r == nil && key == "":
		bad(at("Key"), "is empty")
	case r == nil:
	case key != "":
		bad(at("Key"), "cannot be combined with Range")
	default:
		r.reportFaults(func(path, reason string) { bad(at("Range."+path), reason) })
		if !limit && r.Limit > 0 {
			bad(at("Range.Limit"), "is only for reading")
		}
	}

	if r == nil {
		return mvcc.KeySpan(key)
	}

	return r.toKeySpan()
}

func convertOps(ops []Op, path string, depth int, bad func(path, reason string)) []mvcc.Op {
	out := make([]mvcc.Op, len(ops))
	for i := range ops {
		o, at := &ops[i], func(field string) string { return path + "[" + strconv.Itoa(i) + "]." + field }
		e := mvcc.Op{Kind: mvcc.Kind(o.Kind), Key: o.Key, Value: o.Value, Lease: int64(o.Lease), Delta: o.Delta}
		e.Expiry = wallclock.Add(0, max(o.TTL, 0)) // until mvcc.Txn.StartExpiries
		o.checkTTLAndDelta(at, bad)

		r := o.Range
		shape := bad // reports faults of r, unless they were reported as part of the query
		switch q := o.Query; {
		case q == nil:
		case o.Kind != GetKey || r != nil || o.Key != "":
			bad(at("Query"), "is only for reading, without Key and Range")
		default:
			q.reportFaults(func(path, reason string) { bad(at("Query."+path), reason) })
			r, e.Query, shape = &q.Range, q.toMVCC(), func(string, string) {}
		}

		switch {
		case o.Kind == Nested && o.Txn == nil:
			bad(at("Txn"), "is nil")
		case o.Kind == Nested:
			e.Txn = o.Txn.convertAtDepth(at("Txn."), depth+1, bad)
		case o.Kind == 0 || o.Kind > AddKey: // reported by mvcc.Txn.Check
		case (o.Kind == PutKey || o.Kind == AddKey) && r != nil:
			bad(at("Range"), "cannot be put")
		default:
			e.Span = keyOrRangeSpan(o.Key, r, o.Kind == GetKey, at, shape)
		}

		if o.At != 0 {
			if e.Query == nil {
				e.Query = &mvcc.Query{}
			}
			e.Query.At = o.At
			if o.Kind != GetKey {
				bad(at("At"), "is only for reading")
			}
		}

		set := func(v bool, f byte) {
			if v {
				e.Flags |= f
			}
		}

		set(o.Prev, mvcc.Prev)
		set(o.Keep, mvcc.Keep)
		set(o.KeepLease, mvcc.KeepLease)
		set(o.KeepTTL, mvcc.KeepExpiry)
		set(o.NoTTL, mvcc.ClearExpiry)

		if r != nil {
			set(r.Reverse, mvcc.Reverse)
			e.Limit = r.Limit
		}

		out[i] = e
	}

	return out
}

func (o *Op) checkTTLAndDelta(at func(string) string, bad func(path, reason string)) {
	if reason := o.lifetime().checkTTL(o.Kind); reason != "" {
		bad(at("TTL"), reason)
	}
	if o.TTL != 0 && o.KeepLease {
		bad(at("TTL"), "cannot be combined with KeepLease")
	}

	if o.Kind != AddKey && o.Delta != 0 {
		bad(at("Delta"), "is only for adding")
	}
	if o.Kind == AddKey && (len(o.Value) > 0 || o.Prev || o.Keep || o.KeepLease) {
		bad(at("Kind"), "an add cannot be combined with Value, Prev, Keep or KeepLease")
	}
}

// convertResult copies the transaction's result out of the store's memory.
func (t *Txn) convertResult(r *mvcc.Result) TxnResult {
	out := TxnResult{Succeeded: r.Succeeded, Revision: r.Rev, Results: make([]OpResult, len(r.Ops))}
	ops := t.chosenBranch(r)
	for i := range r.Ops {
		o, from, to := &ops[i], &r.Ops[i], &out.Results[i]
		to.Count, to.More = from.Count, from.More
		to.KVs = slices.Grow(to.KVs, len(from.Read))
		for _, v := range from.Read {
			to.KVs = append(to.KVs, copyKeyValue(v, o.isKeysOnly()))
		}
		if from.Txn != nil {
			inner := o.Txn.convertResult(from.Txn)
			to.Txn = &inner
		}
	}

	return out
}

func (t *Txn) chosenBranch(r *mvcc.Result) []Op {
	if r.Succeeded {
		return t.Then
	}
	return t.Else
}

func (o *Op) isKeysOnly() bool {
	return o.Range != nil && o.Range.KeysOnly || o.Query != nil && o.Query.KeysOnly
}

func (q *Query) toMVCC() *mvcc.Query {
	return &mvcc.Query{
		MinMod: q.MinMod, MaxMod: q.MaxMod, MinCreate: q.MinCreate, MaxCreate: q.MaxCreate,
		By: mvcc.SortBy(q.By), Order: mvcc.Order(q.Order), CountOnly: q.CountOnly,
	}
}
