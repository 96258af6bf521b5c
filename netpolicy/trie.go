package netpolicy

import (
	"iter"
	"math/bits"
)

// persistentMap is a map whose copies are snapshots: later changes to the original do not affect them. It is a
// compressed hash-array mapped prefix trie (Steindorfer and Vinju, "Optimizing Hash-Array Mapped Tries for Fast and
// Lean Immutable JVM Collections", OOPSLA 2015), so two versions can be compared in time proportional to their
// difference. The zero value is empty, and readers need no lock.
type persistentMap[K trieKey, V any] struct {
	root *trieNode[K, V]
	size int
}

// editToken lets a writer modify in place the nodes that were created with it. A writer must switch to a new token
// after each snapshot.
type editToken struct{ _ byte }

// trieKey is a hashable key. All 64 bits of the hash are used, the low ones first.
type trieKey interface {
	comparable
	Hash() uint64
}

type trieNode[K trieKey, V any] struct {
	owner                *editToken
	entryBits, childBits uint32 // which of the 32 slots hold an entry or a child
	entries              []trieEntry[K, V]
	children             []*trieNode[K, V]
}

type trieEntry[K trieKey, V any] struct {
	key K
	val V
}

const (
	trieFanBits  = 5
	trieFanMask  = 1<<trieFanBits - 1
	trieMaxShift = 60 // beyond it the hash is exhausted, and a node is a collision list
)

// Get returns k's value.
func (t *persistentMap[K, V]) Get(k K) (v V, ok bool) {
	if t.root == nil {
		return v, false
	}

	h := k.Hash()
	for n := t.root; ; h >>= trieFanBits {
		if n.isCollisionList() {
			for i := range n.entries {
				if n.entries[i].key == k {
					return n.entries[i].val, true
				}
			}
			return v, false
		}

		bit := uint32(1) << (h & trieFanMask)
		if n.entryBits&bit != 0 {
			if e := &n.entries[slotIndex(n.entryBits, bit)]; e.key == k {
				return e.val, true
			}
			return v, false
		}

		if n.childBits&bit == 0 {
			return v, false
		}

		n = n.children[slotIndex(n.childBits, bit)]
	}
}

// Has reports whether k is in the map.
func (t *persistentMap[K, V]) Has(k K) bool {
	_, ok := t.Get(k)
	return ok
}

// isCollisionList reports whether n is a plain list of entries with equal hashes.
func (n *trieNode[K, V]) isCollisionList() bool { return n.entryBits == 0 && len(n.entries) > 0 }

func slotIndex(m, bit uint32) int { return bits.OnesCount32(m & (bit - 1)) }

// Len is the number of keys.
func (t *persistentMap[K, V]) Len() int { return t.size }

// Set sets k's value.
func (t *persistentMap[K, V]) Set(e *editToken, k K, v V) {
	if t.root == nil {
		t.root = &trieNode[K, V]{owner: e}
	}
	root, added := t.root.setEntry(e, 0, k.Hash(), k, v)
	t.root = root
	if added {
		t.size++
	}
}

// editableCopy returns n if e owns it, and otherwise a copy that e owns.
//
//go:noinline
func (n *trieNode[K, V]) editableCopy(e *editToken) *trieNode[K, V] {
	if n.owner == e {
		return n
	}

	return &trieNode[K, V]{
		e,
		n.entryBits,
		n.childBits,
		append([]trieEntry[K, V](nil), n.entries...),
		append([]*trieNode[K, V](nil), n.children...),
	}
}

func (n *trieNode[K, V]) setEntry(e *editToken, shift uint, h uint64, k K, v V) (*trieNode[K, V], bool) {
	n = n.editableCopy(e)
	if shift > trieMaxShift {
		for i := range n.entries {
			if n.entries[i].key == k {
				n.entries[i].val = v
				return n, false
			}
		}
		n.entries = append(n.entries, trieEntry[K, V]{k, v})
		return n, true
	}

	bit := uint32(1) << (h >> shift & trieFanMask)
	switch {
	case n.childBits&bit != 0:
		i := slotIndex(n.childBits, bit)
		child, added := n.children[i].setEntry(e, shift+trieFanBits, h, k, v)
		n.children[i] = child
		return n, added
	case n.entryBits&bit == 0:
		n.entries = insertAt(n.entries, slotIndex(n.entryBits, bit), trieEntry[K, V]{k, v})
		n.entryBits |= bit
		return n, true
	}

	i := slotIndex(n.entryBits, bit)
	old := n.entries[i]
	if old.key == k {
		n.entries[i].val = v
		return n, false
	}

	child := &trieNode[K, V]{owner: e}
	child, _ = child.setEntry(e, shift+trieFanBits, old.key.Hash(), old.key, old.val)
	child, _ = child.setEntry(e, shift+trieFanBits, h, k, v)
	n.entries = deleteAt(n.entries, i)
	n.entryBits &^= bit
	n.children = insertAt(n.children, slotIndex(n.childBits, bit), child)
	n.childBits |= bit
	return n, true
}

// deleteAt and insertAt are slices.Delete and slices.Insert for one element, at a fraction of their machine code for
// each type.
//
//go:noinline
func deleteAt[E any](s []E, i int) []E {
	last := len(s) - 1
	copy(s[i:], s[i+1:])
	clear(s[last:])
	return s[:last]
}

//go:noinline
func insertAt[E any](s []E, i int, e E) []E {
	s = append(s, e)
	copy(s[i+1:], s[i:])
	s[i] = e
	return s
}

// Delete removes k, if it is present.
func (t *persistentMap[K, V]) Delete(e *editToken, k K) {
	if _, ok := t.Get(k); !ok {
		return
	}
	t.root = t.root.deleteEntry(e, 0, k.Hash(), k)
	t.size--
}

func (n *trieNode[K, V]) deleteEntry(e *editToken, shift uint, h uint64, k K) *trieNode[K, V] {
	n = n.editableCopy(e)
	if shift > trieMaxShift {
		for i := range n.entries {
			if n.entries[i].key == k {
				n.entries = deleteAt(n.entries, i)
				break
			}
		}
		return n
	}

	bit := uint32(1) << (h >> shift & trieFanMask)
	if n.entryBits&bit != 0 {
		i := slotIndex(n.entryBits, bit)
		n.entries = deleteAt(n.entries, i)
		n.entryBits &^= bit
		return n
	}

	i := slotIndex(n.childBits, bit)
	child := n.children[i].deleteEntry(e, shift+trieFanBits, h, k)
	if len(child.children) == 0 && len(child.entries) == 1 {
		// One entry left: it moves up, so that equal maps have equal shapes.
		n.children = deleteAt(n.children, i)
		n.childBits &^= bit
		n.entries = insertAt(n.entries, slotIndex(n.entryBits, bit), child.entries[0])
		n.entryBits |= bit
		return n
	}

	n.children[i] = child
	return n
}

// All yields the entries in unspecified order.
func (t *persistentMap[K, V]) All() iter.Seq2[K, V] {
	return func(yield func(K, V) bool) { t.root.walkEntries(yield) }
}

func (n *trieNode[K, V]) walkEntries(yield func(K, V) bool) bool {
	if n == nil {
		return true
	}

	for i := range n.entries {
		if !yield(n.entries[i].key, n.entries[i].val) {
			return false
		}
	}

	for _, child := range n.children {
		if !child.walkEntries(yield) {
			return false
		}
	}

	return true
}

// Diff calls f, with both values, for each key that may differ between t and u. It skips the subtrees that they share.
func (t *persistentMap[K, V]) Diff(u *persistentMap[K, V], f func(k K, old V, had bool, now V, has bool)) {
	t.root.diff(u.root, f)
}

func (n *trieNode[K, V]) diff(m *trieNode[K, V], f func(k K, old V, had bool, now V, has bool)) {
	if n == m {
		return
	}

	var zero V
	removed := func(k K, v V) bool { f(k, v, true, zero, false); return true }
	added := func(k K, v V) bool { f(k, zero, false, v, true); return true }
	switch {
	case m == nil:
		n.walkEntries(removed)
		return
	case n == nil:
		m.walkEntries(added)
		return
	case n.isCollisionList() || m.isCollisionList(): // the deepest level, with few entries
		n.diffEntries(m, f)
		return
	}

	for all := n.entryBits | n.childBits | m.entryBits | m.childBits; all != 0; all &= all - 1 {
		bit := all & -all
		a, b := n.slotAt(bit), m.slotAt(bit)
		switch {
		case a.node != nil && b.node != nil:
			a.node.diff(b.node, f)
		case a.node == nil && b.node == nil:
			a.entryAsList().diffEntries(b.entryAsList(), f)
		default: // an entry or nothing against a subtree
			a.flattenToList().diffEntries(b.flattenToList(), f)
		}
	}
}

// trieSlot is the content of one of a node's 32 slots.
type trieSlot[K trieKey, V any] struct {
	entry *trieEntry[K, V]
	node  *trieNode[K, V]
}

func (n *trieNode[K, V]) slotAt(bit uint32) (p trieSlot[K, V]) {
	if n.entryBits&bit != 0 {
		p.entry = &n.entries[slotIndex(n.entryBits, bit)]
	} else if n.childBits&bit != 0 {
		p.node = n.children[slotIndex(n.childBits, bit)]
	}
	return p
}

// entryAsList returns the slot's entry, if any, as a list.
func (p trieSlot[K, V]) entryAsList() *trieNode[K, V] {
	if p.entry == nil {
		return &trieNode[K, V]{}
	}
	return &trieNode[K, V]{entries: []trieEntry[K, V]{*p.entry}}
}

// flattenToList returns all entries in and below the slot.
func (p trieSlot[K, V]) flattenToList() *trieNode[K, V] {
	if p.node == nil {
		return p.entryAsList()
	}
	var all trieNode[K, V]
	p.node.walkEntries(func(k K, v V) bool {
		all.entries = append(all.entries, trieEntry[K, V]{k, v})
		return true
	})
	return &all
}

func (n *trieNode[K, V]) diffEntries(m *trieNode[K, V], f func(k K, old V, had bool, now V, has bool)) {
	var zero V
	for _, x := range n.entries {
		if y := m.findEntry(x.key); y != nil {
			f(x.key, x.val, true, y.val, true)
		} else {
			f(x.key, x.val, true, zero, false)
		}
	}

	for _, y := range m.entries {
		if n.findEntry(y.key) == nil {
			f(y.key, zero, false, y.val, true)
		}
	}
}

// findEntry searches the entries of n itself linearly.
func (n *trieNode[K, V]) findEntry(k K) *trieEntry[K, V] {
	for i := range n.entries {
		if n.entries[i].key == k {
			return &n.entries[i]
		}
	}
	return nil
}
