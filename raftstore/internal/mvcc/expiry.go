package mvcc

import (
	"math"
	"slices"
)

// Time is a wall-clock time in microseconds since 1970. As an expiry, 0 means never. The state reads no clock: puts
// carry their expiry, and ExpireKeys carries the time.
type Time uint64

// MaxTime is the latest Time.
const MaxTime Time = math.MaxInt64

// lifetime is what deletes a key by itself. At most one field is set.
type lifetime struct {
	lease  int64
	expiry Time
}

// expiryPosition returns a key's position in the expiry index.
func expiryPosition(t chunkTable, expiry Time, key string) searchKey {
	return searchKey{t, uint64(expiry), key}
}

// lifetimeAfter returns the lifetime that a put or an add gives to a key whose newest version is old.
func (w *txnWriter) lifetimeAfter(o *Op, old Version) lifetime {
	previous := lifetime{old.Lease(), old.Expiry()}
	switch {
	case o.Kind == AddKey && old.Exists():
		return previous
	case o.Expiry != 0:
		return lifetime{expiry: o.Expiry}
	case o.Flags&KeepLease != 0 && previous.expiry == 0:
		return previous
	case o.Lease != 0 || previous.expiry == 0 || o.Flags&ClearExpiry != 0:
		return lifetime{lease: o.Lease}
	case o.Flags&(Keep|KeepLease|KeepExpiry) != 0 || w.testsKey(o.Key):
		// Deciding this here also protects the read-modify-writes of older clients, and of etcd's.
		return previous
	}
	return lifetime{}
}

// testsKey reports whether the transaction, or a nested one that runs, has a condition on key.
func (w *txnWriter) testsKey(key string) bool {
	if w.tested == nil { // a search for each put would be quadratic
		w.tested = NewKeySet(w.txn.appendTestedSpans([]Span{}))
	}
	return w.tested.Overlaps(KeySet{KeySpan(key)})
}

func (t *Txn) appendTestedSpans(spans []Span) []Span {
	for i := range t.Conds {
		spans = append(spans, t.Conds[i].Span)
	}
	for _, o := range t.chosenBranch() {
		if o.Kind == Nested {
			spans = o.Txn.appendTestedSpans(spans)
		}
	}
	return spans
}

// expireKeys deletes up to limit keys that are due at now, the earliest first, in one revision.
func (s *State) expireKeys(now Time, limit uint64) {
	var keys []string
	s.expiring.Scan(func(it item) bool {
		isDue := Time(it.rank) <= now && uint64(len(keys)) < limit
		if isDue {
			keys = append(keys, s.versionAt(it.ref).Key())
		}
		return isDue
	})
	slices.Sort(keys) // the order of the history

	w := txnWriter{s: s, rev: s.rev + 1}
	for _, key := range keys {
		w.deleteKey(key)
	}
	s.rev = w.currentRevision()
}

func (s *State) dependsOnDueKey(t *Txn, now Time) bool {
	live := View{Rev: s.rev, keyspace: s.liveKeyspace(), expiring: s.expiring}
	return live.DependsOnDueKey(t, now)
}

// DependsOnDueKey reports whether a key that is due at now can affect the outcome of t.
func (v *View) DependsOnDueKey(t *Txn, now Time) bool {
	return v.hasBacklog(now) && t.DependsOn(func(sp Span) bool { return v.HasDueKey(sp, now) })
}

func (v *View) hasBacklog(now Time) bool { return v.expiring.len > 0 && v.NextExpiry() <= now }

// ExpiringKeys returns the number of keys that have an expiry.
func (v *View) ExpiringKeys() int { return v.expiring.len }

// CountDueKeys returns the number of keys that are due at now.
func (v *View) CountDueKeys(now Time) (n uint64) {
	v.expiring.Scan(func(it item) bool {
		isDue := Time(it.rank) <= now
		if isDue {
			n++
		}
		return isDue
	})
	return n
}

// NextExpiry returns the earliest expiry of any key, or 0 if no key has one.
func (v *View) NextExpiry() Time {
	if v.expiring.root == nil {
		return 0
	}
	return Time(v.expiring.root.itemAt(0).rank)
}

// HasDueKey reports whether a key of the span is due at now.
func (v *View) HasDueKey(sp Span, now Time) bool { return v.PageHasDueKey(sp, false, math.MaxInt, now) }

// PageHasDueKey is HasDueKey for the first limit keys of the span, or with reverse the last ones.
func (v *View) PageHasDueKey(sp Span, reverse bool, limit int, now Time) bool {
	if !v.hasBacklog(now) {
		return false
	}

	// The span or the backlog of due keys can be huge. Searching both in growing steps costs about the smaller one.
	for steps := 16; ; steps *= 4 {
		if found, isSure := v.searchSpan(sp, reverse, now, min(steps, limit)); isSure || steps >= limit {
			return found
		}
		if found, isSure := v.searchBacklog(sp, now, steps); isSure && (!found || limit >= v.keys.tree.len) {
			return found
		}
	}
}

func (v *View) searchSpan(sp Span, reverse bool, now Time, steps int) (found, isSure bool) {
	v.Walk(sp, v.Rev, reverse, func(key Version) bool {
		steps--
		found = key.Expiry() != 0 && key.Expiry() <= now
		return !found && steps > 0
	})
	return found, found || steps > 0
}

func (v *View) searchBacklog(sp Span, now Time, steps int) (found, isSure bool) {
	v.expiring.Scan(func(it item) bool {
		if Time(it.rank) > now {
			return false
		}

		steps--
		found = v.table.versionAt(it.ref).In(sp)
		return !found && steps > 0
	})
	return found, found || steps > 0
}
