package netpolicy

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/nft"
)

// Problem is a kind of Finding.
type Problem string

// The problems.
const (
	// SelectsNothing means that a policy, or a selector in one of its rules, selects nothing. A label may be misspelt.
	SelectsNothing Problem = "chooses nobody"
	// ChangesNothing means that without the policy or rule, each direction would allow the same flows between the
	// current pods and all addresses. (When you delete such a rule, note that a policy without Types isolates egress
	// only while it has an egress rule.) A NetworkPolicy without rules is not reported, since a default deny is meant
	// for future pods. Neither is a policy whose pods are subject to a rule with a limit.
	ChangesNothing Problem = "changes nothing"
	// AllowsTheWorld means that a rule accepts any peer, or a network larger than a /7.
	AllowsTheWorld Problem = "allows the world"
	// ForgetsDNS means that the policies allow pods some egress, but none to port 53.
	ForgetsDNS Problem = "forgets DNS"
	// EqualPriorities means that ClusterPolicies of the same tier and priority apply to the same pods. Kubernetes
	// leaves their order undefined; this package orders them by name.
	EqualPriorities Problem = "equal priorities"
	// DNSOnlyToService means that the policies allow port 53 only to a service's address. Policies see the endpoint's
	// address, to which the service's address was translated, so the pods have no DNS, unless a cache on the node has
	// that address. Only LintWithServices finds this problem.
	DNSOnlyToService Problem = "allows DNS only to a service's address"
	// SelectsHostNetwork means that a selector names a host-network pod by its labels, or an ingress rule by its
	// namespace. A host-network pod counts as its node, so the selector has no effect on it.
	SelectsHostNetwork Problem = "selects a host-network pod"
)

// problemOrder sorts findings about the same rule.
var problemOrder = []Problem{
	SelectsNothing, ChangesNothing, AllowsTheWorld, ForgetsDNS, EqualPriorities, DNSOnlyToService, SelectsHostNetwork,
}

// Finding is a likely mistake in valid policies.
type Finding struct {
	Problem Problem
	By      []RuleRef // the policy or rule, or the policies that cause it together
	Detail  string    // the selector that matches nothing, or one affected pod; may be empty
}

// Lint returns likely mistakes, sorted by policy. Everything reported as ChangesNothing can be deleted together. Lint
// finds nothing if there are no pods.
func (p *Policies) Lint() []Finding { return p.LintWithServices(nil) }

// LintWithServices is Lint, and also finds DNSOnlyToService.
func (p *Policies) LintWithServices(services []clusterparts.Service) []Finding {
	s := snapshotOf(p)
	l := &linter{
		s:              s,
		portSets:       newPortSetCache(),
		inUse:          map[contentID]bool{},
		stacksByPolicy: map[string][]*policyStack{},
	}
	if !l.collectStacks() {
		return nil
	}

	l.dnsVIPs = dnsServiceAddrs(services)
	l.collectSpecialPods()

	reported := map[string]bool{}
	for _, t := range l.stacks {
		l.lintStack(t, reported)
	}

	for _, policy := range slices.Backward(s.sortedPolicies()) {
		// Backwards, so that the first of two duplicates is kept.
		l.lintPolicy(policy)
		l.lintHostNetwork(policy)
	}

	slices.SortStableFunc(l.found, compareFindings)
	return l.found
}

// compareFindings orders by policy (ClusterPolicies first), direction, rule, problem and detail.
func compareFindings(a, b Finding) int {
	x, y := a.By[0], b.By[0]
	return cmp.Or(strings.Compare(x.Kind, y.Kind), strings.Compare(x.Object, y.Object),
		cmp.Compare(slices.Index(directions[:], x.Direction), slices.Index(directions[:], y.Direction)),
		cmp.Compare(x.Rule, y.Rule),
		cmp.Compare(slices.Index(problemOrder, a.Problem), slices.Index(problemOrder, b.Problem)),
		strings.Compare(a.Detail, b.Detail))
}

func (f Finding) String() string {
	by := make([]string, len(f.By))
	for i, r := range f.By {
		by[i] = r.String()
	}
	text := fmt.Sprintf("%s: %s", strings.Join(by, ", "), f.Problem)
	if f.Detail != "" {
		text += " (" + f.Detail + ")"
	}
	return text
}

// linter holds the state of one Lint call.
type linter struct {
	s              *snapshot
	portSets       *portSetCache
	reaches        [len(nft.IPFamilies)]*reachability
	inUse          map[contentID]bool // groups that contain a pod
	stacks         []*policyStack
	stacksByPolicy map[string][]*policyStack
	found          []Finding

	dnsVIPs  []netip.Addr
	dnsPods  []*podInfo // with a name for port 53
	hostPods []*podInfo // on their node's network, sorted
}

// policyStack is the policies that apply to some pods in one direction. Unlike their classes, it includes the baseline
// policies that NetworkPolicies override, since these would apply after a deletion.
type policyStack struct {
	tierPolicies
	direction directionIndex
	pod       string // the first of those pods by key
	allows    [len(nft.IPFamilies)]reachList
}

// sortedPolicies returns all policies, ordered by key.
func (s *snapshot) sortedPolicies() (all []*compiledPolicy) {
	for _, p := range s.clusterPolicies.All() {
		all = append(all, p)
	}

	for _, sp := range s.namespaces.All() {
		for _, p := range sp.policies.All() {
			all = append(all, p)
		}
	}

	slices.SortFunc(all, func(p, q *compiledPolicy) int { return strings.Compare(p.key, q.key) })
	return all
}

// collectStacks finds the distinct stacks and what they allow. It returns false if there is no pod that policies could
// apply to.
func (l *linter) collectStacks() bool {
	ends := partitionEnds(nil, l.s)

	var baseline []*compiledPolicy
	for _, p := range l.s.clusterPolicies.All() {
		if p.tier == baselineTier {
			baseline = append(baseline, p)
		}
	}
	slices.SortFunc(baseline, (*compiledPolicy).compareOrder)

	pods := 0
	known := map[string]*policyStack{}
	for _, p := range l.s.pods.All() {
		if p.pod.HostNetwork || p.pod.Finished {
			continue
		}

		pods++
		for _, g := range p.groups {
			l.inUse[g] = true
		}

		if len(p.claimed) == 0 { // treat it as if it had its address already
			ends = append(ends, l.endOfUnaddressedPod(p))
		}

		for d := range numDirections {
			t, key := l.stackOf(p, d, baseline)
			if same := known[key]; same != nil {
				same.pod = min(same.pod, p.key)
				continue
			}
			known[key] = t
			l.addStack(t)
		}
	}

	for f := range nft.IPFamilies {
		l.reaches[f] = newReachability(l.portSets, ends, 1, f)
	}

	slices.SortFunc(l.stacks, func(a, b *policyStack) int {
		return cmp.Or(strings.Compare(a.pod, b.pod), cmp.Compare(a.direction, b.direction))
	})

	for _, t := range l.stacks {
		t.allows = l.allowedEnds(t.direction, t.tierPolicies)
	}

	return pods > 0
}

// endOfUnaddressedPod returns the end that p will be once it has an address.
func (l *linter) endOfUnaddressedPod(p *podInfo) flowEnd {
	ports := slices.DeleteFunc(slices.Clone(p.ports), func(q namedPort) bool { return !l.s.isUsedByEgress(q) })
	x := &identity{groups: p.groups, ports: ports}

	return flowEnd{
		pods:  []string{p.key},
		views: [2]endView{1: {idents: [len(nft.IPFamilies)]*identity{x, x}, classes: p.classes}},
	}
}

// stackOf returns the policies that apply to p in one direction, and a key that is the same for pods with equal stacks.
// baseline has all policies of the baseline tier, in order.
func (l *linter) stackOf(p *podInfo, d directionIndex, baseline []*compiledPolicy) (t *policyStack, key string) {
	t = &policyStack{tierPolicies: l.s.policiesOfClasses(p.classes[d]), direction: d, pod: p.key}
	key = fmt.Sprint(d, p.classes[d])
	if len(t.byTier[standardTier]) == 0 {
		return t, key
	}

	// NetworkPolicies hide the baseline tier, which would apply if they were deleted.
	sp, _ := l.s.namespaces.Get(stringKey(p.pod.Namespace))
	for _, q := range baseline {
		q = sp.versionOf(q)
		if q != nil && q.applies[d] && q.subject.matchesLabels(p.pod.Labels) {
			t.byTier[baselineTier] = append(t.byTier[baselineTier], q)
			t.ports = p.ports
			key += fmt.Sprint(" ", q.key, p.ports)
		}
	}

	return t, key
}

func (l *linter) addStack(t *policyStack) {
	l.stacks = append(l.stacks, t)
	for _, policies := range t.byTier {
		for _, q := range policies {
			l.stacksByPolicy[q.key] = append(l.stacksByPolicy[q.key], t)
		}
	}
}

func (l *linter) allowedEnds(d directionIndex, x tierPolicies) (list [len(nft.IPFamilies)]reachList) {
	for f, r := range l.reaches {
		list[f] = r.evaluatePolicies(d, x)
	}
	return list
}

func (l *linter) addFinding(p Problem, detail string, by ...RuleRef) {
	l.found = append(l.found, Finding{p, by, detail})
}

func (l *linter) lintPolicy(p *compiledPolicy) {
	all := p.policyRef(dirIngress)
	if l.stacksByPolicy[p.key] == nil && !l.selectsAnyPod(&p.subject) {
		l.addFinding(SelectsNothing, newPeerGroup(peerSelection{pods: &p.subject}).text, all)
		return
	}

	rules := 0     // as the author wrote them
	unmatched := 0 // rules without any peer, which are not also reported as redundant
	for d := range numDirections {
		for i := range p.rules[d] {
			r := &p.rules[d][i]
			if r.forUndecided {
				continue
			}

			rules++
			missing := l.emptyPeers(p, r)
			for _, text := range missing {
				l.addFinding(SelectsNothing, text, r.ruleRef())
			}
			if len(missing) > 0 && len(missing) == len(r.groupIDs) {
				unmatched++
			}
		}
	}

	isolates := rules == 0 && p.tier == standardTier // a default deny is meant for future pods
	if !isolates && (rules == 0 || unmatched < rules) && l.replaceIfEquivalent(p, nil) {
		l.addFinding(ChangesNothing, "", all)
		return
	}

	for d := range numDirections {
		for i := len(p.rules[d]) - 1; i >= 0; i-- {
			r := &p.rules[d][i]
			reduced := *p
			reduced.rules[d] = slices.DeleteFunc(slices.Clone(p.rules[d]), func(x compiledRule) bool {
				return x.index == r.index
			})

			switch {
			case r.forUndecided:
			case len(r.groupIDs) > 0 && len(l.emptyPeers(p, r)) == len(r.groupIDs):
			case l.replaceIfEquivalent(p, &reduced):
				l.addFinding(ChangesNothing, "", r.ruleRef())
				p = &reduced
			case r.action == Accept && (r.anyPeer || slices.ContainsFunc(r.selections, func(q peerSelection) bool {
				return q.block != nil && q.block.CIDR.Bits() < minPrivatePrefixBits
			})):
				l.addFinding(AllowsTheWorld, "", r.ruleRef())
			}
		}
	}
}

// minPrivatePrefixBits is the prefix length of the largest private network, fc00::/7.
const minPrivatePrefixBits = 7

// selectsAnyPod reports whether p matches a pod that policies can apply to.
func (l *linter) selectsAnyPod(p *podSelection) bool {
	for _, sp := range l.s.namespacesOf(p) {
		for _, x := range sp.pods.All() {
			if !x.pod.HostNetwork && !x.pod.Finished && p.matchesLabels(x.pod.Labels) {
				return true
			}
		}
	}
	return false
}

// emptyPeers describes the peers of r that select nothing.
func (l *linter) emptyPeers(p *compiledPolicy, r *compiledRule) (list []string) {
	for _, g := range p.groups {
		if !slices.Contains(r.groupIDs, g.id) {
			continue
		}
		if g.pods != nil && !l.inUse[g.id] || g.nodes != nil && l.s.nodes.Len() > 0 && !l.selectsAnyNode(g.nodes) {
			list = append(list, g.text)
		}
	}
	return list
}

func (l *linter) selectsAnyNode(of *clusterparts.Selector) bool {
	for _, n := range l.s.nodes.All() {
		if of.Matches(n.Labels) {
			return true
		}
	}
	return false
}

// replaceIfEquivalent replaces a policy in all stacks, or removes it if by is nil, provided that they still allow the
// same flows. It reports whether it did.
func (l *linter) replaceIfEquivalent(old, by *compiledPolicy) bool {
	// A stack has one version of the policy. A version that maps to nil is removed.
	replacements := map[string]*compiledPolicy{old.key: by}
	stacks, tier := l.stacksByPolicy[old.key], old.tier
	if undecided := old.forUndecided; undecided != nil {
		stacks = slices.Concat(stacks, l.stacksByPolicy[undecided.key])
		replacements[undecided.key] = nil
		if by != nil {
			replacements[undecided.key] = by.compileForUndecided()
		}
	}

	next := make([]tierPolicies, len(stacks))
	for i, t := range stacks {
		if slices.ContainsFunc(slices.Concat(t.byTier[:]...), func(p *compiledPolicy) bool { return p.hasLimits }) {
			return false // the comparison below ignores limits
		}

		next[i] = t.tierPolicies
		list := slices.Clone(t.byTier[tier])
		at := slices.IndexFunc(list, func(p *compiledPolicy) bool {
			_, isVersion := replacements[p.key]
			return isVersion
		})
		if version := replacements[list[at].key]; version != nil {
			list[at] = version
		} else {
			list = slices.Delete(list, at, at+1)
		}

		next[i].byTier[tier] = list
		for f, now := range l.allowedEnds(t.direction, next[i]) {
			if !now.sameReach(t.allows[f]) {
				return false
			}
		}
	}

	for i, t := range stacks {
		t.tierPolicies = next[i]
	}

	return true
}

// lintStack finds the problems that arise from a combination of policies.
func (l *linter) lintStack(t *policyStack, reported map[string]bool) {
	once := func(p Problem, policies []*compiledPolicy) {
		var refs []RuleRef
		key := fmt.Sprint(p, t.direction)
		for _, q := range policies {
			refs = append(refs, q.policyRef(t.direction))
			key += " " + q.key
		}

		if !reported[key] {
			reported[key] = true
			l.addFinding(p, t.pod, refs...)
		}
	}

	for _, tier := range [...]tierIndex{adminTier, baselineTier} {
		for i, p := range t.byTier[tier] {
			if i > 0 && t.byTier[tier][i-1].priority == p.priority {
				once(EqualPriorities, t.byTier[tier][i-1:i+1])
			}
		}
	}

	if t.direction == dirIngress || len(t.byTier[standardTier]) == 0 {
		return
	}

	on := noPorts
	for _, list := range t.allows {
		for _, p := range list {
			on = l.portSets.Union(on, p.ports)
		}
	}

	names := l.portSets.Intern([]portInterval{{lo: 6<<16 | 53, hi: 6<<16 | 53}, {lo: 17<<16 | 53, hi: 17<<16 | 53}})
	if on != noPorts && l.portSets.Intersection(on, names) == noPorts {
		once(ForgetsDNS, t.byTier[standardTier])
	} else if on != noPorts && len(l.dnsVIPs) > 0 && l.allowsDNSOnlyToService(t) {
		once(DNSOnlyToService, t.byTier[standardTier])
	}
}
