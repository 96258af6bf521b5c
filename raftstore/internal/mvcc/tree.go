package mvcc

import (
	"math/bits"
	"slices"
)

const (
	fanout       = 60 // a node and its ranks then each fill an allocation of 512 bytes
	ranksPerLine = 8  // of the CPU's cache
)

// item is an index entry. It has no pointers, so the garbage collector does not scan the items of a tree.
type item struct {
	rank uint64
	ref  ref
}

// searchKey is a position in a tree. Keys are compared only among equal ranks, which needs the table of their records.
type searchKey struct {
	table chunkTable
	rank  uint64
	key   string
}

// tree is a copy-on-write B+ tree of items, ordered by rank and then by key. The zero tree is empty.
type tree struct {
	root       *treeNode
	len        int
	generation uint64 // nodes of earlier generations are shared with clones
}

// treeNode is never empty. An inner node's items are the first items of its children, so none refers to a freed record.
type treeNode struct {
	children   *[fanout]*treeNode // nil in a leaf
	ranks      *rankBlock         // apart from refs, so that overwriting a key copies only half as much
	generation uint64
	len        int
	refs       [fanout]ref
}

func newTreeNode(generation uint64) *treeNode {
	return &treeNode{ranks: &rankBlock{generation: generation}, generation: generation}
}

// rankBlock has the ranks of a node. The copies of the node share it until a rank changes.
type rankBlock struct {
	at         [fanout]uint64
	generation uint64
}

// unshareRanks returns the ranks of an unshared node, after replacing them with a copy if a clone may have them.
func (n *treeNode) unshareRanks() *[fanout]uint64 {
	if n.ranks.generation != n.generation {
		n.ranks = &rankBlock{at: n.ranks.at, generation: n.generation}
	}
	return &n.ranks.at
}

// clone returns a read-only copy in O(1).
func (t *tree) clone() tree {
	t.generation++
	return *t
}

func (n *treeNode) itemAt(i int) item { return item{n.ranks.at[i], n.refs[i]} }

func (n *treeNode) putItem(i int, it item) {
	n.refs[i] = it.ref
	if n.ranks.at[i] != it.rank {
		n.unshareRanks()[i] = it.rank
	}
}

// countRanksBelow first finds the cache line and then the place in it. Unlike those of a binary search, its loads do
// not depend on each other, so a cold node costs one memory latency.
func (n *treeNode) countRanksBelow(rank uint64) int {
	ranks, count := n.ranks.at[:n.len], 0
	for i := ranksPerLine - 1; i < len(ranks); i += ranksPerLine {
		_, below := bits.Sub64(ranks[i], rank, 0)
		count += int(below) * ranksPerLine
	}

	for _, r := range ranks[count:min(count+ranksPerLine-1, len(ranks))] {
		_, below := bits.Sub64(r, rank, 0)
		count += int(below)
	}

	return count
}

// findFloor returns the position of the last item at or before k, or -1.
func (n *treeNode) findFloor(k *searchKey) (i int, exact bool) {
	lo := n.countRanksBelow(k.rank)
	hi := lo
	for hi < n.len && n.ranks.at[hi] == k.rank {
		hi++
	}

	for lo < hi {
		mid := (lo + hi) / 2
		switch k.table.versionAt(n.refs[mid]).compareKeyTo(k.key) {
		case 0:
			return mid, true
		case -1:
			lo = mid + 1
		default:
			hi = mid
		}
	}

	return lo - 1, false
}

// findRef returns the record at k, or 0.
func (t *tree) findRef(k searchKey) ref {
	for n := t.root; n != nil; {
		i, exact := n.findFloor(&k)
		if exact {
			return n.refs[i]
		}
		if i < 0 || n.children == nil {
			break
		}
		n = n.children[i]
	}

	return 0
}

// ascendFrom calls f with the items from k upwards, or with all if k is nil, until f returns false. n may be nil.
func (n *treeNode) ascendFrom(k *searchKey, f func(item) bool) bool {
	if n == nil {
		return true
	}

	i, exact := 0, true
	if k != nil {
		i, exact = n.findFloor(k)
	}
	if !exact && (n.children == nil || i < 0) {
		i++
	}

	for ; i < n.len; i, k = i+1, nil {
		if n.children == nil && !f(n.itemAt(i)) || n.children != nil && !n.children[i].ascendFrom(k, f) {
			return false
		}
	}

	return true
}

// descendFrom is like ascendFrom, downwards.
func (n *treeNode) descendFrom(k *searchKey, f func(item) bool) bool {
	if n == nil {
		return true
	}

	i := n.len - 1
	if k != nil {
		i, _ = n.findFloor(k)
	}

	for ; i >= 0; i, k = i-1, nil {
		if n.children == nil && !f(n.itemAt(i)) || n.children != nil && !n.children[i].descendFrom(k, f) {
			return false
		}
	}

	return true
}

// Scan calls f with each item in order, until f returns false.
func (t *tree) Scan(f func(item) bool) { t.root.ascendFrom(nil, f) }

// unshareNode returns the node at link, after replacing it with a copy if a clone may have it.
func (t *tree) unshareNode(link **treeNode) *treeNode {
	if (*link).generation != t.generation {
		n := **link
		n.generation = t.generation
		if n.children != nil {
			children := *n.children
			n.children = &children
		}
		*link = &n
	}

	return *link
}

// setRef inserts or replaces the record at k.
func (t *tree) setRef(k searchKey, r ref) {
	if t.root == nil {
		t.root = newTreeNode(t.generation)
	}
	if right := t.setBelow(t.unshareNode(&t.root), &k, r); right != nil {
		t.root = t.newParent(t.root, right)
	}
}

// setBelow returns n's new right sibling if n was split.
func (t *tree) setBelow(n *treeNode, k *searchKey, r ref) *treeNode {
	i, exact := n.findFloor(k)
	switch {
	case n.children != nil:
		i = max(i, 0)
		child := t.unshareNode(&n.children[i])
		right := t.setBelow(child, k, r)
		n.putItem(i, child.itemAt(0))
		if right != nil {
			return n.insertItem(i+1, right.itemAt(0), right)
		}
	case exact:
		n.refs[i] = r
	default:
		t.len++
		return n.insertItem(i+1, item{k.rank, r}, nil)
	}

	return nil
}

// insertItem returns n's new right sibling if n was full.
func (n *treeNode) insertItem(i int, it item, child *treeNode) (right *treeNode) {
	if n.len == fanout {
		keep := min(max(i, fanout/2), fanout*7/8) // ascending keys leave nearly full nodes behind
		right = newTreeNode(n.generation)
		if n.children != nil {
			right.children = new([fanout]*treeNode)
		}

		right.replaceTail(0, n, keep)
		n.replaceTail(keep, n, fanout)
		if i > keep {
			n, i = right, i-keep
		}
	}

	n.replaceTail(i+1, n, i)
	n.putItem(i, it)
	if child != nil {
		n.children[i] = child
	}

	return right
}

// replaceTail replaces n's items from position to on with those of src, which may be n, from position from on.
func (n *treeNode) replaceTail(to int, src *treeNode, from int) {
	end, ranks := src.len, n.unshareRanks()
	n.len = to + copy(ranks[to:], src.ranks.at[from:end])
	copy(n.refs[to:], src.refs[from:end])
	if n.children != nil {
		copy(n.children[to:], src.children[from:end])
		clear(n.children[n.len:])
	}
}

// deleteRef removes the item at k, if there is one.
func (t *tree) deleteRef(k searchKey) {
	if t.root == nil {
		return
	}

	t.deleteBelow(t.unshareNode(&t.root), &k)
	for t.root.len == 1 && t.root.children != nil {
		t.root = t.root.children[0]
	}

	if t.len == 0 {
		t.root = nil
	}
}

func (t *tree) deleteBelow(n *treeNode, k *searchKey) {
	i, exact := n.findFloor(k)
	if i < 0 || n.children == nil {
		if exact {
			n.replaceTail(i, n, i+1)
			t.len--
		}
		return
	}

	child := t.unshareNode(&n.children[i])
	t.deleteBelow(child, k)
	if child.len == 0 {
		n.replaceTail(i, n, i+1)
	} else {
		n.putItem(i, child.itemAt(0))
	}

	t.mergeIfSparse(n, i)
	t.mergeIfSparse(n, i-1)
}

// mergeIfSparse merges n's children i and i+1, if that leaves room enough not to split again soon.
func (t *tree) mergeIfSparse(n *treeNode, i int) {
	if i < 0 || i+1 >= n.len || n.children[i].len+n.children[i+1].len > fanout*3/4 {
		return
	}
	left := t.unshareNode(&n.children[i])
	left.replaceTail(left.len, n.children[i+1], 0)
	n.replaceTail(i+1, n, i+2)
}

func (t *tree) newParent(children ...*treeNode) *treeNode {
	n := newTreeNode(t.generation)
	n.children, n.len = new([fanout]*treeNode), len(children)
	for i, child := range children {
		n.children[i] = child
		n.putItem(i, child.itemAt(0))
	}
	return n
}

// buildTree builds a tree of full nodes from at least one record, without a search.
func buildTree(sorted []ref, fillRanks func(refs []ref, ranks []uint64)) tree {
	t := tree{len: len(sorted)}
	var level []*treeNode
	for refs := range slices.Chunk(sorted, fanout) {
		leaf := newTreeNode(t.generation)
		leaf.len = len(refs)
		copy(leaf.refs[:], refs)
		fillRanks(refs, leaf.ranks.at[:])
		level = append(level, leaf)
	}

	for len(level) > 1 {
		var parents []*treeNode
		for children := range slices.Chunk(level, fanout) {
			parents = append(parents, t.newParent(children...))
		}
		level = parents
	}

	t.root = level[0]
	return t
}
