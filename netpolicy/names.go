package netpolicy

import (
	"maps"
	"net/netip"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts"
)

// AnnotationRestrictDNS is the annotation that carries ClusterPolicy.RestrictDNS in JSON, as "true" or "false", because
// Kubernetes has no field for it.
const AnnotationRestrictDNS = "clusterparts.github.io/restrict-dns"

// restrictsDNS takes an invalid annotation for "true", so that a mistake fails closed.
func (p *ClusterPolicy) restrictsDNS() bool {
	text, has := p.Annotations[AnnotationRestrictDNS]
	return p.RestrictDNS || has && text != "false"
}

// dnsFields returns the fields that are annotations in JSON, by their keys.
func (p *ClusterPolicy) dnsFields() map[string]bool {
	return map[string]bool{AnnotationRestrictDNS: p.RestrictDNS, annotationPublicDNS: p.PublicDNS}
}

// decodeDNSFields moves the annotations into the fields. An invalid annotation stays, for validation to report.
func (p *ClusterPolicy) decodeDNSFields() {
	p.RestrictDNS, p.PublicDNS = p.restrictsDNS(), p.hasPublicDNS()

	for key := range p.dnsFields() {
		if p.Annotations[key] != "true" {
			continue
		}

		p.Annotations = maps.Clone(p.Annotations)
		delete(p.Annotations, key)
		if len(p.Annotations) == 0 {
			p.Annotations = nil
		}
	}
}

// encodeDNSFields returns the policy's annotations, with one for each field that is set.
func (p *ClusterPolicy) encodeDNSFields() clusterparts.Labels {
	if !p.RestrictDNS && !p.PublicDNS {
		return p.Annotations
	}

	all := clusterparts.Labels{}
	maps.Copy(all, p.Annotations)
	for key, isSet := range p.dnsFields() {
		if isSet {
			all[key] = "true"
		}
	}

	return all
}

func (p *ClusterPolicy) validateDNSFields(f *validator) {
	for _, key := range []string{AnnotationRestrictDNS, annotationPublicDNS} {
		if text, has := p.Annotations[key]; has && text != "true" && text != "false" {
			f.addFault("metadata.annotations["+key+"]", `%.40q is neither "true" nor "false"`, text)
		}
	}

	if p.hasPublicDNS() && !p.restrictsDNS() {
		f.addFault("metadata.annotations["+annotationPublicDNS+"]", "needs %s", AnnotationRestrictDNS)
	}
}

// Names are the names that one pod may resolve under a ClusterPolicy with RestrictDNS. All egress policies of the pod
// count, not only that policy. A Names value is immutable and safe for concurrent use. The zero value allows nothing.
type Names struct {
	policies *Policies
	pod      *podInfo
}

// Names returns the names that the client at an address may resolve, or nil if the client may resolve all names.
//
// podPrefixes are the ranges of the pods' addresses, and may be nil. An address there that belongs to no pod resolves
// nothing while any policy has RestrictDNS, because a pod may outlive its object.
func (p *Policies) Names(client netip.Addr, podPrefixes []netip.Prefix) *Names {
	s := snapshotOf(p)
	client = canonicalAddr(client)
	pod, _ := s.lookupAddress(client)
	switch {
	case pod != nil && pod.restrictsDNS:
		return &Names{p, pod}
	case pod == nil && isInPrefixes(client, podPrefixes) && s.hasDNSRestriction():
		return &Names{}
	}

	return nil
}

// Names is [Policies.Names] on the current snapshot. Before the first Sync, an address in podPrefixes resolves nothing.
// While no policy has RestrictDNS, Names takes no lock and does not allocate.
func (t *Tracker) Names(client netip.Addr, podPrefixes []netip.Prefix) *Names {
	if t.allNames.Load() {
		return nil
	}

	t.mu.Lock()
	p := t.withoutDeferredPods() // while there are any, there is no policy
	t.mu.Unlock()

	if !p.synced && isInPrefixes(canonicalAddr(client), podPrefixes) {
		return &Names{}
	}

	return p.Names(client, podPrefixes)
}

// noteRestrictions updates allNames. The caller holds mu.
func (t *Tracker) noteRestrictions() { t.allNames.Store(t.synced && !builderOf(t).hasDNSRestriction()) }

func isInPrefixes(a netip.Addr, prefixes []netip.Prefix) bool {
	return slices.ContainsFunc(prefixes, func(p netip.Prefix) bool { return p.Contains(a) })
}

func (s *snapshot) hasDNSRestriction() bool {
	for _, p := range s.clusterPolicies.All() {
		if p.restrictsDNS {
			return true
		}
	}
	return false
}

// egressPolicies returns a pod's policies of one tier, in the order of evaluation. A pod that a NetworkPolicy isolates
// has none in the Baseline tier.
func (s *snapshot) egressPolicies(pod *podInfo, tier tierIndex) []*compiledPolicy {
	id := pod.classes[dirEgress][tier]
	if id == 0 {
		return nil
	}
	class, _ := s.classes.Get(id)
	return class.v.policies
}

// Allows reports whether a domain name is among the DomainNames of a rule that accepts the pod's egress. A rule does
// not count behind one that denies or passes all addresses, or in the Baseline tier of a pod that a NetworkPolicy
// isolates. Case and a trailing dot are ignored. A name with a backslash is never allowed, since an escaped dot would
// look like the end of a label.
//
// With ClusterPolicy.PublicDNS, a rule that accepts 0.0.0.0/0 or ::/0 counts as naming each public name.
func (n *Names) Allows(name string) bool {
	if n.pod == nil || strings.Contains(name, `\`) {
		return false
	}

	name = strings.ToLower(strings.TrimSuffix(name, "."))
	isPublic := n.pod.publicDNS && isPublicName(name)
	hasName := func(q peerSelection) bool {
		if q.block != nil {
			return isPublic && q.block.CIDR.Bits() == 0
		}
		return q.domain != "" && domainMatches(q.domain, name)
	}

	return n.isAccepted(hasName, func(r *compiledRule) bool { return r.coversFamiliesOf(n.pod.claimed) })
}

// coversFamiliesOf reports whether r matches all addresses of each family among addrs.
func (r *compiledRule) coversFamiliesOf(addrs []netip.Addr) bool {
	for _, a := range addrs {
		isWhole := func(q peerSelection) bool {
			return q.block != nil && q.block.CIDR.Bits() == 0 && q.block.CIDR.Contains(a)
		}
		if !r.anyPeer && !slices.ContainsFunc(r.selections, isWhole) {
			return false
		}
	}

	return true
}

// namespaceReach is the key of a remembered result of AllowsNamespace.
type namespaceReach struct {
	classes   [numTiers]contentID
	namespace string
}

// AllowsNamespace reports whether the pod may resolve the services of a namespace. That holds for the pod's own
// namespace, except with ClusterPolicy.PublicDNS, and for a namespace with a pod that an accepting egress rule selects
// by labels. A rule does not count behind one that denies or passes all ports of that pod.
func (n *Names) AllowsNamespace(namespace string) bool {
	if n.pod == nil {
		return false
	}
	if namespace == n.pod.pod.Namespace && !n.pod.hidesOwnNamespace {
		return true
	}

	space, exists := snapshotOf(n.policies).namespaces.Get(stringKey(namespace))
	if !exists {
		return false
	}

	// The result is remembered, or a flood of queries would walk a large namespace each time.
	key, remembered := namespaceReach{n.pod.classes[dirEgress], space.name}, n.policies.reached
	if remembered == nil {
		return reachesPodIn(n, space)
	}
	if reaches, known := remembered.Load(key); known {
		return reaches.(bool)
	}

	reaches := reachesPodIn(n, space)
	remembered.Store(key, reaches)
	return reaches
}

// reachesPodIn is no method, for the reason in opaque.go.
func reachesPodIn(n *Names, space *namespaceInfo) bool {
	selectsNamespace := func(q peerSelection) bool { return space.isSelectedBy(q.pods) }
	if !n.isAccepted(selectsNamespace, func(*compiledRule) bool { return false }) {
		return false
	}

	for _, target := range space.pods.All() {
		selects := func(q peerSelection) bool { return selectsNamespace(q) && q.pods.matchesLabels(target.pod.Labels) }
		for _, a := range target.pod.Addrs {
			owner, identity := snapshotOf(n.policies).lookupAddress(canonicalAddr(a))
			matches := func(r *compiledRule) bool { return r.matchesPeer(identity) }
			if owner != nil && owner.key == target.key && n.isAccepted(selects, matches) {
				return true
			}
		}
	}

	return false
}

// isAccepted reports whether the pod's egress reaches an accepting rule with a peer that names a target. covers says
// whether another rule matches all addresses of the target; if that rule has no ports, it hides the rules behind it.
func (n *Names) isAccepted(names func(peerSelection) bool, covers func(*compiledRule) bool) bool {
	for tier := range numTiers {
		policies := snapshotOf(n.policies).egressPolicies(n.pod, tier)
		if action := findAction(policies, names, covers); action != Pass {
			return action == Accept
		}
	}

	return false
}

// findAction is isAccepted for one tier. It returns Pass if no rule decides.
func findAction(policies []*compiledPolicy, names func(peerSelection) bool, covers func(*compiledRule) bool) Action {
	for _, p := range policies {
		for i := range p.rules[dirEgress] {
			r := &p.rules[dirEgress][i]
			if r.action == Accept && slices.ContainsFunc(r.selections, names) {
				return Accept
			}
			if r.action != Accept && r.anyPort && covers(r) {
				return r.action
			}
		}
	}

	return Pass
}
