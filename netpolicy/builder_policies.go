package netpolicy

import (
	"slices"
)

// putPolicy stores p and takes ownership of it.
func (b *snapshotBuilder) putPolicy(p *compiledPolicy) {
	old := b.policyByKey(p.key)
	if old != nil {
		b.unindexPolicy(old)
	}

	b.linkGroups(p)
	p.forUndecided = p.compileForUndecided()
	for _, g := range p.groups {
		x, _ := b.groups.Get(g.id)
		b.groups.Set(b.edit, g.id, refCounted[*peerGroup]{g, x.refs + 1})
	}

	b.countEgressPortNames(p, 1)
	b.indexPolicy(p)

	b.pending.markSubjects(p)
	if old != nil {
		b.releasePolicy(old)
	} else {
		b.policyCount++
	}
}

// linkGroups resolves the peer selections of p to the builder's shared groups.
func (b *snapshotBuilder) linkGroups(p *compiledPolicy) {
	for d := range numDirections {
		for i := range p.rules[d] {
			r := &p.rules[d][i]
			for _, q := range r.selections {
				g := b.internGroup(newPeerGroup(q))
				if !slices.Contains(p.groups, g) {
					p.groups = append(p.groups, g)
				}
				if !slices.Contains(r.groupIDs, g.id) {
					r.groupIDs = append(r.groupIDs, g.id)
				}
			}

			slices.Sort(r.groupIDs)
		}
	}
}

// deletePolicy removes a policy, and reports whether it existed.
func (b *snapshotBuilder) deletePolicy(key string) bool {
	old := b.policyByKey(key)
	if old == nil {
		return false
	}
	b.unindexPolicy(old)
	b.releasePolicy(old)
	b.policyCount--
	return true
}

// indexPolicy adds c to the maps that find it by key and by pod.
func (b *snapshotBuilder) indexPolicy(c *compiledPolicy) {
	k, labelKeys := stringKey(c.key), c.subject.indexKeys()
	if c.subject.namespaces != nil {
		b.clusterPolicies.Set(b.edit, k, c)
		return
	}

	b.policyIndex.addEntry(b.edit, labelKeys, k, c)
	b.updateNamespace(c.subject.namespace, func(sp *namespaceInfo) {
		sp.policies.Set(b.edit, k, c)
		if len(labelKeys) == 0 {
			sp.unindexedPolicies.Set(b.edit, k, c)
		}
	})
}

// unindexPolicy undoes indexPolicy.
func (b *snapshotBuilder) unindexPolicy(old *compiledPolicy) {
	k := stringKey(old.key)
	if old.subject.namespaces != nil {
		b.clusterPolicies.Delete(b.edit, k)
		return
	}

	b.policyIndex.removeEntry(b.edit, old.subject.indexKeys(), k)
	b.updateNamespace(old.subject.namespace, func(sp *namespaceInfo) {
		sp.policies.Delete(b.edit, k)
		sp.unindexedPolicies.Delete(b.edit, k)
	})
}

// releasePolicy drops the references of a replaced or deleted policy, and marks its pods for recomputation.
func (b *snapshotBuilder) releasePolicy(old *compiledPolicy) {
	b.pending.markSubjects(old)
	b.countEgressPortNames(old, -1)
	for _, g := range old.groups {
		c, _ := b.groups.Get(g.id)
		c.refs--
		if c.refs > 0 {
			b.groups.Set(b.edit, g.id, c)
			continue
		}

		b.groups.Delete(b.edit, g.id)
		switch {
		case g.block != nil:
			b.pending.blocks = true
		case g.pods == nil:
			b.hostGroups.Delete(b.edit, g.id)
			b.pending.hostGroups = true
		default:
			b.pending.removedGroups = append(b.pending.removedGroups, g)
			if g.indexed {
				b.groupIndex.removeEntry(b.edit, g.pods.indexKeys(), g.id)
			} else {
				b.updateNamespacesOf(g, func(sp *namespaceInfo) { sp.unindexedGroups.Delete(b.edit, g.id) })
			}
		}
	}
}

// internGroup returns the existing group equal to g, or registers g. The caller increments the reference count.
func (b *snapshotBuilder) internGroup(g *peerGroup) *peerGroup {
	h := idHasher{}
	h.writeString(g.text)
	for n := contentID(h.sumID()); ; n = max(n+1, 3) {
		c, taken := b.groups.Get(n)
		if taken && c.v.text != g.text {
			continue
		}

		if !taken {
			g.id = n
			b.groups.Set(b.edit, n, refCounted[*peerGroup]{g, 0})
			switch {
			case g.block != nil:
				b.pending.blocks = true
			case g.pods == nil:
				b.hostGroups.Set(b.edit, n, g)
				b.pending.hostGroups = true
			default:
				b.pending.addedGroups = append(b.pending.addedGroups, g)
				if labelKeys := g.pods.indexKeys(); len(labelKeys) > 0 {
					g.indexed, g.exactIndex = true, len(g.pods.labels.Requirements()) == 1
					b.groupIndex.addEntry(b.edit, labelKeys, n, g)
				} else {
					b.updateNamespacesOf(g, func(sp *namespaceInfo) { sp.unindexedGroups.Set(b.edit, n, g) })
				}
			}

			return g
		}

		return c.v
	}
}

// updateNamespacesOf changes each namespace whose pods g can contain.
func (b *snapshotBuilder) updateNamespacesOf(g *peerGroup, change func(*namespaceInfo)) {
	for _, sp := range b.namespacesOf(g.pods) {
		b.updateNamespace(sp.name, change)
	}
}

// countEgressPortNames adjusts the use counts of the named ports in the egress rules of p.
func (b *snapshotBuilder) countEgressPortNames(p *compiledPolicy, by int) {
	for i := range p.rules[dirEgress] {
		for _, q := range p.rules[dirEgress][i].portNames {
			k := stringKey(string(q.proto) + " " + q.name)
			n, _ := b.egressPortNames.Get(k)
			if n+by == 0 {
				b.egressPortNames.Delete(b.edit, k)
			} else {
				b.egressPortNames.Set(b.edit, k, n+by)
			}

			if n == 0 || n+by == 0 {
				b.pending.portNames = true
			}
		}
	}
}
