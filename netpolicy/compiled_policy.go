package netpolicy

import (
	"cmp"
	"strings"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/netpolicy/internal/rules"
)

// Directions and tiers as array indexes, numbered as in the kernel's rules. NetworkPolicies form the standard tier.
type (
	directionIndex = rules.Direction
	tierIndex      = rules.Tier
)

// Their values.
const (
	dirIngress    = rules.Ingress
	dirEgress     = rules.Egress
	numDirections = rules.Directions

	adminTier    = rules.Admin
	standardTier = rules.Standard
	baselineTier = rules.Baseline
	numTiers     = rules.Tiers
)

// podSelection selects pods by their labels and their namespace.
type podSelection struct {
	namespace  string                 // empty if namespaces is set
	namespaces *clusterparts.Selector // nil if namespace is set
	labels     *clusterparts.Selector // nil: all
	undecided  bool                   // it selects the namespaces for which namespaces is undecided, and no others
}

// peerSelection selects the other end of a flow. Exactly one of the first four fields is set.
type peerSelection struct {
	pods   *podSelection
	block  *Block
	nodes  *clusterparts.Selector // matches the nodes' own addresses
	domain string                 // in lower case without the trailing dot; *.x matches the subdomains of x

	wholeNodes bool // nodes also matches the further addresses of their machines
}

// portRange is an inclusive range of ports of one protocol.
type portRange struct {
	proto  clusterparts.Protocol
	lo, hi uint16
}

// portName is a rule's reference to a named port.
type portName struct {
	proto clusterparts.Protocol // empty: any
	name  string
}

func (n portName) refersTo(q namedPort) bool {
	return n.name == q.name && (n.proto == "" || n.proto == q.proto)
}

// isSelectedBy reports whether p can select pods of sp.
func (sp *namespaceInfo) isSelectedBy(p *podSelection) bool {
	switch {
	case p == nil:
		return false
	case p.namespaces == nil:
		return p.namespace == sp.name
	case p.undecided:
		return sp.isUndecided(p.namespaces)
	case !sp.known:
		return !needsLabels(p.namespaces) && p.namespaces.Matches(clusterparts.Labels{namespaceNameLabel: sp.name})
	}
	return p.namespaces.Matches(sp.labels)
}

// matchesLabels reports whether p selects a pod with these labels, given that its namespace matches.
func (p *podSelection) matchesLabels(l clusterparts.Labels) bool {
	return p.labels == nil || p.labels.Matches(l)
}

// compiledPolicy is a NetworkPolicy or ClusterPolicy in the one form that evaluation, review and the kernel's elements
// share. It is immutable once it is in a snapshot.
type compiledPolicy struct {
	key       string // namespace/name, or /name for a ClusterPolicy
	tier      tierIndex
	priority  int // lowest first; unused in the standard tier
	subject   podSelection
	applies   [numDirections]bool
	rules     [numDirections][]compiledRule
	hasLimits bool
	source    any          // the NetworkPolicy or ClusterPolicy
	groups    []*peerGroup // of all rules, without duplicates; set by linkGroups

	restrictsDNS bool
	publicDNS    bool

	forUndecided *compiledPolicy // see compileForUndecided; set by putPolicy
}

// appendRule adds r as the last rule of direction d, together with its rule for undecided peers, if it needs one.
func (p *compiledPolicy) appendRule(d directionIndex, r compiledRule) {
	r.policy, r.direction, r.index = p, d, 0
	if n := len(p.rules[d]); n > 0 {
		r.index = p.rules[d][n-1].index + 1
	}

	p.hasLimits = p.hasLimits || r.limit > 0
	p.rules[d] = append(p.rules[d], r)
	p.denyUndecidedPeers(d)
}

// policyRef names the whole policy.
func (p *compiledPolicy) policyRef(d directionIndex) RuleRef {
	ref := RuleRef{Kind: kindNetworkPolicy, Object: p.key, Direction: directions[d], Rule: -1}
	if c, ok := p.source.(ClusterPolicy); ok {
		ref.Kind, ref.Object, ref.Tier = kindClusterPolicy, c.Key(), c.Tier
	}
	return ref
}

// compareOrder sorts the policies of a tier into evaluation order.
func (p *compiledPolicy) compareOrder(q *compiledPolicy) int {
	if p.tier == standardTier {
		return strings.Compare(p.key, q.key)
	}
	return cmp.Or(cmp.Compare(p.priority, q.priority), strings.Compare(p.key, q.key))
}

// compiledRule applies its action to flows that match one of its peers and one of its ports.
type compiledRule struct {
	anyPeer    bool        // selections is empty then
	anyPort    bool        // of any protocol; ports and portNames are empty then
	limit      uint32      // new connections per second; 0: no limit
	groupIDs   []contentID // of selections, sorted; set by linkGroups
	ports      []portRange
	portNames  []portName
	action     Action
	selections []peerSelection

	forUndecided bool // it is from denyUndecidedPeers, and has the index of the rule before it

	policy    *compiledPolicy
	direction directionIndex
	index     int          // among the source's rules of that direction
	defaultOf *policyClass // the only field that is set in a class's defaultDeny
}

// ruleRef names the rule.
func (r *compiledRule) ruleRef() RuleRef {
	ref := r.policy.policyRef(r.direction)
	ref.Rule = r.index
	return ref
}

// matchesPeer reports whether r matches the other end of a flow.
func (r *compiledRule) matchesPeer(peer *identity) bool {
	return r.anyPeer || r.selectsIdentity(peer)
}

// selectsIdentity reports whether one of the groups of r contains peer.
func (r *compiledRule) selectsIdentity(peer *identity) bool {
	for a, b := r.groupIDs, peer.groups; len(a) > 0 && len(b) > 0; { // both sorted
		switch {
		case a[0] == b[0]:
			return true
		case a[0] < b[0]:
			a = a[1:]
		default:
			b = b[1:]
		}
	}

	return false
}

func (r *compiledRule) matchesPort(proto clusterparts.Protocol, port uint16, target *podInfo) bool {
	if r.anyPort {
		return true
	}

	for i := range r.ports {
		if q := &r.ports[i]; q.proto == proto && q.lo <= port && port <= q.hi {
			return true
		}
	}

	if target == nil {
		return false
	}

	for i := range r.portNames {
		for j := range target.ports {
			if q := &target.ports[j]; q.port == port && q.proto == proto && r.portNames[i].refersTo(*q) {
				return true
			}
		}
	}

	return false
}

// canonicalProtocol returns TCP, UDP and SCTP in upper case, and TCP for the empty string.
func canonicalProtocol(p clusterparts.Protocol) clusterparts.Protocol {
	p = cmp.Or(p, clusterparts.TCP)
	for _, q := range [...]clusterparts.Protocol{clusterparts.TCP, clusterparts.UDP, clusterparts.SCTP} {
		if p == q || strings.EqualFold(string(p), string(q)) {
			return q
		}
	}
	return p
}
