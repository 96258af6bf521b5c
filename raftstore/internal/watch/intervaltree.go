package watch

import (
	"cmp"

	"github.com/clusterparts/clusterparts/raftstore/internal/mvcc"
)

// intervalTree finds the spans that contain a key. It is a treap ordered by span start, in which each node stores the
// greatest end in its subtree (Cormen et al., Introduction to Algorithms, 14.3; Seidel and Aragon, Randomized Search
// Trees). Finding m of n spans takes O(m log n) steps.
type intervalTree struct {
	root *treeNode
	seed uint64
}

type treeNode struct {
	t           *topic
	pri         uint64
	left, right *treeNode
	end         mvcc.Span // Hi or Inf is the greatest end in this subtree
}

func compareSpans(a, b mvcc.Span) int {
	switch {
	case a.Lo != b.Lo:
		return cmp.Compare(a.Lo, b.Lo)
	case a.Inf != b.Inf:
		if b.Inf {
			return -1
		}
		return 1
	case a.Inf:
		return 0
	}

	return cmp.Compare(a.Hi, b.Hi)
}

// extendEnd raises b.end to cover the subtree o.
func (b *treeNode) extendEnd(o *treeNode) {
	if o != nil && !b.end.Inf && (o.end.Inf || o.end.Hi > b.end.Hi) {
		b.end = o.end
	}
}

func (b *treeNode) recomputeEnd() {
	b.end = b.t.span
	b.extendEnd(b.left)
	b.extendEnd(b.right)
}

func (t *intervalTree) findTopic(sp mvcc.Span) *topic {
	for b := t.root; b != nil; {
		switch c := compareSpans(sp, b.t.span); {
		case c == 0:
			return b.t
		case c < 0:
			b = b.left
		default:
			b = b.right
		}
	}

	return nil
}

// insertTopic adds a topic whose span is not in the tree.
func (t *intervalTree) insertTopic(topic *topic) {
	t.seed = t.seed*6364136223846793005 + 1442695040888963407 // Knuth's MMIX
	b := &treeNode{t: topic, pri: t.seed >> 16}
	l, r := splitTreap(t.root, topic.span)
	b.recomputeEnd()
	t.root = mergeTreaps(mergeTreaps(l, b), r)
}

// removeTopic removes a topic that is in the tree.
func (t *intervalTree) removeTopic(topic *topic) { t.root = withoutSpan(t.root, topic.span) }

func withoutSpan(b *treeNode, sp mvcc.Span) *treeNode {
	switch c := compareSpans(sp, b.t.span); {
	case c == 0:
		return mergeTreaps(b.left, b.right)
	case c < 0:
		b.left = withoutSpan(b.left, sp)
	default:
		b.right = withoutSpan(b.right, sp)
	}

	b.recomputeEnd()
	return b
}

// splitTreap separates the spans before sp from the rest.
func splitTreap(b *treeNode, sp mvcc.Span) (l, r *treeNode) {
	if b == nil {
		return nil, nil
	}

	if compareSpans(b.t.span, sp) < 0 {
		b.right, r = splitTreap(b.right, sp)
		l = b
	} else {
		l, b.left = splitTreap(b.left, sp)
		r = b
	}

	b.recomputeEnd()
	return l, r
}

// mergeTreaps joins two trees. All spans of l must sort before those of r.
func mergeTreaps(l, r *treeNode) *treeNode {
	switch {
	case l == nil:
		return r
	case r == nil:
		return l
	case l.pri > r.pri:
		l.right = mergeTreaps(l.right, r)
		l.recomputeEnd()
		return l
	default:
		r.left = mergeTreaps(l, r.left)
		r.recomputeEnd()
		return r
	}
}

// visitContaining calls f with each topic whose span contains key.
func (t *intervalTree) visitContaining(key string, f func(*topic)) { t.root.visitContaining(key, f) }

func (b *treeNode) visitContaining(key string, f func(*topic)) {
	for b != nil && (b.end.Inf || b.end.Hi > key) {
		b.left.visitContaining(key, f)
		if b.t.span.Lo > key {
			return // the right subtree starts after key too
		}
		if b.t.span.Contains(key) {
			f(b.t)
		}
		b = b.right
	}
}
