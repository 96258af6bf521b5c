package netpolicy

import (
	"slices"

	"github.com/clusterparts/clusterparts"
)

// labelIndex finds the selectors that may match a pod. Most selectors require one of a few values for some label, and
// are listed under each of those values; the others are not indexed. A pod is thus only matched against selectors that
// share a label with it.
type labelIndex[K trieKey, V any] struct {
	byLabel persistentMap[stringKey, *labelBucket[K, V]]
}

// labelBucket lists the entries of one label. A list is several times faster than a trie to fill and to walk, at the
// price of one copy for each snapshot that changes it.
type labelBucket[K trieKey, V any] struct {
	owner   *editToken
	entries []trieEntry[K, V]
}

// indexKeys returns the keys for the label that allows the fewest values, or none if p requires no specific value.
func (p *podSelection) indexKeys() []stringKey {
	var best clusterparts.Requirement
	for _, r := range p.labels.Requirements() {
		if r.Operator == clusterparts.OpIn && (best.Key == "" || len(r.Values) < len(best.Values)) {
			best = r
		}
	}

	list := make([]stringKey, len(best.Values))
	for i, v := range best.Values {
		list[i] = labelIndexKey(p.namespace, best.Key, v)
	}

	slices.Sort(list)
	return slices.Compact(list)
}

// labelIndexKey returns the key for a label. Selections that span namespaces use the empty namespace.
func labelIndexKey(ns, key, value string) stringKey { return stringKey(ns + "\n" + key + "\n" + value) }

// editableBucket returns the bucket of a label, created or copied so that e owns it.
func (x *labelIndex[K, V]) editableBucket(e *editToken, at stringKey) *labelBucket[K, V] {
	old, ok := x.byLabel.Get(at)
	if ok && old.owner == e {
		return old
	}

	b := &labelBucket[K, V]{owner: e}
	if ok {
		b.entries = slices.Clone(old.entries)
	}

	x.byLabel.Set(e, at, b)
	return b
}

// addEntry adds k, which must not be in the index.
func (x *labelIndex[K, V]) addEntry(e *editToken, labelKeys []stringKey, k K, v V) {
	for _, at := range labelKeys {
		b := x.editableBucket(e, at)
		b.entries = append(b.entries, trieEntry[K, V]{k, v})
	}
}

func (x *labelIndex[K, V]) removeEntry(e *editToken, labelKeys []stringKey, k K) {
	for _, at := range labelKeys {
		b := x.editableBucket(e, at)
		b.entries = slices.DeleteFunc(b.entries, func(y trieEntry[K, V]) bool { return y.key == k })
		if len(b.entries) == 0 {
			x.byLabel.Delete(e, at)
		}
	}
}

// forEachCandidate calls f once for each entry that may match a pod with these labels.
func (x *labelIndex[K, V]) forEachCandidate(ns string, labels clusterparts.Labels, f func(V)) {
	for key, value := range labels {
		for _, of := range [...]string{ns, ""} {
			if b, ok := x.byLabel.Get(labelIndexKey(of, key, value)); ok {
				for _, y := range b.entries {
					f(y.val)
				}
			}
		}
	}
}
