package mvcc

import "slices"

// base is a copy of a large value, on which the records of similar values build their deltas. A base lives on the Go
// heap, and stays in memory while a view or a Version refers to the base.
type base struct {
	deltaSource // immutable

	// Only the writer uses the other fields.
	number    uint32 // in the list of bases
	users     int    // records that are still needed
	missed    int    // bytes that a better base would have saved, since the last successor was made
	successor uint32 // the number of the last base that replaced this base for a value; only a hint, and may be stale
}

// baseList has the bases by number, from 1. Each view holds a baseList. A slot that a view's records refer to never
// changes in that view's list.
type baseList []*base

// resolve gives v its base, if v has one. The value of a Version from [chunkTable.versionAt] cannot be read without.
func (l baseList) resolve(v Version) Version {
	if v.isShared() {
		v.base = l[v.baseNumber()]
	}
	return v
}

// baseTable is the writer's accounting of the bases.
type baseTable struct {
	list baseList
	free []uint32 // numbers whose slots are empty

	unused      []uint32 // numbers of the bases without users that the list still has
	unusedBytes int
}

// bytesPerSlot bounds the memory of unused bases, for each slot of the list. Dropping bases copies the list, so a long
// list drops several at once.
const bytesPerSlot = 32

// addBase makes a base from a copy of source. The caller must give the base a user.
func (t *baseTable) addBase(source *deltaSource) *base {
	b := &base{deltaSource: deltaSource{slices.Clone(source.value), slices.Clone(source.blocks)}}
	if t.list == nil {
		t.list = baseList{nil}
	}

	// No view reads an empty slot, or beyond the end of its list, so neither case needs a copy of the list.
	if last := len(t.free) - 1; last >= 0 {
		b.number, t.free = t.free[last], t.free[:last]
		t.list[b.number] = b
	} else {
		b.number = uint32(len(t.list))
		t.list = append(t.list, b)
	}

	return b
}

// successorOf returns the base that has replaced b for some value, or nil.
func (t *baseTable) successorOf(b *base) *base {
	if next := t.list[b.successor]; next != nil && next.users > 0 {
		return next
	}
	return nil
}

// releaseRecord notes that a record is no longer needed.
func (t *baseTable) releaseRecord(v Version) {
	if !v.isShared() {
		return
	}

	b := t.list[v.baseNumber()]
	b.users--
	if b.users > 0 {
		return
	}

	t.unused = append(t.unused, b.number)
	t.unusedBytes += len(b.value)
	if t.unusedBytes >= bytesPerSlot*len(t.list) {
		t.dropUnused()
	}
}

// dropUnused removes the bases without users from the list. Existing views can still read those bases.
func (t *baseTable) dropUnused() {
	t.list = slices.Clone(t.list)
	for _, number := range t.unused {
		t.list[number] = nil
	}

	t.free = append(t.free, t.unused...)
	t.unused, t.unusedBytes = t.unused[:0], 0
}
