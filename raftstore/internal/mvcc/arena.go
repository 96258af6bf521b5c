package mvcc

import (
	"math/bits"
	"slices"
)

// ref locates a record: the chunk index in the upper half, the offset in the lower. 0 means none.
type ref uint64

func (r ref) chunkIndex() int { return int(r >> 32) }

// chunkTable lists the chunks by index, from 1. It is immutable. Each view holds one, which keeps all of the view's
// records in memory.
type chunkTable []*chunk

// versionAt returns the record at r, or the zero Version for 0. To read the value, see [baseList.resolve].
func (t chunkTable) versionAt(r ref) Version {
	if r == 0 {
		return Version{}
	}
	return Version{c: t[r.chunkIndex()], at: uint32(r)}
}

// chunkUsage is the accounting of one chunk.
type chunkUsage struct {
	size, used, live int      // bytes: capacity, allocated, still needed
	newest           uint64   // highest Mod of its records
	moved            bool     // all movable records have been moved out
	freed            []uint64 // a bit for each freedUnit bytes, set where a freed record begins; nil if none is freed
}

const freedUnit = atKey // bytes; no record is smaller

func (u *chunkUsage) markFreed(offset int) {
	if u.freed == nil {
		u.freed = make([]uint64, u.size/freedUnit/64+1)
	}
	bit := offset / freedUnit
	u.freed[bit/64] |= 1 << (bit % 64)
}

func (u *chunkUsage) isFreed(offset int) bool {
	bit := offset / freedUnit
	return u.freed != nil && u.freed[bit/64]&(1<<(bit%64)) != 0
}

// arena is the append-only memory for records. Space is freed a chunk at a time, once no record in it is needed.
// defragmentChunks empties sparse chunks by copying their records.
type arena struct {
	mem   memory
	table chunkTable
	use   []chunkUsage // parallel to table
	free  []int        // reusable chunk indexes
	open  [2]int       // the chunks for new and for moved records; separate, so that old records stay together

	size, live  int // bytes of all chunks, and of records still needed
	adds, added int // total number and bytes of new records
}

// Indexes into arena.open.
const (
	newRecords = iota
	movedRecords
)

func newArena(m memory) arena { return arena{mem: m, table: chunkTable{nil}, use: []chunkUsage{{}}} }

// allocRecord makes room for a record of n bytes.
func (a *arena) allocRecord(kind, n int, mod uint64) (ref, []byte) {
	i := a.open[kind]
	if u := &a.use[i]; u.used+n > u.size {
		i = a.openChunk(kind, n)
	}

	u := &a.use[i]
	at := u.used
	u.used += n
	u.live += n
	u.newest = max(u.newest, mod)

	a.live += n
	if kind == newRecords {
		a.adds++
		a.added += n
	}

	return ref(i)<<32 | ref(at), a.table[i].mem[at : at+n : at+n]
}

// openChunk starts a new chunk. Chunk sizes grow with the state, in powers of two so that a freed chunk fits again.
func (a *arena) openChunk(kind, n int) int {
	share := 1 << bits.Len(uint(a.size/8)) // an eighth to a quarter
	size := max(n, min(max(share, a.mem.smallest), a.mem.largest))
	size = (size + 4095) &^ 4095
	old := a.open[kind]

	t := slices.Clone(a.table)
	var i int
	if k := len(a.free); k > 0 {
		i, a.free = a.free[k-1], a.free[:k-1]
		t[i] = a.mem.allocChunk(size)
	} else {
		i = len(t)
		t = append(t, a.mem.allocChunk(size))
		a.use = append(a.use, chunkUsage{})
	}

	a.use[i], a.open[kind] = chunkUsage{size: size}, i
	a.table = t

	a.size += size
	if old != 0 && a.use[old].live == 0 {
		a.releaseChunk(old)
	}

	return i
}

// freeRecord marks a record of n bytes as no longer needed.
func (a *arena) freeRecord(r ref, n int) {
	i := r.chunkIndex()
	a.use[i].markFreed(int(uint32(r)))
	a.use[i].live -= n
	a.live -= n
	if a.use[i].live == 0 && i != a.open[newRecords] && i != a.open[movedRecords] {
		a.releaseChunk(i)
	}
}

// releaseChunk removes a chunk from the table. Existing views can still read it.
func (a *arena) releaseChunk(i int) {
	a.size -= a.use[i].size
	a.table = slices.Clone(a.table)
	a.table[i], a.use[i] = nil, chunkUsage{}
	a.free = append(a.free, i)
}

// emptiestChunk returns the sparsest full chunk whose records are all older than before, or 0 if none is worth
// emptying.
func (a *arena) emptiestChunk(before uint64) int {
	best, least := 0, 0.75
	for i, u := range a.use {
		if u.size == 0 || u.moved || u.newest >= before || i == a.open[newRecords] || i == a.open[movedRecords] {
			continue
		}
		if part := float64(u.live) / float64(u.size); part < least {
			best, least = i, part
		}
	}

	return best
}
