package mvcc

// keyspace is the key index together with the memory that it refers to.
type keyspace struct {
	keys  index
	table chunkTable
	bases baseList
}

// visibleVersion follows a key's versions from newest back to rev. It returns the zero Version if the key did not exist
// then. rev must not be below the floor, where links to previous versions dangle.
func (r *keyspace) visibleVersion(newest ref, rev uint64) Version {
	v := r.table.versionAt(newest)
	for v.Mod() > rev {
		v = r.table.versionAt(v.previousRef())
	}
	if !v.Exists() {
		return Version{}
	}
	return r.bases.resolve(v)
}

func (r *keyspace) getAtRevision(key string, rev uint64) Version {
	return r.visibleVersion(r.keys.findRecord(r.table, key), rev)
}

// walkSpan calls f with each key of a span at a revision, in order, until f returns false.
func (r keyspace) walkSpan(sp Span, rev uint64, reverse bool, f func(Version) bool) {
	if key, ok := sp.SingleKey(); ok {
		if v := r.getAtRevision(key, rev); v.Exists() {
			f(v)
		}
		return
	}

	r.walkRecords(sp, reverse, func(it item) bool {
		v := r.visibleVersion(it.ref, rev)
		return !v.Exists() || f(v)
	})
}

// walkRecords calls visit with the newest record of each key of a span, which may be a tombstone, until visit returns
// false.
func (r keyspace) walkRecords(sp Span, reverse bool, visit func(item) bool) {
	// Ranks decide whether an item is in the span, except for items with the same rank as a bound.
	lo, hi := keyRank(r.keys.prefix, sp.Lo), keyRank(r.keys.prefix, sp.Hi)
	below := func(it item) bool {
		return sp.Inf || it.rank < hi || it.rank == hi && r.table.versionAt(it.ref).In(Span{Hi: sp.Hi})
	}

	from := func(it item) bool {
		return it.rank > lo || it.rank == lo && r.table.versionAt(it.ref).In(Span{Lo: sp.Lo, Inf: true})
	}

	switch {
	case !reverse:
		r.keys.tree.root.ascendFrom(&searchKey{r.table, lo, sp.Lo}, func(it item) bool {
			return below(it) && visit(it)
		})
	case sp.Inf:
		r.keys.tree.root.descendFrom(nil, func(it item) bool { return from(it) && visit(it) })
	default:
		r.keys.tree.root.descendFrom(&searchKey{r.table, hi, sp.Hi}, func(it item) bool {
			return !below(it) || from(it) && visit(it)
		})
	}
}
