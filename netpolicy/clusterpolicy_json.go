package netpolicy

import (
	"cmp"
	"fmt"
	"net/netip"
	"strings"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/manifest"
)

const clusterAPIVersion = "policy.networking.k8s.io/v1alpha2"

type clusterPolicyJSON struct {
	manifest.TypeMeta
	Metadata manifest.Meta   `json:"metadata"`
	Spec     clusterSpecJSON `json:"spec"`
	Status   manifest.Unread `json:"status,omitempty"`
}

type clusterSpecJSON struct {
	Tier     Tier                `json:"tier"`
	Priority *int                `json:"priority"`
	Subject  clusterPeerJSON     `json:"subject"`
	Ingress  []clusterRuleJSON   `json:"ingress,omitempty"`
	Egress   []clusterEgressJSON `json:"egress,omitempty"`
}

type clusterRuleJSON struct {
	Name      string            `json:"name,omitempty"`
	Action    Action            `json:"action"`
	Peers     []clusterPeerJSON `json:"from"`
	Protocols []clusterPortJSON `json:"protocols,omitempty"`
}

type clusterEgressJSON struct {
	Name      string            `json:"name,omitempty"`
	Action    Action            `json:"action"`
	Peers     []clusterPeerJSON `json:"to"`
	Protocols []clusterPortJSON `json:"protocols,omitempty"`
}

type clusterPeerJSON struct {
	Namespaces  *clusterparts.Selector `json:"namespaces,omitempty"`
	Pods        *clusterPodsJSON       `json:"pods,omitempty"`
	Nodes       *clusterparts.Selector `json:"nodes,omitempty"`
	Networks    []string               `json:"networks,omitempty"`
	DomainNames []string               `json:"domainNames,omitempty"`
}

type clusterPodsJSON struct {
	NamespaceSelector *clusterparts.Selector `json:"namespaceSelector"`
	PodSelector       *clusterparts.Selector `json:"podSelector"`
}

type clusterPortJSON struct {
	TCP  *transportJSON `json:"tcp,omitempty"`
	UDP  *transportJSON `json:"udp,omitempty"`
	SCTP *transportJSON `json:"sctp,omitempty"`
	Name *string        `json:"destinationNamedPort,omitempty"`
}

type transportJSON struct {
	Port struct {
		Number *int32     `json:"number,omitempty"`
		Range  *rangeJSON `json:"range,omitempty"`
	} `json:"destinationPort"`
}

type rangeJSON struct {
	Start int32 `json:"start"`
	End   int32 `json:"end"`
}

// UnmarshalJSON reads a ClusterNetworkPolicy as Decode does, except that apiVersion and kind may both be omitted. After
// an error, p holds the readable parts, and its invalid rules have no peers. If p is passed to
// [Tracker.SetClusterPolicy] anyway, the invalid rules fail closed.
//
// For a stored policy that has a valid name and does not decode, package raftstore/table delivers an invalid stand-in.
// If a fault lies outside the rules, the stand-in only denies: for all pods if the subject is unusable, and ahead of
// other policies if the tier or the priority is.
func (p *ClusterPolicy) UnmarshalJSON(data []byte) error {
	if err := unmarshalPolicy(p, data, clusterAPIVersion, kindClusterPolicy, decodeClusterPolicy); err != nil {
		return p.attachStandIn(data, err)
	}
	return nil
}

// decodeClusterPolicy is the counterpart of decodeNetworkPolicy. Like the API server, it ignores a namespace.
func decodeClusterPolicy(data []byte, t manifest.TypeMeta, unnamed string, old bool) (ClusterPolicy, error) {
	var j clusterPolicyJSON
	shape := manifest.Decode(data, &j)
	p := ClusterPolicy{
		Name:        j.Metadata.Name,
		Labels:      j.Metadata.Labels,
		Annotations: j.Metadata.Annotations,
		Tier:        j.Spec.Tier,
	}

	f := newValidator(kindClusterPolicy + " " + p.Name)
	f.legacy = old
	if p.Name == "" {
		f.Object = unnamed
	}

	f.Faults = t.Check(clusterAPIVersion, kindClusterPolicy)
	if len(f.Faults) > 0 {
		return ClusterPolicy{}, f.Err()
	}

	f.Faults = shape
	f.endPhase()
	if j.Spec.Priority != nil {
		p.Priority = *j.Spec.Priority
	} else {
		f.addFault("spec.priority", "is missing")
	}

	p.Subject = f.decodeClusterPeer("spec.subject", j.Spec.Subject)
	p.Ingress = convertList("spec.ingress", j.Spec.Ingress, func(at string, r clusterRuleJSON) ClusterRule {
		return f.decodeClusterRule(at, "from", r)
	})

	p.Egress = convertList("spec.egress", j.Spec.Egress, func(at string, r clusterEgressJSON) ClusterRule {
		return f.decodeClusterRule(at, "to", clusterRuleJSON(r))
	})

	p.Annotations = f.decodeLimits(p.Annotations, p.limitFields)
	p.Owner, p.Annotations = decodeOwner(p.Annotations)
	p.decodeDNSFields()
	f.endPhase()
	p.validate(f)

	err := f.Err()
	if err == nil {
		return p, nil
	}

	f.endPhase()
	for _, d := range directions {
		rules, at := p.rulesFor(d), "spec."+strings.ToLower(string(d))
		if f.isUnreadable("spec.subject") || rules == nil && f.isUnreadable(at) {
			p.Subject = ClusterPeer{}
		}
		for i := range rules {
			if f.isUnreadable(fmt.Sprintf("%s[%d]", at, i)) {
				rules[i].Peers = nil
			}
		}
	}

	return p, err
}

// convertList converts each item of the list at path. An empty list stays non-nil, because validation tells empty from
// absent.
func convertList[A, B any](path string, list []A, of func(path string, a A) B) []B {
	if list == nil {
		return nil
	}
	made := make([]B, len(list))
	for i, a := range list {
		made[i] = of(fmt.Sprintf("%s[%d]", path, i), a)
	}
	return made
}

func (f *validator) decodeClusterRule(path, peers string, j clusterRuleJSON) ClusterRule {
	return ClusterRule{
		Name: j.Name, Action: j.Action,
		Peers: convertList(path+"."+peers, j.Peers, f.decodeClusterPeer),
		Ports: convertList(path+".protocols", j.Protocols, f.decodeClusterPort),
	}
}

func (f *validator) decodeClusterPeer(path string, j clusterPeerJSON) ClusterPeer {
	p := ClusterPeer{Namespaces: j.Namespaces, Nodes: j.Nodes}
	if j.Pods != nil {
		if j.Namespaces != nil {
			f.addFault(path, "needs exactly one of %s", strings.Join(clusterPeerFields[:], ", "))
		}
		if j.Pods.PodSelector == nil && !f.isUnreadable(path+".pods.podSelector") {
			f.addFault(path+".pods.podSelector", "is missing; an empty selector selects every pod")
		}
		all := new(clusterparts.Selector)
		p.Namespaces, p.Pods = cmp.Or(j.Pods.NamespaceSelector, all), cmp.Or(j.Pods.PodSelector, all)
	}

	p.Networks = convertList(path+".networks", j.Networks, func(at, s string) netip.Prefix {
		n := f.decodeCIDR(at, s)
		if n.Addr().Is4In6() {
			return n // for validation to reject; the API does accept host bits
		}
		return n.Masked()
	})

	p.DomainNames = convertList("", j.DomainNames, func(_, s string) string {
		return strings.ToLower(strings.TrimSuffix(s, "."))
	})

	return p
}

func (f *validator) decodeClusterPort(path string, j clusterPortJSON) Port {
	f.requireOneOf(path, []string{"tcp", "udp", "sctp", "destinationNamedPort"}, []bool{
		j.TCP != nil, j.UDP != nil, j.SCTP != nil, j.Name != nil,
	})

	var p Port
	if j.Name != nil {
		p.Name = *j.Name
		if p.Name == "" {
			f.addFault(path+".destinationNamedPort", "must not be empty")
		}
	}

	for _, t := range [...]struct {
		of   clusterparts.Protocol
		json *transportJSON
	}{{clusterparts.TCP, j.TCP}, {clusterparts.UDP, j.UDP}, {clusterparts.SCTP, j.SCTP}} {
		if t.json == nil {
			continue
		}

		p.Protocol = t.of
		at, d := path+"."+strings.ToLower(string(t.of))+".destinationPort", t.json.Port
		f.requireOneOf(at, []string{"number", "range"}, []bool{d.Number != nil, d.Range != nil})
		if d.Number != nil {
			p.Port = f.decodePortNumber(at+".number", *d.Number)
		}

		if d.Range != nil {
			p.Port = f.decodePortNumber(at+".range.start", d.Range.Start)
			p.EndPort = f.decodePortNumber(at+".range.end", d.Range.End)
		}
	}

	return p
}

// MarshalJSON writes the policy as Kubernetes does. If the policy is invalid and its JSON would be read as a valid
// policy, MarshalJSON returns the error of Validate.
func (p ClusterPolicy) MarshalJSON() ([]byte, error) {
	j := clusterPolicyJSON{
		TypeMeta: manifest.TypeMeta{APIVersion: clusterAPIVersion, Kind: kindClusterPolicy},
		Metadata: manifest.Meta{
			Name:        p.Name,
			Labels:      p.Labels,
			Annotations: encodeLimits(encodeOwner(p.Owner, p.encodeDNSFields()), p.limitFields()),
		},
		Spec: clusterSpecJSON{Tier: p.Tier, Priority: &p.Priority, Subject: p.Subject.toJSON()},
	}

	for _, r := range p.Ingress {
		j.Spec.Ingress = append(j.Spec.Ingress, r.toJSON())
	}

	for _, r := range p.Egress {
		j.Spec.Egress = append(j.Spec.Egress, clusterEgressJSON(r.toJSON()))
	}

	return marshalPolicy(j, p.Validate(), new(ClusterPolicy))
}

func (r *ClusterRule) toJSON() clusterRuleJSON {
	j := clusterRuleJSON{Name: r.Name, Action: r.Action}
	for _, q := range r.Peers {
		j.Peers = append(j.Peers, q.toJSON())
	}

	for _, q := range r.Ports {
		var t transportJSON
		if q.EndPort != 0 {
			t.Port.Range = &rangeJSON{int32(q.Port), int32(q.EndPort)}
		} else {
			t.Port.Number = new(int32(q.Port))
		}

		var k clusterPortJSON
		switch {
		case q.Name != "":
			k.Name = &q.Name
		case q.Protocol == clusterparts.UDP:
			k.UDP = &t
		case q.Protocol == clusterparts.SCTP:
			k.SCTP = &t
		default:
			k.TCP = &t
		}

		j.Protocols = append(j.Protocols, k)
	}

	return j
}

func (q *ClusterPeer) toJSON() clusterPeerJSON {
	j := clusterPeerJSON{Namespaces: q.Namespaces, Nodes: q.Nodes, DomainNames: q.DomainNames}
	if q.Pods != nil {
		j.Namespaces, j.Pods = nil, &clusterPodsJSON{q.Namespaces, q.Pods}
	}
	for _, n := range q.Networks {
		j.Networks = append(j.Networks, n.String())
	}
	return j
}
