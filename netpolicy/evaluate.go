package netpolicy

import (
	"net/netip"

	"github.com/clusterparts/clusterparts"
)

// evaluateFlow decides both directions without allocating. The addresses and the protocol must be canonical.
//
// No policy applies when a pod connects to its own address. When it reaches itself through a service, only the standard
// tier is skipped.
func (s *snapshot) evaluateFlow(
	src, dst netip.Addr, proto clusterparts.Protocol, port uint16, service bool,
) (egress, ingress Step) {
	from, fromIdent := s.lookupAddress(src)
	to, toIdent := s.lookupAddress(dst)

	self := from != nil && src == dst
	if self && !service {
		return Step{Why: Self}, Step{Why: Self}
	}
	if from != nil {
		egress = s.evaluateDirection(from, dirEgress, toIdent, proto, port, to, self)
	}

	switch {
	case to == nil:
	case from == nil && to.hasPolicies(dirIngress) && s.isNodeAddress(src, to.pod.Node):
		ingress.Why = LocalNode
	default:
		ingress = s.evaluateDirection(to, dirIngress, fromIdent, proto, port, to, self)
	}

	return egress, ingress
}

// lookupAddress returns the pod that owns a, if any, and the identity of a.
func (s *snapshot) lookupAddress(a netip.Addr) (*podInfo, *identity) {
	if ep, ok := s.addrs.Get(ipKey(a)); ok {
		return ep.pod, ep.ident
	}
	return nil, s.blocks.identityOf(a)
}

func (s *snapshot) evaluateDirection(
	own *podInfo,
	d directionIndex,
	peer *identity,
	proto clusterparts.Protocol,
	port uint16,
	target *podInfo,
	self bool,
) Step {
	var passed *compiledRule
	for t, n := range own.classes[d] {
		if n == 0 || self && tierIndex(t) == standardTier {
			continue
		}

		c, _ := s.classes.Get(n)
		v, decided := c.v.evaluateTier(peer, proto, port, target)
		if decided {
			v.passed = passed
			return v
		}

		if v.passed != nil {
			passed = v.passed
		}
	}

	if self {
		return Step{Why: Self, passed: passed}
	}

	return Step{Why: NotIsolated, passed: passed}
}

// evaluateTier applies the first matching rule or, in the standard tier, the first of the most permissive ones. It
// returns false if the next tier has to decide.
func (c *policyClass) evaluateTier(
	peer *identity, proto clusterparts.Protocol, port uint16, target *podInfo,
) (Step, bool) {
	var most *compiledRule
	for _, p := range c.policies {
		for i := range p.rules[c.direction] {
			r := &p.rules[c.direction][i]
			if !r.matchesPeer(peer) || !r.matchesPort(proto, port, target) {
				continue
			}

			switch r.action {
			case Accept:
				if r.limit > 0 && c.tier == standardTier {
					if most == nil || r.limit > most.limit {
						most = r
					}
					continue
				}
				return Step{Why: ByRule, by: r}, true
			case Deny:
				return Step{Why: Refused, by: r}, true
			}

			return Step{passed: r}, false
		}
	}

	if most != nil {
		return Step{Why: ByRule, by: most}, true
	}
	if c.tier == standardTier {
		return Step{Why: Isolated, by: &c.defaultDeny}, true
	}

	return Step{}, false
}
