package netpolicy

// directions maps a directionIndex to its Direction.
var directions = [...]Direction{dirIngress: Ingress, dirEgress: Egress}

// compile translates p, which must be valid.
func (p NetworkPolicy) compile() *compiledPolicy {
	p = p.clone()
	c := &compiledPolicy{
		key:     p.Key(),
		tier:    standardTier,
		subject: podSelection{namespace: p.Namespace, labels: p.PodSelector},
		source:  p,
	}

	for d, name := range directions {
		c.applies[d] = p.isolatesDirection(name)
		if !c.applies[d] {
			continue
		}

		for _, r := range p.rulesFor(name) {
			x := compiledRule{action: Accept, anyPeer: len(r.Peers) == 0, anyPort: len(r.Ports) == 0, limit: r.Limit}
			for _, q := range r.Peers {
				x.selections = append(x.selections, q.compile(p.Namespace))
			}
			for _, q := range r.Ports {
				q.addToRule(&x)
			}
			c.appendRule(directionIndex(d), x)
		}
	}

	return c
}

func (q Peer) compile(namespace string) peerSelection {
	if q.Block != nil {
		return peerSelection{block: q.Block}
	}
	if q.Namespaces != nil {
		namespace = ""
	}
	return peerSelection{pods: &podSelection{namespace: namespace, namespaces: q.Namespaces, labels: q.Pods}}
}

func (q Port) addToRule(r *compiledRule) {
	proto := canonicalProtocol(q.Protocol)
	switch {
	case q.Name != "":
		r.portNames = append(r.portNames, portName{proto: proto, name: q.Name})
	case q.Port == 0:
		r.ports = append(r.ports, portRange{proto: proto, hi: 65535})
	default:
		r.ports = append(r.ports, portRange{proto: proto, lo: q.Port, hi: max(q.Port, q.EndPort)})
	}
}

// clusterPolicyKey returns the snapshot's key for a ClusterPolicy: that of a policy with an empty namespace.
func clusterPolicyKey(key string) string { return "/" + key }

var tierIndexes = map[Tier]tierIndex{Admin: adminTier, Baseline: baselineTier}

// compile translates p, whose tier and subject must be valid. Invalid rules fail closed, as the API requires: an
// Accept rule matches nothing, and any other rule denies everything.
func (p ClusterPolicy) compile() *compiledPolicy {
	p = p.clone()
	c := &compiledPolicy{
		key:      clusterPolicyKey(p.Key()),
		tier:     tierIndexes[p.Tier],
		priority: p.Priority,
		subject:  *p.Subject.selectedPods(),
		source:   p,

		restrictsDNS: p.restrictsDNS(),
		publicDNS:    p.restrictsDNS() && p.hasPublicDNS(),
	}

	for d, name := range directions {
		rules := p.rulesFor(name)
		c.applies[d] = len(rules) > 0
		for _, r := range rules {
			f := newValidator("")
			r.validate(f, "", "", name)
			switch {
			case len(f.Faults) == 0:
				c.appendRule(directionIndex(d), r.compile(p.HasWholeNodes()))
			case r.Action == Accept:
				c.appendRule(directionIndex(d), compiledRule{action: Accept})
			default:
				c.appendRule(directionIndex(d), compiledRule{action: Deny, anyPeer: true, anyPort: true})
			}
		}
	}

	return c
}

func (r *ClusterRule) compile(wholeNodes bool) compiledRule {
	// Nobody verifies the further addresses of a machine, so they open nothing.
	wholeNodes = wholeNodes && r.Action == Deny

	x := compiledRule{action: r.Action, anyPort: r.Ports == nil, limit: r.Limit}
	for _, q := range r.Peers {
		switch {
		case q.Namespaces != nil:
			x.selections = append(x.selections, peerSelection{pods: q.selectedPods()})
		case q.Nodes != nil:
			x.selections = append(x.selections, peerSelection{nodes: q.Nodes, wholeNodes: wholeNodes})
		}

		for _, n := range q.Networks {
			x.selections = append(x.selections, peerSelection{block: &Block{CIDR: n}})
		}

		for _, n := range q.DomainNames {
			x.selections = append(x.selections, peerSelection{domain: n})
		}
	}

	for _, q := range r.Ports {
		if q.Name != "" {
			x.portNames = append(x.portNames, portName{name: q.Name}) // of any protocol
		} else {
			q.addToRule(&x)
		}
	}

	return x
}

func (q *ClusterPeer) selectedPods() *podSelection {
	return &podSelection{namespaces: q.Namespaces, labels: q.Pods}
}
