package netpolicy

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/manifest"
)

const kindNetworkPolicy = "NetworkPolicy"

// Direction is the side of a flow that a rule applies to, spelt as in Kubernetes' policyTypes.
type Direction string

// The directions.
const (
	Ingress Direction = "Ingress" // into the pods that a policy selects
	Egress  Direction = "Egress"  // out of them
)

// NetworkPolicy is a NetworkPolicy of networking.k8s.io/v1. The policy isolates the pods that it selects in the
// directions of Types, except for the flows that its rules allow. The JSON form is the same as in Kubernetes.
type NetworkPolicy struct {
	Namespace, Name string
	Labels          clusterparts.Labels
	Annotations     clusterparts.Labels

	PodSelector *clusterparts.Selector // pods of Namespace; empty: all of them; nil is invalid
	Types       []Direction            // empty: Ingress, plus Egress if there is an egress rule
	Ingress     []Rule                 // empty: nothing may come in; ignored unless Types has Ingress
	Egress      []Rule                 // empty: nothing may go out; ignored unless Types has Egress

	// Owner is a key of a cluster's store, of at most 1,024 bytes, and has no effect in this package. Package cluster
	// deletes the policy when that key does not exist, or was created after the policy was last written. If Owner is a
	// pod's key and PodSelector is nil, the cluster's table makes the policy select exactly that pod. In JSON the field
	// is the annotation [clusterparts.AnnotationOwner]. Default: none.
	Owner string
}

// Rule allows the flows that match one of Peers and one of Ports.
type Rule struct {
	Peers []Peer // empty: any peer
	Ports []Port // empty: every port of every protocol, ICMP too
	// Limit is the maximum number of new connections per second, per Enforcer and over all its pods; the excess is
	// dropped. Each packet before the first reply counts as a connection. If several rules match, the most permissive
	// rule decides. In JSON, the limit is stored in AnnotationLimits. Default: no limit.
	Limit uint32
}

// Peer selects the other end of a flow: pods by label, or addresses.
type Peer struct {
	Namespaces *clusterparts.Selector // nil: the policy's own namespace
	Pods       *clusterparts.Selector // nil: all pods of those namespaces
	Block      *Block                 // addresses, including those of pods; excludes the other two fields
}

// Block is a CIDR with exceptions, Kubernetes' ipBlock.
type Block struct {
	CIDR   netip.Prefix
	Except []netip.Prefix // strict subnets of CIDR; other peers and rules can still allow them
}

// Port matches destination ports by number, range or name. The zero value matches every TCP port.
type Port struct {
	Protocol clusterparts.Protocol // TCP, UDP or SCTP; empty: TCP
	Port     uint16                // 1 to 65535; 0: Name, or every port
	EndPort  uint16                // last port of a range that begins at Port; 0: Port alone
	Name     string                // a named port of the destination pod; never matches other destinations
}

// Key returns namespace/name.
func (p NetworkPolicy) Key() string { return p.Namespace + "/" + p.Name }

// isolatesDirection reports whether p isolates its pods in direction d.
func (p *NetworkPolicy) isolatesDirection(d Direction) bool {
	if len(p.Types) == 0 {
		return d == Ingress || len(p.Egress) > 0
	}
	return slices.Contains(p.Types, d)
}

func (p *NetworkPolicy) rulesFor(d Direction) []Rule {
	if d == Ingress {
		return p.Ingress
	}
	return p.Egress
}

// Validate returns all invalid fields of p as joined *clusterparts.FieldError values with Kubernetes' field paths, or
// nil. Validate applies the rules of Kubernetes 1.37 with strict CIDRs: no host bits and no IPv4-mapped addresses.
func (p NetworkPolicy) Validate() error {
	f := newValidator(kindNetworkPolicy + " " + p.Key())
	p.validate(f)
	return f.Err()
}

func (p *NetworkPolicy) validate(f *validator) {
	if why := manifest.DNSLabel(p.Namespace); why != "" {
		f.addFault("metadata.namespace", "%q: %s", p.Namespace, why)
	}

	f.validateMetadata(p.Name, p.Labels, p.Annotations)
	if p.PodSelector == nil {
		f.addFault("spec.podSelector", "nil selects nothing; an empty selector selects every pod of the namespace")
	}

	for i, t := range p.Types {
		if t != Ingress && t != Egress {
			f.addFault(fmt.Sprintf("spec.policyTypes[%d]", i), "%q is neither Ingress nor Egress", t)
		}
	}

	if len(p.Types) > 2 {
		f.addFault("spec.policyTypes", "at most two")
	}

	for _, d := range [...]Direction{Ingress, Egress} {
		list, peers := "spec.ingress", "from"
		if d == Egress {
			list, peers = "spec.egress", "to"
		}

		for i, r := range p.rulesFor(d) {
			for j, q := range r.Ports {
				q.validatePolicyPort(f, fmt.Sprintf("%s[%d].ports[%d]", list, i, j))
			}
			for j, q := range r.Peers {
				q.validate(f, fmt.Sprintf("%s[%d].%s[%d]", list, i, peers, j))
			}
		}
	}
}

func (q *Port) validatePolicyPort(f *validator, path string) {
	switch q.Protocol {
	case "", clusterparts.TCP, clusterparts.UDP, clusterparts.SCTP:
	default:
		f.addFault(path+".protocol", "%q is none of TCP, UDP, SCTP", q.Protocol)
	}

	if q.Name != "" {
		if q.Port != 0 {
			f.addFault(path+".port", "a number or a name, not both")
		} else if why := manifest.PortName(q.Name); why != "" {
			f.addFault(path+".port", "%q: %s", q.Name, why)
		}
	}

	if q.EndPort != 0 {
		switch {
		case f.isUnreadable(path + ".port"):
		case q.Name != "" || q.Port == 0:
			f.addFault(path+".endPort", "needs a numeric port")
		case q.EndPort < q.Port:
			f.addFault(path+".endPort", "%d is below port %d", q.EndPort, q.Port)
		}
	}
}

func (q *Peer) validate(f *validator, path string) {
	block := q.Block != nil || f.isUnreadable(path+".ipBlock")
	pods := q.Pods != nil || q.Namespaces != nil || f.isUnreadable(path+".podSelector") ||
		f.isUnreadable(path+".namespaceSelector")
	switch {
	case !block && !pods:
		f.addFault(path, "needs podSelector, namespaceSelector or ipBlock")
	case block && pods:
		f.addFault(path, "ipBlock cannot be combined with podSelector or namespaceSelector")
	}

	b := q.Block
	if b == nil {
		return
	}

	whole := checkCIDR(f, path+".ipBlock.cidr", b.CIDR)
	for i, e := range b.Except {
		at := fmt.Sprintf("%s.ipBlock.except[%d]", path, i)
		if !checkCIDR(f, at, e) || !whole {
			continue
		}
		if e.Bits() <= b.CIDR.Bits() || !b.CIDR.Contains(e.Addr()) {
			f.addFault(at, "%s is not a strict subnet of %s", e, b.CIDR)
		}
	}
}

// denyAllFallback returns p without its rules, or false if its name or pod selector is invalid.
func (p NetworkPolicy) denyAllFallback() (NetworkPolicy, bool) {
	if p.PodSelector == nil || manifest.DNSLabel(p.Namespace) != "" || manifest.DNSSubdomain(p.Name) != "" {
		return NetworkPolicy{}, false
	}

	q := NetworkPolicy{Namespace: p.Namespace, Name: p.Name, PodSelector: p.PodSelector}
	for _, d := range [...]Direction{Ingress, Egress} {
		if p.isolatesDirection(d) {
			q.Types = append(q.Types, d)
		}
	}

	isInvalid := func(d Direction) bool { return d != Ingress && d != Egress }
	if slices.ContainsFunc(p.Types, isInvalid) { // it may mean either direction, so isolate both
		q.Types = []Direction{Ingress, Egress}
	}

	return q, true
}

// String is 80/TCP, 80-90/TCP, http/TCP, or TCP for all its ports.
func (q Port) String() string {
	proto := string(cmp.Or(q.Protocol, clusterparts.TCP))
	switch {
	case q.Name != "" && q.Protocol == "": // in a ClusterRule the pod determines the protocol
		return q.Name
	case q.Name != "":
		return q.Name + "/" + proto
	case q.Port == 0:
		return proto
	case q.EndPort > q.Port:
		return fmt.Sprintf("%d-%d/%s", q.Port, q.EndPort, proto)
	}

	return fmt.Sprintf("%d/%s", q.Port, proto)
}
