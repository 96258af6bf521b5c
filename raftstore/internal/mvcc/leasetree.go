package mvcc

import "github.com/tidwall/btree"

// leaseTree holds leases in the order of their IDs. Copy shares the nodes until either tree changes them.
type leaseTree struct {
	tree any // *btree.BTreeG[Lease], which each importer of raftstore would compile again if it could reach the type
}

func newLeaseTree() leaseTree {
	return leaseTree{btree.NewBTreeGOptions(func(a, b Lease) bool { return a.ID < b.ID }, btree.Options{NoLocks: true})}
}

func btreeOf(t leaseTree) *btree.BTreeG[Lease] { return t.tree.(*btree.BTreeG[Lease]) }

func (t leaseTree) Get(id int64) (Lease, bool)    { return btreeOf(t).Get(Lease{ID: id}) }
func (t leaseTree) Set(l Lease)                   { btreeOf(t).Set(l) }
func (t leaseTree) Delete(id int64) (Lease, bool) { return btreeOf(t).Delete(Lease{ID: id}) }
func (t leaseTree) Scan(f func(Lease) bool)       { btreeOf(t).Scan(f) }
func (t leaseTree) Len() int                      { return btreeOf(t).Len() }
func (t leaseTree) Copy() leaseTree               { return leaseTree{btreeOf(t).Copy()} }
