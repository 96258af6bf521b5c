package mvcc

import (
	"encoding/binary"
	"math"
	"runtime"
	"strings"
)

// index orders records by rank, then key. In the key index, the rank is the eight bytes after the prefix that most keys
// share, so most comparisons need not load the record. In the lease index it is the lease.
type index struct {
	tree     tree
	prefix   string // shared by most keys
	rankedAt int    // the number of keys when prefix was chosen
}

// keyRank is monotonic in key for any prefix. Keys without the prefix get the lowest or the highest rank.
func keyRank[K string | []byte](prefix string, key K) uint64 {
	switch {
	case len(key) >= len(prefix) && string(key[:len(prefix)]) == prefix:
		key = key[len(prefix):]
		if len(key) >= 8 {
			return binary.BigEndian.Uint64([]byte(key[:8]))
		}
		var b [8]byte
		copy(b[:], key)
		return binary.BigEndian.Uint64(b[:])
	case string(key) < prefix:
		return 0
	default:
		return math.MaxUint64
	}
}

// clone costs O(1). The clone can be read while the original changes.
func (x *index) clone() index { return index{tree: x.tree.clone(), prefix: x.prefix} }

// positionOf returns a key's position in the key index.
func (x *index) positionOf(t chunkTable, key string) searchKey {
	return searchKey{t, keyRank(x.prefix, key), key}
}

// leasePosition returns a key's position in the lease index.
func leasePosition(t chunkTable, lease int64, key string) searchKey {
	return searchKey{t, uint64(lease), key}
}

// findRecord returns key's record in the key index, or 0.
func (x *index) findRecord(t chunkTable, key string) ref { return x.tree.findRef(x.positionOf(t, key)) }

// walkLeaseKeys calls f with each key of a lease in the lease index.
func (x *index) walkLeaseKeys(t chunkTable, id int64, f func(key string) bool) {
	first := leasePosition(t, id, "")
	x.tree.root.ascendFrom(&first, func(it item) bool {
		return it.rank == uint64(id) && f(t.versionAt(it.ref).Key())
	})
}

// needsRerank reports whether rerankKeys is due: at each doubling, while the index is small.
func (x *index) needsRerank() bool {
	n := x.tree.len
	return n&(n-1) == 0 && n >= 16 && n <= 1<<16 && n != x.rankedAt
}

func (x *index) rerankKeys(t chunkTable) {
	sorted := make([]ref, 0, x.tree.len)
	x.tree.Scan(func(it item) bool { sorted = append(sorted, it.ref); return true })
	*x = buildKeyIndex(t, sorted)
}

// buildKeyIndex chooses the common prefix, ignoring a few outliers, and ranks all records by it.
func buildKeyIndex(t chunkTable, sorted []ref) index {
	n := len(sorted)
	if n == 0 {
		return index{}
	}

	x := index{prefix: commonPrefix(t.versionAt(sorted[n/20]).Key(), t.versionAt(sorted[n-1-n/20]).Key()), rankedAt: n}
	x.tree = buildTree(sorted, func(refs []ref, ranks []uint64) {
		t.prefetchRecords(refs)
		for i, r := range refs {
			ranks[i] = keyRank(x.prefix, t.versionAt(r).rawKey())
		}
	})

	runtime.KeepAlive(t)
	return x
}

func commonPrefix(a, b string) string {
	n := 0
	for n < len(a) && n < len(b) && a[n] == b[n] {
		n++
	}
	return strings.Clone(a[:n])
}
