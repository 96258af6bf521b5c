package mvcc

import "slices"

// A transaction has thousands of parts, and each can cover the whole store. This file bounds that product. None of it
// changes what an entry does to the state.

const (
	// MinResultLimit is the least that a ResultBudget allows, in bytes.
	MinResultLimit = 128 << 20
	// KeyOverhead is what a key counts in a result beside its bytes, as it does in the quota.
	KeyOverhead = 128

	// MaxFreeScans is the number of scans that a transaction may have whatever they cover.
	MaxFreeScans = 32
	// MinScanLimit is the least that View.CanAfford allows, in keys.
	MinScanLimit = 10_000_000

	sortCost     = 16  // of a key that is sorted, in keys: about the comparisons that it takes part in
	bytesPerStep = 256 // comparing so much of a value costs as much as visiting a key
)

// ResultBudget limits what the operations of one transaction return. The largest does not count, so one range can
// always be read, and the limit is at least the store's size, so ranges that do not overlap can too.
type ResultBudget struct {
	StoreSize      int64 // as in Outcome
	total, largest int64
}

// Limit returns the bytes that the operations other than the largest may return.
func (b *ResultBudget) Limit() int64 { return max(b.StoreSize, MinResultLimit) }

// Spend counts the result of one operation, and reports whether all results so far are within the limit.
func (b *ResultBudget) Spend(read []Version, withValues bool) bool {
	var size int64
	for _, v := range read {
		size += int64(KeyOverhead + v.keyLen())
		if withValues {
			size += int64(v.valueLen())
		}
	}

	b.total, b.largest = b.total+size, max(b.largest, size)
	return b.total-b.largest <= b.Limit()
}

// resultCollector decides how much of a transaction's result is worth collecting.
type resultCollector struct {
	hasCaller    bool
	budget       ResultBudget // if there is a caller
	receiptBytes int          // otherwise
	isTruncated  bool         // the result is of no use, so no further read runs
}

// countResult is called after each operation. A receipt has less capacity than a caller, so a result that is truncated
// on one node gets into the receipts of none.
func (c *resultCollector) countResult(read []Version) {
	if c.hasCaller {
		// Only the caller knows whether it copies the values.
		c.isTruncated = c.isTruncated || !c.budget.Spend(read, false)
		return
	}

	for _, v := range read {
		c.receiptBytes += v.sizeInReceipt()
	}
	c.isTruncated = c.isTruncated || c.receiptBytes > maxKeptReads
}

// stopAtFullReceipt wraps the visitor of a read that only a receipt needs. The walk ends once the result is sure to be
// too large.
func (c *resultCollector) stopAtFullReceipt(q *Query, limit int, visit func(Version) bool) func(Version) bool {
	keys, bytes := 0, c.receiptBytes
	return func(v Version) bool {
		if !q.CountOnly && (limit <= 0 || keys < limit) && q.passesFilters(v) {
			keys++
			if limit > 0 && q.reorders() {
				bytes += recordSize(0, 0) // another key may take its place
			} else {
				bytes += v.sizeInReceipt()
			}
		}

		c.isTruncated = bytes > maxKeptReads
		return !c.isTruncated && visit(v)
	}
}

// scan is a part of a transaction whose cost grows with the store: it covers a range, or reads an earlier revision.
type scan struct {
	span Span
	cond *Cond  // nil for an operation
	read *Query // nil unless the operation has one
}

// anyScan reports whether f is true for a scan of either branch, at any depth.
func (t *Txn) anyScan(f func(scan) bool) bool {
	isRange := func(sp Span) bool {
		_, isSingle := sp.SingleKey()
		return !isSingle
	}

	for i := range t.Conds {
		if c := &t.Conds[i]; isRange(c.Span) && f(scan{span: c.Span, cond: c}) {
			return true
		}
	}

	isMatch := func(o Op) bool {
		switch o.Kind {
		case Nested:
			return o.Txn.anyScan(f)
		case GetKey, DeleteKey:
			return (isRange(o.Span) || o.Query != nil && o.Query.At != 0) && f(scan{span: o.Span, read: o.Query})
		}
		return false
	}
	return slices.ContainsFunc(t.Then, isMatch) || slices.ContainsFunc(t.Else, isMatch)
}

// HasManyScans reports whether t has more than MaxFreeScans scans, and so needs View.CanAfford.
func (t *Txn) HasManyScans() bool {
	scans := 0
	return t.anyScan(func(scan) bool {
		scans++
		return scans > MaxFreeScans
	})
}

// ScanLimit returns the number of keys that the scans of one transaction may cover together.
func (v *View) ScanLimit() int64 { return max(MinScanLimit, MaxFreeScans*int64(v.keys.tree.len)) }

// CanAfford reports whether the scans of t are within ScanLimit, which also bounds its own work. Both branches count,
// since the conditions may have another outcome in the log.
func (v *View) CanAfford(t *Txn) bool {
	left := v.ScanLimit()
	return !t.anyScan(func(s scan) bool {
		most := left + 1
		if s.cond != nil && s.cond.Field == Unchanged { // see unchangedSince
			most = min(most, int64(len(v.historyAfter(s.cond.Number))))
		}

		var cost int64
		v.walkRecords(s.span, false, func(it item) bool {
			cost += v.scanCost(&s, it.ref)
			return cost < most
		})

		left -= cost
		return left < 0
	})
}

// scanCost returns what a scan spends on one key, which may be deleted.
func (v *View) scanCost(s *scan, newest ref) int64 {
	if s.cond != nil && s.cond.Field == Value {
		return 1 + int64(min(len(s.cond.Bytes), v.table.versionAt(newest).valueLen())/bytesPerStep)
	}
	if s.read == nil || s.read.At == 0 && s.read.By == ByKey {
		return 1
	}

	cost, visible := int64(1), v.table.versionAt(newest)
	for s.read.At >= v.Floor && visible.Mod() > s.read.At {
		cost, visible = cost+1, v.table.versionAt(visible.previousRef())
	}

	switch s.read.By {
	case ByKey:
		return cost
	case ByValue:
		return cost + sortCost*int64(1+visible.valueLen()/bytesPerStep)
	default:
		return cost + sortCost
	}
}

// CountRecords returns the number of keys in a span, including recently deleted ones, up to most. It reads no key.
func (v *View) CountRecords(sp Span, most int) (n int) {
	v.walkRecords(sp, false, func(item) bool {
		n++
		return n < most
	})
	return min(n, most)
}

// KeptBytes returns the size of the values that t may write again by Keep, and so without having them in its entry.
func (v *View) KeptBytes(t *Txn) (n int64) {
	t.anyOp(func(o *Op) bool {
		if o.Kind == PutKey && o.Flags&Keep != 0 {
			n += int64(v.Get(o.Key, v.Rev).valueLen())
		}
		return false
	})
	return n
}
