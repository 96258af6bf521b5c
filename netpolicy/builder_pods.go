package netpolicy

import (
	"maps"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts"
)

// putPod stores a pod, and reports whether that changed anything.
func (b *snapshotBuilder) putPod(p clusterparts.Pod) bool { return b.putPinnedPod(p, 0) }

// putPinnedPod is putPod for a pod that is known to own its addresses. The claimant with the highest pinOrder wins;
// unpinned pods have 0.
func (b *snapshotBuilder) putPinnedPod(p clusterparts.Pod, pinOrder int) bool {
	key := p.Key()
	if old, ok := b.inputPod(key); ok && old.pinOrder == pinOrder && samePod(&old.pod, &p) {
		return false
	}
	b.updateNamespace(p.Namespace, func(sp *namespaceInfo) {
		sp.pods.Set(b.edit, stringKey(key), &podInfo{pod: p, key: key, ports: namedPortsOf(p), pinOrder: pinOrder})
	})
	b.pending.markPod(key, true)
	return true
}

// deletePod removes a pod, and reports whether it existed.
func (b *snapshotBuilder) deletePod(key string) bool {
	if _, ok := b.inputPod(key); !ok {
		return false
	}
	ns, _, _ := strings.Cut(key, "/")
	b.updateNamespace(ns, func(sp *namespaceInfo) { sp.pods.Delete(b.edit, stringKey(key)) })
	b.pending.markPod(key, false)
	return true
}

// samePod reports whether p and q are equal in all fields that matter to policies.
func samePod(p, q *clusterparts.Pod) bool {
	return p.Node == q.Node && p.HostNetwork == q.HostNetwork && p.Terminating == q.Terminating &&
		p.Finished == q.Finished &&
		maps.Equal(p.Labels, q.Labels) && slices.Equal(p.Addrs, q.Addrs) && slices.Equal(p.Ports, q.Ports) &&
		slices.Equal(p.Unread, q.Unread)
}

func namedPortsOf(p clusterparts.Pod) []namedPort {
	var ports []namedPort
	for _, q := range p.Ports {
		if q.Name != "" {
			ports = append(ports, namedPort{canonicalProtocol(q.Protocol), q.Name, q.Port})
		}
	}
	slices.SortFunc(ports, namedPort.compareTo)
	return slices.Compact(ports)
}

func (b *snapshotBuilder) removeDerivedPod(key string) {
	if p, ok := b.pods.Get(stringKey(key)); ok {
		b.pods.Delete(b.edit, stringKey(key))
		b.releaseAddresses(p, nil)
		b.releaseClasses(p)
	}
}

// recomputePod derives the groups, classes and addresses of a pod.
func (b *snapshotBuilder) recomputePod(key string, matched matchedGroups) {
	ns, _, _ := strings.Cut(key, "/")
	sp, ok := b.namespaces.Get(stringKey(ns))
	if !ok {
		b.removeDerivedPod(key)
		return
	}

	raw, ok := sp.pods.Get(stringKey(key))
	if !ok {
		b.removeDerivedPod(key)
		return
	}

	p := *raw
	old, had := b.pods.Get(stringKey(key))
	if !p.pod.HostNetwork && !p.pod.Finished { // otherwise its addresses are the node's, or already released
		p.groups = b.matchGroups(sp, p.pod.Labels, matched)
		b.classifyPod(sp, &p)
		for _, a := range p.pod.Addrs {
			a = canonicalAddr(a)
			if a.IsValid() && !slices.Contains(p.claimed, a) {
				p.claimed = append(p.claimed, a)
			}
		}
	}

	b.pods.Set(b.edit, stringKey(key), &p)
	if had {
		b.releaseAddresses(old, p.claimed)
		b.releaseClasses(old)
	}

	for _, a := range p.claimed {
		b.claimAddress(a, &p)
	}
}

// matchedGroups remembers, during one batch of changes, the groups of pods by a hash of their namespace and labels. The
// replicas of a workload are thus matched once, and share the result.
type matchedGroups map[uint64]groupMatch

type groupMatch struct {
	namespace *namespaceInfo
	labels    clusterparts.Labels
	groups    []contentID
}

// matchGroups returns the sorted groups of a pod in sp. The result must not be modified.
func (b *snapshotBuilder) matchGroups(
	sp *namespaceInfo, labels clusterparts.Labels, matched matchedGroups,
) (groups []contentID) {
	hash := stringKey(sp.name).Hash()
	for k, v := range labels {
		hash += splitMix64(3*stringKey(k).Hash() + stringKey(v).Hash())
	}

	if m := matched[hash]; m.namespace == sp && maps.Equal(m.labels, labels) {
		return m.groups
	}

	b.groupIndex.forEachCandidate(sp.name, labels, func(g *peerGroup) {
		if sp.isSelectedBy(g.pods) && (g.exactIndex || g.pods.matchesLabels(labels)) {
			groups = append(groups, g.id)
		}
	})

	for _, g := range sp.unindexedGroups.All() {
		if g.pods.matchesLabels(labels) {
			groups = append(groups, g.id)
		}
	}

	slices.Sort(groups)
	matched[hash] = groupMatch{sp, labels, groups}
	return groups
}

// classifyPod finds the policies that apply to p, and sets its classes.
func (b *snapshotBuilder) classifyPod(sp *namespaceInfo, p *podInfo) {
	var by [numDirections][numTiers][]*compiledPolicy
	p.restrictsDNS, p.publicDNS, p.hidesOwnNamespace = false, false, false
	consider := func(c *compiledPolicy) {
		c = sp.versionOf(c)
		if c == nil || !c.subject.matchesLabels(p.pod.Labels) {
			return
		}

		p.restrictsDNS = p.restrictsDNS || c.restrictsDNS
		p.publicDNS = p.publicDNS || c.publicDNS && !c.subject.undecided
		p.hidesOwnNamespace = p.hidesOwnNamespace || c.publicDNS
		for d := range numDirections {
			if c.applies[d] {
				by[d][c.tier] = append(by[d][c.tier], c)
			}
		}
	}

	b.policyIndex.forEachCandidate(sp.name, p.pod.Labels, consider)
	for _, m := range [...]*persistentMap[stringKey, *compiledPolicy]{&b.clusterPolicies, &sp.unindexedPolicies} {
		for _, c := range m.All() {
			consider(c)
		}
	}

	for d := range numDirections {
		if len(by[d][standardTier]) > 0 {
			by[d][baselineTier] = nil
		}
		for t := range numTiers {
			p.classes[d][t] = b.internClass(d, t, by[d][t], p)
		}
	}
}

// internClass takes a reference to the class of p under these policies, and updates the class to their current
// versions.
func (b *snapshotBuilder) internClass(d directionIndex, t tierIndex, policies []*compiledPolicy, p *podInfo) contentID {
	if len(policies) == 0 {
		return 0
	}

	slices.SortFunc(policies, (*compiledPolicy).compareOrder)
	x := &policyClass{direction: d, tier: t, policies: policies}
	if d == dirIngress && len(p.ports) > 0 {
		x.forEachRule(func(r *compiledRule) bool {
			for _, n := range r.portNames {
				for _, q := range p.ports {
					if n.refersTo(q) {
						x.ports = append(x.ports, q)
					}
				}
			}
			return true
		})

		slices.SortFunc(x.ports, namedPort.compareTo)
		x.ports = slices.Compact(x.ports)
	}

	for n := contentID(x.contentHash()); ; n = max(n+1, 3) {
		c, taken := b.classes.Get(n)
		if taken && !c.v.equal(x) {
			continue
		}

		if !taken || !slices.Equal(c.v.policies, x.policies) {
			x.id = n
			x.defaultDeny.defaultOf = x
			c.v = x
		}

		c.refs++
		b.classes.Set(b.edit, n, c)
		return n
	}
}

func (b *snapshotBuilder) releaseClasses(p *podInfo) {
	for _, ids := range p.classes {
		for _, n := range ids {
			if n == 0 {
				continue
			}

			c, _ := b.classes.Get(n)
			c.refs--
			if c.refs == 0 {
				b.classes.Delete(b.edit, n)
			} else {
				b.classes.Set(b.edit, n, c)
			}
		}
	}
}
