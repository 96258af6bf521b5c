package mvcc

import (
	"cmp"
	"math"
	"slices"
	"sort"
)

// SortBy is the field that a query's result is sorted by.
type SortBy uint8

// The sort fields.
const (
	ByKey SortBy = iota
	ByVersion
	ByCreate
	ByMod
	ByValue
	lastSortBy = ByValue
)

// Order is the direction in which a result is sorted.
type Order uint8

// The orders.
const (
	Unordered Order = iota
	Ascending
	Descending
	lastOrder = Descending
)

// Query filters and sorts a range read, as etcd's Range does. The zero Query returns all keys in key order.
type Query struct {
	At                   uint64 // revision to read at; 0: now
	MinMod, MaxMod       uint64 // 0 means no bound, also for MinCreate and MaxCreate
	MinCreate, MaxCreate uint64
	By                   SortBy
	Order                Order
	CountOnly            bool
}

func (q *Query) passesFilters(v Version) bool {
	return v.Mod() >= q.MinMod && (q.MaxMod == 0 || v.Mod() <= q.MaxMod) &&
		v.Create() >= q.MinCreate && (q.MaxCreate == 0 || v.Create() <= q.MaxCreate)
}

// needsFullScan reports whether all keys must be collected before the limit can be applied.
func (q *Query) needsFullScan() bool {
	return q.MinMod != 0 || q.MaxMod != 0 || q.MinCreate != 0 || q.MaxCreate != 0 ||
		q.Order == Descending || q.Order == Ascending && q.By != ByKey
}

// reorders reports whether the result has another order than the walk.
func (q *Query) reorders() bool { return q.By != ByKey || q.Order == Descending }

// QueryResult is the result of a range read.
type QueryResult struct {
	Read  []Version
	Count int  // of the keys in the span, before any filter and limit
	More  bool // the limit cut the result short
}

// runQuery filters, sorts and limits the versions that walk yields in key order. As in etcd, if By is set and Order is
// not, only the first limit+1 keys are sorted.
func runQuery(q *Query, limit int, walk func(func(Version) bool)) (a QueryResult) {
	most := math.MaxInt
	if limit > 0 && limit < most && (!q.needsFullScan() || !q.reorders()) {
		most = limit + 1
	}

	walk(func(v Version) bool {
		a.Count++
		if !q.CountOnly && len(a.Read) < most && q.passesFilters(v) {
			a.Read = append(a.Read, v)
		}
		return true
	})

	q.sortVersions(a.Read)
	if limit > 0 && len(a.Read) > limit {
		a.Read, a.More = a.Read[:limit], true
	}
	if a.More && q.needsFullScan() {
		a.Read = slices.Clone(a.Read) // or the result would hold on to the memory for the whole span
	}

	return a
}

// sortVersions is not stable, but orders ties as etcd does: it runs the same algorithm on the same input.
func (q *Query) sortVersions(vs []Version) {
	if !q.reorders() {
		return
	}
	var s sort.Interface = sorter{vs, q.By}
	if q.Order == Descending {
		s = sort.Reverse(s)
	}
	sort.Sort(s)
}

type sorter struct {
	vs []Version
	by SortBy
}

func (s sorter) Len() int      { return len(s.vs) }
func (s sorter) Swap(i, j int) { s.vs[i], s.vs[j] = s.vs[j], s.vs[i] }

func (s sorter) Less(i, j int) bool {
	a, b := s.vs[i], s.vs[j]
	c := 0
	switch s.by {
	case ByKey:
		c = a.compareKey(b)
	case ByVersion:
		c = cmp.Compare(a.Count(), b.Count())
	case ByCreate:
		c = cmp.Compare(a.Create(), b.Create())
	case ByMod:
		c = cmp.Compare(a.Mod(), b.Mod())
	case ByValue:
		c = a.compareValueOf(b)
	}

	return c < 0
}

// Query reads up to limit keys of a span at a revision. A limit of 0 means all.
func (v *View) Query(sp Span, rev uint64, limit int, reverse bool, q *Query) QueryResult {
	return runQuery(q, limit, func(f func(Version) bool) { v.Walk(sp, rev, reverse, f) })
}
