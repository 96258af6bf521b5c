package mvcc

import "runtime"

// In a large state, a put spends most of its time waiting for memory: for a leaf, and then for the key's record. The
// CPU overlaps such waits only within a short run of instructions. So the loops in this file load for many keys at once
// what their puts will need. They have no effect on the state.

const (
	prefetchBatch   = 32
	prefetchMinKeys = 1 << 10 // a smaller index and its records stay in the CPU's cache
)

// prefetcher runs ahead of a group's puts.
type prefetcher struct {
	ranks []uint64 // of the puts, provided that their conditions hold
	next  int
}

func (p *prefetcher) expectGroup(keys *index, ops []operation) {
	p.ranks, p.next = p.ranks[:0], 0
	for i := range ops {
		if ops[i].txn != nil && keys.tree.len >= prefetchMinKeys {
			p.expectPuts(keys.prefix, ops[i].txn)
		}
	}
}

func (p *prefetcher) expectPuts(prefix string, t *Txn) {
	for i := range t.Then {
		switch o := &t.Then[i]; o.Kind {
		case PutKey:
			p.ranks = append(p.ranks, keyRank(prefix, o.Key))
		case Nested:
			p.expectPuts(prefix, o.Txn)
		}
	}
}

func (p *prefetcher) beforePut(t *tree, table chunkTable) {
	if p.next%prefetchBatch == 0 && p.next+1 < len(p.ranks) {
		t.prefetchRanks(table, p.ranks[p.next:min(p.next+prefetchBatch, len(p.ranks))])
	}
	p.next++
}

// prefetchRanks descends a tree that is not empty for up to prefetchBatch ranks, a level at a time.
func (t *tree) prefetchRanks(table chunkTable, ranks []uint64) {
	var nodes [prefetchBatch]*treeNode
	var at [prefetchBatch]int
	var refs [prefetchBatch]ref

	for j := range ranks {
		nodes[j] = t.root
	}

	for {
		prefetchNodes(nodes[:len(ranks)])
		for j, rank := range ranks {
			at[j] = max(nodes[j].countRanksBelow(rank+1)-1, 0)
		}

		if nodes[0].children == nil {
			break
		}

		for j := range ranks {
			nodes[j] = nodes[j].children[at[j]]
		}
	}

	for j := range ranks {
		refs[j] = nodes[j].refs[at[j]]
	}

	table.prefetchRecords(refs[:len(ranks)])
}

// prefetchNodes returns a sum only so that the compiler keeps the loads.
//
//go:noinline
func prefetchNodes(nodes []*treeNode) (sum uint64) {
	for i := 0; i < fanout; i += ranksPerLine {
		for _, n := range nodes {
			sum += n.ranks.at[i]
		}
	}
	for _, n := range nodes {
		sum += uint64(n.refs[0])
	}
	return sum
}

// prefetchEntry loads the start of a log entry, which has left the CPU's cache on its way to the disk. The decoder
// would wait for one operation after the other, since each length leads to the next.
//
//go:noinline
func prefetchEntry(entry []byte) (sum byte) { //nolint:unparam // without a result the compiler drops the loads
	const cacheLine, most = 64, 256 << 10
	for i := 0; i < min(len(entry), most); i += cacheLine {
		sum += entry[i]
	}
	return sum
}

// prefetchRecords loads the headers of records and the start of their keys. It skips 0.
//
//go:noinline
func (t chunkTable) prefetchRecords(
	refs []ref,
) (sum byte) { //nolint:unparam // without a result the compiler drops the loads
	for _, r := range refs {
		if r != 0 {
			record := t[r.chunkIndex()].mem[uint32(r):]
			sum += record[0] + record[min(64, len(record)-1)]
		}
	}
	runtime.KeepAlive(t)
	return sum
}

// prefetchPredecessors loads up to prefetchBatch records, and then their previous versions, which must not be purged
// yet.
func (t chunkTable) prefetchPredecessors(refs []ref) {
	var previous [prefetchBatch]ref
	for i, r := range refs {
		previous[i] = t.versionAt(r).previousRef()
	}
	t.prefetchRecords(previous[:len(refs)])
}
