package netpolicy

import (
	"net/netip"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts"
)

// snapshot holds all objects and everything derived from them. It is immutable, and cheap to copy because its maps are
// persistent.
type snapshot struct {
	namespaces      persistentMap[stringKey, *namespaceInfo]
	clusterPolicies persistentMap[stringKey, *compiledPolicy]
	pods            persistentMap[stringKey, *podInfo]
	nodes           persistentMap[stringKey, nodeInfo]
	nodesByAddr     persistentMap[ipKey, []string]
	domainsByAddr   persistentMap[ipKey, []string]
	groups          persistentMap[contentID, refCounted[*peerGroup]]
	groupIndex      labelIndex[contentID, *peerGroup]      // groups of pods
	policyIndex     labelIndex[stringKey, *compiledPolicy] // NetworkPolicies
	hostGroups      persistentMap[contentID, *peerGroup]   // groups of nodes and domain names
	idents          persistentMap[contentID, refCounted[*identity]]
	classes         persistentMap[contentID, refCounted[*policyClass]]
	addrs           persistentMap[ipKey, *addressInfo]
	// Use counts of the named ports in egress rules, keyed like "TCP http"
	egressPortNames persistentMap[stringKey, int]
	blocks          *blockMap
	policyCount     int
}

// refCounted is an interned value, which is deleted with its last reference.
type refCounted[T any] struct {
	v    T
	refs int
}

// namespaceInfo is a namespace with its pods and policies.
type namespaceInfo struct {
	name     string
	known    bool // false if only pods or policies refer to it; only its name is known then
	labels   clusterparts.Labels
	pods     persistentMap[stringKey, *podInfo] // as they were put; snapshot.pods has the derived fields
	policies persistentMap[stringKey, *compiledPolicy]
	// groups that can contain its pods and are not in snapshot.groupIndex.
	unindexedGroups   persistentMap[contentID, *peerGroup]
	unindexedPolicies persistentMap[stringKey, *compiledPolicy] // policies that are not in snapshot.policyIndex
}

// nodeInfo is a node with the further addresses of its machine.
type nodeInfo struct {
	clusterparts.Node
	further []netip.Addr
}

func (n nodeInfo) allAddrs() []netip.Addr { return slices.Concat(n.Addrs, n.further) }

// podInfo is a pod and the data derived for it.
type podInfo struct {
	pod      clusterparts.Pod
	key      string
	ports    []namedPort                        // sorted
	groups   []contentID                        // sorted; only groups of pods, as the others depend on the address
	classes  [numDirections][numTiers]contentID // 0: no policy of the tier applies
	claimed  []netip.Addr
	pinOrder int // see putPinnedPod

	restrictsDNS bool // a policy with RestrictDNS selects the pod, whether or not its rules count
	publicDNS    bool // and such a policy has PublicDNS
	// As publicDNS, but an undecided subject counts too: this half of PublicDNS restricts.
	hidesOwnNamespace bool
}

// hasPolicies reports whether any policy applies to the pod in direction d.
func (p *podInfo) hasPolicies(d directionIndex) bool { return p.classes[d] != [numTiers]contentID{} }

// addressInfo describes an address with an identity of its own: that of a pod, a node or a domain name.
type addressInfo struct {
	pod       *podInfo // nil unless a pod owns it
	ident     *identity
	claimants []string // all pods that claim the address, sorted, if there are several
}

// canonicalAddr returns the form used for lookups: unmapped and without a zone.
func canonicalAddr(a netip.Addr) netip.Addr { return a.Unmap().WithZone("") }

// inputPod returns a pod as it was put, without derived data.
func (s *snapshot) inputPod(key string) (*podInfo, bool) {
	ns, _, _ := strings.Cut(key, "/")
	sp, ok := s.namespaces.Get(stringKey(ns))
	if !ok {
		return nil, false
	}
	return sp.pods.Get(stringKey(key))
}

// policyByKey returns nil for an unknown key.
func (s *snapshot) policyByKey(key string) *compiledPolicy {
	if c, ok := s.clusterPolicies.Get(stringKey(key)); ok {
		return c
	}

	ns, _, _ := strings.Cut(key, "/")
	sp, ok := s.namespaces.Get(stringKey(ns))
	if !ok {
		return nil
	}

	c, _ := sp.policies.Get(stringKey(key))
	return c
}

func (s *snapshot) namespacesOf(p *podSelection) []*namespaceInfo {
	if p.namespaces == nil {
		if sp, ok := s.namespaces.Get(stringKey(p.namespace)); ok {
			return []*namespaceInfo{sp}
		}
		return nil
	}

	var list []*namespaceInfo
	for _, sp := range s.namespaces.All() {
		if sp.isSelectedBy(p) {
			list = append(list, sp)
		}
	}

	return list
}

// isUsedByEgress reports whether an egress rule refers to the named port.
func (s *snapshot) isUsedByEgress(q namedPort) bool {
	return s.egressPortNames.Has(stringKey(string(q.proto)+" "+q.name)) || s.egressPortNames.Has(stringKey(" "+q.name))
}

// policySource returns the NetworkPolicy or ClusterPolicy stored under key, or nil.
func (s *snapshot) policySource(key string) any {
	if p := s.policyByKey(key); p != nil {
		return p.source
	}
	return nil
}

// podByKey looks up a pod by namespace/name.
func (s *snapshot) podByKey(key string) (clusterparts.Pod, bool) {
	if p, ok := s.pods.Get(stringKey(key)); ok {
		return p.pod, true
	}
	return clusterparts.Pod{}, false
}

// podByAddress returns the pod that owns a.
func (s *snapshot) podByAddress(a netip.Addr) (clusterparts.Pod, bool) {
	if p, _ := s.lookupAddress(a); p != nil {
		return p.pod, true
	}
	return clusterparts.Pod{}, false
}

// nodeByAddress returns the name of a node with the address a, or "".
func (s *snapshot) nodeByAddress(a netip.Addr) string {
	if nodes, ok := s.nodesByAddr.Get(ipKey(a)); ok {
		return nodes[0]
	}
	return ""
}

// hasRuleForDomain reports whether any rule matches the domain name.
func (s *snapshot) hasRuleForDomain(domain string) bool {
	for _, g := range s.hostGroups.All() {
		if g.domain != "" && domainMatches(g.domain, domain) {
			return true
		}
	}
	return false
}

// hasDomainAddr reports whether a is a known address of domain.
func (s *snapshot) hasDomainAddr(domain string, a netip.Addr) bool {
	domains, _ := s.domainsByAddr.Get(ipKey(a))
	return slices.Contains(domains, domain)
}

// countObjects fills in all of TrackerStats except Refused.
func (s *snapshot) countObjects() TrackerStats {
	c := TrackerStats{
		Nodes:      s.nodes.Len(),
		Policies:   s.policyCount,
		Groups:     s.groups.Len(),
		Identities: s.idents.Len(),
		Classes:    s.classes.Len(),
	}

	for _, sp := range s.namespaces.All() {
		c.Pods += sp.pods.Len()
		if sp.known {
			c.Namespaces++
		}
	}

	return c
}

func (s *snapshot) isNodeAddress(a netip.Addr, node string) bool {
	n, ok := s.nodes.Get(stringKey(node))
	return ok && slices.Contains(n.Addrs, a)
}
