package raftstore

import (
	"time"

	"github.com/clusterparts/clusterparts/internal/validation"
	"github.com/clusterparts/clusterparts/raftstore/internal/mvcc"
	"github.com/clusterparts/clusterparts/raftstore/internal/wallclock"
)

// Revision counts the transactions that have changed the store. An empty store is at revision 1.
type Revision = uint64

// LeaseID identifies a lease. 0 means no lease.
type LeaseID int64

// KV is a key with its value.
type KV struct {
	Key     string
	Value   []byte   // a copy that the caller owns
	Create  Revision // of the put that created the key
	Mod     Revision // of the last put
	Version uint64   // number of puts since creation, starting at 1
	Lease   LeaseID  // the key is deleted when this lease ends; 0 for none

	// Expires is when the key's [TTL] is over; zero if it has none.
	Expires time.Time `json:",omitzero"`
}

// Range selects the keys with a prefix, or the keys in [From, To). The zero Range selects all keys, and {From: k, To: k
// + "\x00"} only k. Combining Prefix with From or To, or a negative Limit, is a *clusterparts.FieldError.
type Range struct {
	Prefix   string // cannot be combined with From or To
	From, To string // an empty To means no upper bound
	Limit    int    // maximum number of keys; 0 for all
	Reverse  bool   // from the last key to the first
	KeysOnly bool   // without values
}

// reportFaults calls bad for each invalid field.
func (r Range) reportFaults(bad func(path, reason string)) {
	if r.Prefix != "" && (r.From != "" || r.To != "") {
		bad("Prefix", "cannot be combined with From and To")
	}
	if r.Limit < 0 {
		bad("Limit", "is negative")
	}
}

// validateForCall checks a range that was passed to the named method.
func (r Range) validateForCall(call string) error {
	var faults validation.FieldErrors
	r.reportFaults(func(path, reason string) { faults.Add("Range."+path, reason) })
	if len(faults.Faults) == 0 {
		return nil // without allocating the name below
	}
	faults.Object = "raftstore." + call
	return faults.Err()
}

func (r Range) toKeySpan() mvcc.Span {
	if r.Prefix != "" {
		return mvcc.PrefixSpan(r.Prefix)
	}
	return mvcc.Span{Lo: r.From, Hi: r.To, Inf: r.To == ""}
}

// SortBy is what a [Query] sorts by.
type SortBy uint8

// What a query can sort by.
const (
	ByKey SortBy = iota
	ByVersion
	ByCreate
	ByMod
	ByValue
)

// Order is how a [Query] sorts. Unordered is ascending.
type Order uint8

// The orders of a query.
const (
	Unordered Order = iota
	Ascending
	Descending
)

// Query is a Range with the filters, sorting and count of etcd's Range request. Filters apply first, then sorting, then
// Limit. As in etcd, if By is set without Order, only the first Limit+1 keys are sorted, and the last of them is
// dropped. Keys that compare equal are in no particular order.
//
// A query counts all keys of its range, whatever its Limit. To page through keys, use [Store.Range], which costs only
// what it yields: set Limit, and set From to the previous page's last key + "\x00".
type Query struct {
	Range
	MinMod, MaxMod       Revision // inclusive bounds on KV.Mod; 0 for none
	MinCreate, MaxCreate Revision // inclusive bounds on KV.Create; 0 for none
	By                   SortBy
	Order                Order // cannot be combined with Reverse
	CountOnly            bool  // return only the count
}

// Page is the result of a [Query].
type Page struct {
	KVs      []KV
	Count    int      // of the keys in the range, before filters and Limit
	More     bool     // Limit truncated the result
	Revision Revision // of the store
}

// reportFaults calls bad for the invalid fields that package mvcc does not check.
func (q *Query) reportFaults(bad func(path, reason string)) {
	q.Range.reportFaults(func(path, reason string) { bad("Range."+path, reason) })
	if q.Reverse && (q.By != ByKey || q.Order != Unordered) {
		bad("Range.Reverse", "cannot be combined with By and Order")
	}
}

// copyKeyValue copies a version out of the store's memory.
func copyKeyValue(v mvcc.Version, keysOnly bool) (kv KV) {
	kv.copyFrom(v.Key(), v, keysOnly)
	return kv
}

// copyFrom fills a zero KV from a version whose key the caller has copied already.
func (kv *KV) copyFrom(key string, v mvcc.Version, keysOnly bool) {
	kv.Key, kv.Create, kv.Mod, kv.Version, kv.Lease = key, v.Create(), v.Mod(), v.Count(), LeaseID(v.Lease())
	kv.Expires = wallclock.ToTime(v.Expiry())
	if !keysOnly {
		kv.Value = v.Value()
	}
}
