package mvcc

// Nothing in this file is replicated: when a node frees memory has no effect on what can be read.

// defragCursor is the progress of emptying a chunk.
type defragCursor struct {
	chunk *chunk // nil if no chunk is being emptied
	n     int    // its index
	at    int

	adds, added int // the arena's counters at the last reclaimMemory
}

const (
	purgePerGroup  = 256      // versions purged per group, plus four times as many as it wrote
	defragPerGroup = 16 << 10 // bytes scanned per group, plus four times as many as it wrote
)

// reclaimMemory frees memory in proportion to what was written, so that it keeps up without delaying any group for
// long.
func (s *State) reclaimMemory() {
	a, w := &s.arena, &s.defrag
	s.purgeCompacted(purgePerGroup + 4*(a.adds-w.adds))
	s.defragmentChunks(defragPerGroup + 4*(a.added-w.added))
	w.adds, w.added = a.adds, a.added
}

// purgeCompacted frees the records that compaction has made unreachable: the predecessor of each version written below
// the floor, and tombstones below the floor.
func (s *State) purgeCompacted(most int) {
	n := min(most, s.historyStart)
	for i, r := range s.log[:n] {
		if i%prefetchBatch == 0 {
			s.arena.table.prefetchPredecessors(s.log[i:min(i+prefetchBatch, n)])
		}

		v := s.versionAt(r)
		if p := v.previousRef(); p != 0 {
			s.releaseRecord(p)
		}

		if !v.Exists() {
			k := s.keys.positionOf(s.arena.table, v.Key())
			if s.keys.tree.findRef(k) == r {
				s.keys.tree.deleteRef(k)
				s.releaseRecord(r)
			}
		}
	}

	s.log = s.log[n:]
	s.historyStart -= n
}

// purgedRevision returns the revision below which each key has at most one version.
func (s *State) purgedRevision() uint64 {
	if s.historyStart > 0 {
		return s.versionAt(s.log[0]).Mod()
	}
	return s.floor
}

// defragmentChunks empties sparse chunks while much memory is wasted. It moves only a key's newest record, and only
// below purgedRevision, because only the indexes refer to such records. purgeCompacted eventually frees the others.
func (s *State) defragmentChunks(budget int) {
	a, w := &s.arena, &s.defrag
	for budget > 0 {
		if w.chunk == nil {
			if 4*(a.size-a.live) < a.size+4*a.mem.largest {
				return
			}
			n := a.emptiestChunk(s.purgedRevision())
			if n == 0 {
				return
			}
			w.chunk, w.n, w.at = a.table[n], n, 0
		}

		used := a.use[w.n].used
		for a.table[w.n] == w.chunk && w.at < used && budget > 0 {
			v, r := Version{c: w.chunk, at: uint32(w.at)}, ref(w.n)<<32|ref(w.at)
			n := v.arenaSize()
			if !a.use[w.n].isFreed(w.at) { // most are freed, and need no search in the index
				s.relocateRecord(v, r, n)
			}
			w.at += n
			budget -= n
		}

		if a.table[w.n] == w.chunk {
			if w.at < used {
				return
			}
			a.use[w.n].moved = true
		}

		w.chunk = nil
	}
}

// relocateRecord copies a record to another chunk if it is its key's newest.
func (s *State) relocateRecord(v Version, r ref, size int) {
	k := s.keys.positionOf(s.arena.table, v.Key())
	if s.keys.tree.findRef(k) != r {
		return
	}

	to, b := s.arena.allocRecord(movedRecords, size, v.Mod())
	copy(b, v.c.mem[v.at:])
	le.PutUint64(b[atPrevious:], 0) // the previous version has been purged
	s.keys.tree.setRef(k, to)
	if id := v.Lease(); id != 0 {
		s.attached.tree.setRef(leasePosition(s.arena.table, id, k.key), to)
	}
	if expiry := v.Expiry(); expiry != 0 {
		s.expiring.setRef(expiryPosition(s.arena.table, expiry, k.key), to)
	}

	s.arena.freeRecord(r, size) // the copy uses the base from now on
}
