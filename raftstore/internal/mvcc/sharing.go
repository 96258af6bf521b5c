package mvcc

import (
	"runtime"
	"slices"
)

// Nothing in this file is replicated: whether a node stores a value whole or as a delta has no effect on what can be
// read, or on any size that the state counts.

const (
	minSharedSize = 1 << 10 // bytes; a smaller value is always stored whole
	maxSharedSize = 4 << 20 // bytes; bounds the buffers, and the time for one value

	goodDeltaSize = 256 // bytes; no better base is looked for
	minSaving     = 256 // bytes; a new base must make the delta that much smaller

	maxTombstonesSkipped = 4 // on the way to a neighbour
)

// storedValue is a value as a record holds it.
type storedValue struct {
	bytes []byte // the value, or its delta
	base  *base  // nil if the value is whole
	size  int    // of the value
}

// sharer chooses how to store one large value at a time. A sharer keeps only buffers from one value to the next.
type sharer struct {
	value []byte
	best  storedValue
	tried []*base

	bestDelta, trialDelta []byte
	neighbour             deltaSource
}

// neighbours are the existing versions of the keys before and after a key. Each may be the zero Version.
type neighbours [2]Version

// isShareable reports whether a value of that many bytes may be stored as a delta, or become a base.
func isShareable(size int) bool { return size >= minSharedSize && size <= maxSharedSize }

// shareValue returns the smallest form that it finds for the new value of key, whose previous version is old. The
// result is valid until the next call.
func (s *State) shareValue(key string, value []byte, old Version) storedValue {
	if !isShareable(len(value)) || isHopeless(old) {
		return storedValue{bytes: value, size: len(value)}
	}

	return s.sharer.chooseForm(&s.bases, value, old, func() neighbours { return s.findNeighbours(key) })
}

// shareRestoredValue is shareValue for a snapshot, whose keys come in order. before is the previous key's record.
func (s *State) shareRestoredValue(value []byte, old Version, before ref) storedValue {
	if !isShareable(len(value)) {
		return storedValue{bytes: value, size: len(value)}
	}

	return s.sharer.chooseForm(&s.bases, value, s.bases.list.resolve(old), func() neighbours {
		return neighbours{s.bases.list.resolve(s.versionAt(before))}
	})
}

// isHopeless reports whether to store a key's next value whole without looking for a base. A key whose large values
// resemble no others is examined ever more rarely, so that overwriting the key costs next to nothing more.
func isHopeless(old Version) bool {
	puts := old.Count()
	isPowerOfTwo := puts&(puts-1) == 0
	return old.base == nil && isShareable(old.valueLen()) && !isPowerOfTwo
}

func (s *State) findNeighbours(key string) (found neighbours) {
	side, skipped := 0, 0
	visit := func(it item) bool {
		v := s.versionAt(it.ref)
		if v.Exists() && !v.HasKey(key) {
			found[side] = s.bases.list.resolve(v)
			return false
		}

		skipped++
		return skipped <= maxTombstonesSkipped
	}

	position := s.keys.positionOf(s.arena.table, key)
	s.keys.tree.root.descendFrom(&position, visit)
	side, skipped = 1, 0
	s.keys.tree.root.ascendFrom(&position, visit)
	return found
}

// chooseForm tries the bases of the key's previous version and of its neighbours, and then a new base. Only another
// key's value becomes a base: a key's own history is bounded anyway, and would move every large value to the heap.
func (c *sharer) chooseForm(bases *baseTable, value []byte, old Version, findNeighbours func() neighbours) storedValue {
	c.value, c.best = value, storedValue{bytes: value, size: len(value)}
	defer c.forgetValue()

	c.tryBase(bases, old.base)
	if len(c.best.bytes) <= goodDeltaSize {
		return c.best
	}

	around := findNeighbours()
	for _, v := range around {
		c.tryBase(bases, v.base)
	}

	for _, v := range around {
		if c.tryNewBase(bases, v) {
			break
		}
	}

	return c.best
}

// forgetValue drops the references to a log entry and to bases.
func (c *sharer) forgetValue() {
	c.value, c.best = nil, storedValue{}
	c.tried = slices.Delete(c.tried, 0, len(c.tried))
}

// tryBase tries b, which may be nil, and the successor of b.
func (c *sharer) tryBase(bases *baseTable, b *base) {
	if b == nil {
		return
	}

	for _, b := range [...]*base{b, bases.successorOf(b)} {
		if b == nil || len(c.best.bytes) <= goodDeltaSize || slices.Contains(c.tried, b) || !c.suits(len(b.value)) {
			continue
		}

		c.tried = append(c.tried, b)
		if c.encodeTrial(&b.deltaSource, min(len(c.best.bytes)-1, len(c.value)/2)) {
			c.acceptTrial(b)
		}
	}
}

// suits reports whether a base of that many bytes may serve the value. The value may be the last user of the base one
// day, and must then not take much more memory than it would whole.
func (c *sharer) suits(baseSize int) bool {
	return isShareable(baseSize) && baseSize <= len(c.value)+len(c.value)/2
}

// tryNewBase reports whether it has made a base of a neighbour's value.
func (c *sharer) tryNewBase(bases *baseTable, neighbour Version) bool {
	if !c.mayGainFrom(neighbour) {
		return false
	}

	c.neighbour.reset(neighbour.appendValue(c.neighbour.value[:0]))
	if !c.encodeTrial(&c.neighbour, min(len(c.best.bytes)-minSaving, len(c.best.bytes)/2)) {
		return false
	}

	// A base is replaced only once it has wasted as much memory as its successor takes.
	replaced := c.best.base
	if replaced != nil {
		replaced.missed += len(c.best.bytes) - len(c.trialDelta)
		if replaced.missed < len(c.neighbour.value) {
			return false
		}
	}

	b := bases.addBase(&c.neighbour)
	if replaced != nil {
		replaced.missed, replaced.successor = 0, b.number
	}

	c.acceptTrial(b)
	return true
}

// mayGainFrom rules out, cheaply, most neighbours whose values would be no better a base than those that were tried.
func (c *sharer) mayGainFrom(neighbour Version) bool {
	if len(c.best.bytes) <= minSaving || !c.suits(neighbour.valueLen()) {
		return false
	}

	if neighbour.base != nil {
		isLikeItsBase := neighbour.storedLen() <= minSaving
		return !isLikeItsBase || !slices.Contains(c.tried, neighbour.base)
	}

	isAlike := looksAlike(c.value, neighbour.storedBytes())
	runtime.KeepAlive(neighbour.c)
	return isAlike
}

// encodeTrial reports whether the delta of the value on source has at most limit bytes.
func (c *sharer) encodeTrial(source *deltaSource, limit int) (fits bool) {
	c.trialDelta, fits = source.appendDelta(c.trialDelta[:0], c.value, limit)
	return fits
}

func (c *sharer) acceptTrial(b *base) {
	c.bestDelta, c.trialDelta = c.trialDelta, c.bestDelta
	c.best.bytes, c.best.base = c.bestDelta, b
}

// storeRecord allocates and writes a record, and counts the record as a user of its base.
func storeRecord[K string | []byte](
	a *arena, before ref, mod, create, count uint64, lease int64, key K, value storedValue,
) ref {
	if value.base == nil {
		r, b := a.allocRecord(newRecords, recordSize(len(key), len(value.bytes)), mod)
		putRecord(b, before, mod, create, count, lease, key, value.bytes)
		return r
	}

	r, b := a.allocRecord(newRecords, recordSize(len(key), sharedHeadSize+len(value.bytes)), mod)
	putRecord(b, before, mod, create, count, lease, key, "")
	putSharedValue(b, len(key), value)
	value.base.users++
	return r
}

// releaseRecord frees a record that is no longer needed, and with its last user the record's base.
func (s *State) releaseRecord(r ref) {
	v := s.versionAt(r)
	s.bases.releaseRecord(v)
	s.arena.freeRecord(r, v.arenaSize())
}
