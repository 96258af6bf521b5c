package netpolicy

import (
	"cmp"
	"fmt"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/manifest"
)

const apiVersion = "networking.k8s.io/v1"

// UnmarshalJSON reads a NetworkPolicy as Decode does, except that apiVersion and kind may both be omitted. After an
// error, p isolates the selected pods and has no rules, or is zero if its name or pod selector is unusable. Passing p
// to a Tracker anyway therefore fails closed, even for a policy written by a later Kubernetes.
//
// For a stored policy that has a valid name and does not decode, package raftstore/table delivers an invalid stand-in.
// In a Tracker the stand-in isolates the selected pods, or the whole namespace if the pod selector is unusable.
func (p *NetworkPolicy) UnmarshalJSON(data []byte) error {
	if err := unmarshalPolicy(p, data, apiVersion, kindNetworkPolicy, decodeNetworkPolicy); err != nil {
		return p.attachStandIn(data, err)
	}
	return nil
}

type policyJSON struct {
	manifest.TypeMeta
	Metadata manifest.Meta `json:"metadata"`
	Spec     specJSON      `json:"spec"`

	Status manifest.Unread `json:"status,omitempty"` // only Kubernetes 1.24 to 1.27 had it
}

type specJSON struct {
	PodSelector *clusterparts.Selector `json:"podSelector"`
	Ingress     []ruleJSON             `json:"ingress,omitempty"`
	Egress      []egressJSON           `json:"egress,omitempty"`
	PolicyTypes []Direction            `json:"policyTypes,omitempty"`
}

type ruleJSON struct {
	Ports []portJSON `json:"ports,omitempty"`
	From  []peerJSON `json:"from,omitempty"`
}

type egressJSON struct {
	Ports []portJSON `json:"ports,omitempty"`
	To    []peerJSON `json:"to,omitempty"`
}

type peerJSON struct {
	PodSelector       *clusterparts.Selector `json:"podSelector,omitempty"`
	NamespaceSelector *clusterparts.Selector `json:"namespaceSelector,omitempty"`
	IPBlock           *blockJSON             `json:"ipBlock,omitempty"`
}

type blockJSON struct {
	CIDR   string   `json:"cidr"`
	Except []string `json:"except,omitempty"`
}

type portJSON struct {
	Protocol *clusterparts.Protocol `json:"protocol,omitempty"`
	Port     *manifest.IntOrString  `json:"port,omitempty"`
	EndPort  *int32                 `json:"endPort,omitempty"`
}

// decodeNetworkPolicy decodes and validates one policy in three phases: structure, values, semantics. Each phase skips
// the fields that an earlier one rejected. On error it returns the fallback that UnmarshalJSON describes.
func decodeNetworkPolicy(data []byte, t manifest.TypeMeta, unnamed string, old bool) (NetworkPolicy, error) {
	var j policyJSON
	shape := manifest.Decode(data, &j)

	p := NetworkPolicy{
		Namespace:   j.Metadata.Namespace,
		Name:        j.Metadata.Name,
		Labels:      j.Metadata.Labels,
		Annotations: j.Metadata.Annotations,
	}
	if p.Namespace == "" {
		p.Namespace = "default"
	}

	f := newValidator(kindNetworkPolicy + " " + p.Key())
	f.legacy = old
	if p.Name == "" {
		f.Object = unnamed
	}

	// The structure: the kind, and the names and types of the fields.
	if t == (manifest.TypeMeta{}) {
		f.addFault("apiVersion", "is missing, must be %q", apiVersion)
		f.addFault("kind", "is missing, must be %q", kindNetworkPolicy)
	} else {
		f.Faults = t.Check(apiVersion, kindNetworkPolicy)
		if len(f.Faults) > 0 {
			return NetworkPolicy{}, f.Err() // another kind, so its fields are not worth checking
		}
	}

	f.Faults = append(f.Faults, shape...)
	if j.Status != nil && !old {
		f.addFaultAs(manifest.Unknown, "status", manifest.UnknownField)
	}
	f.endPhase()

	f.decodePolicySpec(&j, &p)
	f.endPhase()

	p.validate(f)
	err := f.Err()
	if err == nil {
		return p, nil
	}

	// Fail closed: isolate the selected pods, in both directions if the directions cannot be read.
	f.endPhase()
	if j.Spec.PodSelector == nil || f.isUnreadable("spec.podSelector") {
		return NetworkPolicy{}, err
	}
	if len(j.Spec.PolicyTypes) == 0 && (f.isUnreadable("spec.policyTypes") || f.isUnreadable("spec.egress")) {
		p.Types = directions[:]
	}

	closed, _ := p.denyAllFallback()
	return closed, err
}

// decodePolicySpec converts the values of j, and fills in the API server's defaults.
func (f *validator) decodePolicySpec(j *policyJSON, p *NetworkPolicy) {
	p.PodSelector = j.Spec.PodSelector
	if p.PodSelector == nil {
		p.PodSelector = new(clusterparts.Selector)
	}

	for i, r := range j.Spec.Ingress {
		path := fmt.Sprintf("spec.ingress[%d]", i)
		p.Ingress = append(p.Ingress, f.decodePolicyRule(path, "from", r))
	}
	for i, r := range j.Spec.Egress {
		path := fmt.Sprintf("spec.egress[%d]", i)
		p.Egress = append(p.Egress, f.decodePolicyRule(path, "to", ruleJSON{r.Ports, r.To}))
	}

	p.Types = j.Spec.PolicyTypes
	if len(p.Types) == 0 {
		p.Types = []Direction{Ingress}
		if len(p.Egress) > 0 {
			p.Types = append(p.Types, Egress)
		}
	}

	p.Annotations = f.decodeLimits(p.Annotations, p.limitFields)
	p.Owner, p.Annotations = decodeOwner(p.Annotations)
}

func (f *validator) decodePolicyRule(path, peers string, j ruleJSON) Rule {
	var r Rule
	for i, q := range j.Ports {
		r.Ports = append(r.Ports, f.decodePolicyPort(fmt.Sprintf("%s.ports[%d]", path, i), q))
	}

	for i, q := range j.From {
		at := fmt.Sprintf("%s.%s[%d]", path, peers, i)
		p := Peer{Pods: q.PodSelector, Namespaces: q.NamespaceSelector}
		if b := q.IPBlock; b != nil {
			p.Block = &Block{CIDR: f.decodeCIDR(at+".ipBlock.cidr", b.CIDR)}
			for k, e := range b.Except {
				p.Block.Except = append(p.Block.Except, f.decodeCIDR(fmt.Sprintf("%s.ipBlock.except[%d]", at, k), e))
			}
		}
		r.Peers = append(r.Peers, p)
	}

	return r
}

func (f *validator) decodePolicyPort(path string, j portJSON) Port {
	p := Port{Protocol: clusterparts.TCP}
	if j.Protocol != nil {
		p.Protocol = *j.Protocol
		if p.Protocol == "" {
			f.addFault(path+".protocol", `"" is none of TCP, UDP, SCTP`)
		}
	}

	if j.Port != nil {
		if j.Port.IsInt {
			p.Port = f.decodePortNumber(path+".port", j.Port.Int)
		} else {
			p.Name = j.Port.Name
			if p.Name == "" {
				f.addFault(path+".port", `"" is not a port name`)
			}
		}
	}

	if j.EndPort != nil {
		p.EndPort = f.decodePortNumber(path+".endPort", *j.EndPort)
	}

	return p
}

// MarshalJSON writes the policy as Kubernetes does. If the policy is invalid and its JSON would be read as a valid
// policy, MarshalJSON returns the error of Validate.
func (p NetworkPolicy) MarshalJSON() ([]byte, error) {
	ports := func(ps []Port) []portJSON {
		var js []portJSON
		for _, q := range ps {
			proto := cmp.Or(q.Protocol, clusterparts.TCP)
			j := portJSON{Protocol: &proto}
			if q.Name != "" || q.Port != 0 {
				j.Port = &manifest.IntOrString{Name: q.Name, Int: int32(q.Port), IsInt: q.Name == ""}
			}

			if q.EndPort != 0 {
				end := int32(q.EndPort)
				j.EndPort = &end
			}

			js = append(js, j)
		}

		return js
	}

	peers := func(ps []Peer) []peerJSON {
		var js []peerJSON
		for _, q := range ps {
			j := peerJSON{PodSelector: q.Pods, NamespaceSelector: q.Namespaces}
			if q.Block != nil {
				j.IPBlock = &blockJSON{CIDR: q.Block.CIDR.String()}
				for _, e := range q.Block.Except {
					j.IPBlock.Except = append(j.IPBlock.Except, e.String())
				}
			}
			js = append(js, j)
		}

		return js
	}

	j := policyJSON{
		TypeMeta: manifest.TypeMeta{APIVersion: apiVersion, Kind: kindNetworkPolicy},
		Metadata: manifest.Meta{
			Name:        p.Name,
			Namespace:   p.Namespace,
			Labels:      p.Labels,
			Annotations: encodeLimits(encodeOwner(p.Owner, p.Annotations), p.limitFields()),
		},
		Spec: specJSON{PodSelector: p.PodSelector, PolicyTypes: p.Types},
	}

	for _, r := range p.Ingress {
		j.Spec.Ingress = append(j.Spec.Ingress, ruleJSON{ports(r.Ports), peers(r.Peers)})
	}

	for _, r := range p.Egress {
		j.Spec.Egress = append(j.Spec.Egress, egressJSON{ports(r.Ports), peers(r.Peers)})
	}

	p.Namespace = cmp.Or(p.Namespace, "default") // a manifest may leave its namespace to whoever applies it
	return marshalPolicy(j, p.Validate(), new(NetworkPolicy))
}
