package feed

import (
	"slices"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/netpolicy"
)

// selector chooses pods.
type selector struct {
	namespace  string // unless there are namespaces
	namespaces *clusterparts.Selector
	pods       *clusterparts.Selector // nil: all

	weighsZones bool // it is of a service whose hints depend on the CPUs of all nodes
}

// policy is a NetworkPolicy or a ClusterPolicy, as far as it says which rows its enforcement needs.
type policy struct {
	subject    selector
	peers      []selector
	namesNodes bool
	wholeNodes bool // it needs the further addresses of their machines too
}

func readNetworkPolicy(in *netpolicy.NetworkPolicy) any {
	p := &policy{subject: selector{namespace: in.Namespace, pods: in.PodSelector}}
	for i, rule := range slices.Concat(in.Ingress, in.Egress) {
		byAddress := len(rule.Peers) == 0
		for _, peer := range rule.Peers {
			byAddress = byAddress || peer.Block != nil
			if peer.Block == nil {
				p.peers = append(p.peers,
					selector{namespace: in.Namespace, namespaces: peer.Namespaces, pods: peer.Pods})
			}
		}

		if byAddress && i >= len(in.Ingress) {
			p.addOwnersOfPorts(rule.Ports)
		}
	}

	return p
}

func readClusterPolicy(in *netpolicy.ClusterPolicy) any {
	p := &policy{subject: selector{namespaces: in.Subject.Namespaces, pods: in.Subject.Pods}}
	p.wholeNodes = in.HasWholeNodes()
	for _, rule := range slices.Concat(in.Ingress, in.Egress) {
		for _, peer := range rule.Peers {
			p.namesNodes = p.namesNodes || peer.Nodes != nil
			if peer.Namespaces != nil {
				p.peers = append(p.peers, selector{namespaces: peer.Namespaces, pods: peer.Pods})
			} else {
				p.addOwnersOfPorts(rule.Ports)
			}
		}
	}

	return p
}

// addOwnersOfPorts is for a rule whose destinations are addresses. A port's name then means what any pod at one of them
// says.
func (p *policy) addOwnersOfPorts(ports []netpolicy.Port) {
	if slices.ContainsFunc(ports, func(port netpolicy.Port) bool { return port.Name != "" }) {
		all, _ := clusterparts.NewSelector(nil) // nothing is invalid
		p.peers = append(p.peers, selector{namespaces: all})
	}
}

func (x *Index) selectsNamespace(s selector, name string) bool {
	if s.namespaces == nil {
		return s.namespace == name
	}
	labels, hasRow := x.rows[schema.Namespaces+name].(clusterparts.Labels)
	if !hasRow {
		labels = clusterparts.Labels{clusterparts.LabelNamespaceName: name}
	}
	return s.namespaces.Matches(labels)
}

func (x *Index) selectsIdentity(s selector, id *identity) bool {
	return (s.pods == nil || s.pods.Matches(id.labels)) && x.selectsNamespace(s, id.namespace)
}

// namesIdentity reports whether a policy makes nodes other than their own need the pods. In the loopback network the
// node that connects checks both ends, and a gateway does so in any network.
func (x *Index) namesIdentity(p *policy, id *identity) bool {
	// The mode counts even if this server has no worker, since the barrier asks for those of all servers.
	checksBothEnds := x.cfg.Mode == state.Loopback || x.topics[topicID{kind: allPolicies}] != nil

	return checksBothEnds && x.selectsIdentity(p.subject, id) ||
		slices.ContainsFunc(p.peers, func(s selector) bool { return x.selectsIdentity(s, id) })
}

func (x *Index) listSelected(s selector, as topicKind, need func(topicKind, string)) {
	candidates := x.inhabitant
	if s.namespaces == nil {
		candidates = sets[*identity]{s.namespace: x.inhabitant[s.namespace]}
	}

	for namespace, identities := range candidates {
		if !x.selectsNamespace(s, namespace) {
			continue
		}
		for id := range identities {
			if s.pods == nil || s.pods.Matches(id.labels) {
				need(as, id.name)
			}
		}
	}
}

func (x *Index) listPoliciesOf(subject *identity, visit func(key string)) {
	for _, namespace := range []string{subject.namespace, ""} {
		for key := range x.policies[namespace] {
			if x.selectsIdentity(x.rows[key].(*policy).subject, subject) {
				visit(key)
			}
		}
	}
}

func (x *Index) eachPolicy(yield func(key string, p *policy) bool) {
	for _, keys := range x.policies {
		for key := range keys {
			if !yield(key, x.rows[key].(*policy)) {
				return
			}
		}
	}
}
