package netpolicy

import (
	"maps"
	"net/netip"
	"slices"

	"github.com/clusterparts/clusterparts"
)

// pendingChanges is the work left for applyPendingChanges.
type pendingChanges struct {
	pods          map[string]bool // pods to recompute; false: deleted
	addedGroups   []*peerGroup
	removedGroups []*peerGroup
	subjects      []podSelection // the old and new subjects of changed policies
	addrs         map[netip.Addr]bool
	portNames     bool // the keys of snapshot.egressPortNames have changed
	blocks        bool
	hostGroups    bool // groups of nodes or domain names have changed
}

func (w *pendingChanges) nothingPending() bool {
	return len(w.pods) == 0 && len(w.addedGroups) == 0 && len(w.removedGroups) == 0 && len(w.subjects) == 0 &&
		len(w.addrs) == 0 && !w.portNames && !w.blocks && !w.hostGroups
}

func (w *pendingChanges) markPod(key string, exists bool) {
	if w.pods == nil {
		w.pods = map[string]bool{}
	}
	w.pods[key] = exists
}

func (w *pendingChanges) markAddresses(addrs ...netip.Addr) {
	if w.addrs == nil {
		w.addrs = map[netip.Addr]bool{}
	}
	for _, a := range addrs {
		w.addrs[a] = true
	}
}

// snapshotBuilder derives a new snapshot from an old one. It stores objects immediately and defers the derived data to
// buildSnapshot, which recomputes each pod at most once.
type snapshotBuilder struct {
	snapshot
	edit    *editToken
	pending pendingChanges
}

// newSnapshotBuilder starts from a snapshot, which it does not modify.
func newSnapshotBuilder(from snapshot) *snapshotBuilder {
	return &snapshotBuilder{snapshot: from, edit: new(editToken)}
}

// buildSnapshot returns the current state. The builder stays usable.
func (b *snapshotBuilder) buildSnapshot() snapshot {
	b.applyPendingChanges()
	b.edit = new(editToken)
	return b.snapshot
}

// updateNamespace replaces a namespace by a changed copy. It creates a missing one and deletes an unused one.
func (b *snapshotBuilder) updateNamespace(ns string, change func(*namespaceInfo)) {
	var next namespaceInfo
	if sp, ok := b.namespaces.Get(stringKey(ns)); ok {
		next = *sp
	} else {
		next.name = ns
		b.collectUnindexedGroups(&next)
	}

	change(&next)
	if !next.known && next.pods.Len() == 0 && next.policies.Len() == 0 {
		b.namespaces.Delete(b.edit, stringKey(ns))
		return
	}

	b.namespaces.Set(b.edit, stringKey(ns), &next)
}

// collectUnindexedGroups recomputes sp.unindexedGroups.
func (b *snapshotBuilder) collectUnindexedGroups(sp *namespaceInfo) {
	sp.unindexedGroups = persistentMap[contentID, *peerGroup]{}
	for _, g := range b.groups.All() {
		if !g.v.indexed && sp.isSelectedBy(g.v.pods) {
			sp.unindexedGroups.Set(b.edit, g.v.id, g.v)
		}
	}
}

const namespaceNameLabel = "kubernetes.io/metadata.name"

// putNamespace stores a namespace, or deletes it if known is false. It reports whether that changed anything.
func (b *snapshotBuilder) putNamespace(ns string, labels clusterparts.Labels, known bool) bool {
	if known { // Kubernetes sets the label on every namespace
		labels = maps.Clone(labels)
		if labels == nil {
			labels = clusterparts.Labels{}
		}
		labels[namespaceNameLabel] = ns
	}

	sp, had := b.namespaces.Get(stringKey(ns))
	if had && sp.known == known && maps.Equal(sp.labels, labels) || !had && !known {
		return false
	}

	b.updateNamespace(ns, func(sp *namespaceInfo) {
		sp.known, sp.labels = known, labels
		b.collectUnindexedGroups(sp)
		for k := range sp.pods.All() {
			b.pending.markPod(string(k), true)
		}
	})

	return true
}

// applyPendingChanges recomputes the derived data that the changes since its last run affect.
func (b *snapshotBuilder) applyPendingChanges() {
	if b.pending.nothingPending() {
		return
	}

	w := b.pending
	b.pending = pendingChanges{}

	old := b.blocks
	if w.blocks {
		b.blocks = buildBlockMap(b)
	}
	b.markAffectedPods(&w, old)

	// Deleted pods go first, so that other pods can take their addresses.
	for key, exists := range w.pods {
		if !exists {
			b.removeDerivedPod(key)
		}
	}

	matched := matchedGroups{}
	for key, exists := range w.pods {
		if exists {
			b.recomputePod(key, matched)
		}
	}

	// The identities of nodes and domain names depend on their groups and on the blocks.
	if w.hostGroups || w.blocks {
		for _, m := range [...]*persistentMap[ipKey, []string]{&b.nodesByAddr, &b.domainsByAddr} {
			for a := range m.All() {
				w.markAddresses(netip.Addr(a))
			}
		}
	}

	for a := range w.addrs {
		b.recomputeAddress(a)
	}

	if w.blocks {
		old.releaseIdentities(b)
	}
}

// markAffectedPods adds to w the pods whose derived data the other changes in w make stale. old is the map of blocks
// before these changes.
func (b *snapshotBuilder) markAffectedPods(w *pendingChanges, old *blockMap) {
	total := 0
	for _, sp := range b.namespaces.All() {
		total += sp.pods.Len()
	}

	dirty := 0
	for _, exists := range w.pods {
		if exists {
			dirty++
		}
	}

	// add marks the pods of a namespace that satisfy want. It does nothing once all pods are marked.
	add := func(sp *namespaceInfo, want func(*podInfo) bool) {
		if dirty == total {
			return
		}
		for k, p := range sp.pods.All() {
			if _, on := w.pods[string(k)]; !on && want(p) {
				w.markPod(string(k), true)
				dirty++
			}
		}
	}

	for _, g := range slices.Concat(w.addedGroups, w.removedGroups) {
		if dirty < total {
			for _, sp := range b.namespacesOf(g.pods) {
				add(sp, func(p *podInfo) bool { return g.pods.matchesLabels(p.pod.Labels) })
			}
		}
	}

	for _, s := range w.subjects {
		for _, sp := range b.namespacesOf(&s) {
			add(sp, func(p *podInfo) bool { return s.matchesLabels(p.pod.Labels) })
		}
	}

	if w.portNames || w.blocks {
		isInOtherBlocks := func(a netip.Addr) bool {
			return old.identityOf(canonicalAddr(a)) != b.blocks.identityOf(canonicalAddr(a))
		}
		for _, sp := range b.namespaces.All() {
			add(sp, func(p *podInfo) bool {
				return w.portNames && len(p.ports) > 0 || w.blocks && slices.ContainsFunc(p.pod.Addrs, isInOtherBlocks)
			})
		}
	}
}
