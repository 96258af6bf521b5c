package netpolicy

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/manifest"
)

const kindClusterPolicy = "ClusterNetworkPolicy"

// Tier determines whether a ClusterPolicy is evaluated before or after the NetworkPolicies.
type Tier string

// The tiers.
const (
	Admin    Tier = "Admin"    // evaluated first
	Baseline Tier = "Baseline" // evaluated only if no NetworkPolicy isolates the pod in that direction
)

// Action is what happens to a flow that a ClusterRule matches.
type Action string

// The actions.
const (
	Accept Action = "Accept" // allowed in this direction; the other end's policies still apply
	Deny   Action = "Deny"
	Pass   Action = "Pass" // the next tier decides
)

// ClusterPolicy is a ClusterNetworkPolicy of policy.networking.k8s.io/v1alpha2: rules set by a cluster's administrator.
// The first rule that matches a flow decides. A flow that no rule matches goes on to the next tier, so a policy without
// rules has no effect. Policies of equal tier and priority are ordered by name. The JSON form is the same as in
// Kubernetes.
type ClusterPolicy struct {
	Name        string
	Labels      clusterparts.Labels
	Annotations clusterparts.Labels

	Tier     Tier
	Priority int           // 0 to 1000 in its tier, the lowest first
	Subject  ClusterPeer   // the pods that it applies to: Namespaces, or Namespaces and Pods
	Ingress  []ClusterRule // at most 25
	Egress   []ClusterRule // at most 25

	// RestrictDNS lets the pods of Subject resolve only the names that their policies allow: see [Names]. The pods'
	// resolver enforces that, and no Enforcer does. In JSON the field is [AnnotationRestrictDNS]. Default: a pod that
	// reaches a resolver can send it any name.
	RestrictDNS bool
	// PublicDNS, with RestrictDNS, is for pods that may see the internet but not the cluster. Such a pod resolves all
	// public names if a rule of any of its policies accepts 0.0.0.0/0 or ::/0, and its own namespace is hidden like any
	// other. Reverse names, single labels and names in domains such as .local and .internal are not public. In JSON the
	// field is the annotation clusterparts.github.io/public-names. Default: a rule for networks allows no name.
	PublicDNS bool

	// Owner is as in [NetworkPolicy]. If Owner is a pod's key and Subject is zero, the cluster's table makes exactly
	// that pod the subject.
	Owner string
}

// ClusterRule applies Action to flows that match one of Peers and one of Ports.
type ClusterRule struct {
	Name   string // informational; at most 100 characters
	Action Action
	Peers  []ClusterPeer // 1 to 25
	Ports  []Port        // 1 to 25; nil: every port of every protocol, ICMP too
	Limit  uint32        // only with Accept: new connections per second, as in Rule; the excess is dropped

	// A Port here is a number, a range of at least two ports (1 to 65535 covers a whole protocol), or only a Name,
	// which matches whatever protocol the pod declares for it. Named ports cannot be combined with peers other than
	// pods.
}

// ClusterPeer selects the other end of a flow: pods by label or, in egress rules only, nodes, networks or domain names.
// The pod selectors never match host-network pods.
type ClusterPeer struct {
	Namespaces *clusterparts.Selector // pods of these namespaces; empty: of all
	Pods       *clusterparts.Selector // restricts Namespaces to these pods; nil: all
	Nodes      *clusterparts.Selector // addresses of nodes; empty: of all
	Networks   []netip.Prefix         // 1 to 25; they also match addresses of pods and nodes
	// DomainNames lists 1 to 25 names in lower case: a.example, or *.a.example for subdomains. Domain names are allowed
	// only with Accept. They limit connections; to limit DNS queries too, set ClusterPolicy.RestrictDNS.
	DomainNames []string
}

// Key returns the name.
func (p ClusterPolicy) Key() string { return p.Name }

// Validate returns all invalid fields of p as joined *clusterparts.FieldError values with Kubernetes' field paths, or
// nil. Validate applies the rules of the API's experimental channel, and allows domain names only with Accept.
func (p ClusterPolicy) Validate() error {
	f := newValidator(kindClusterPolicy + " " + p.Name)
	p.validate(f)
	return f.Err()
}

func (p *ClusterPolicy) rulesFor(d Direction) []ClusterRule {
	if d == Ingress {
		return p.Ingress
	}
	return p.Egress
}

// hasValidScope reports whether the name, tier and subject of p are valid, so that it can be enforced despite other
// faults.
func (p *ClusterPolicy) hasValidScope() bool {
	f := newValidator("")
	p.Subject.validate(f, "", Ingress)
	return manifest.DNSSubdomain(p.Name) == "" && (p.Tier == Admin || p.Tier == Baseline) && len(f.Faults) == 0
}

func (p *ClusterPolicy) validate(f *validator) {
	f.validateMetadata(p.Name, p.Labels, p.Annotations)
	p.validateDNSFields(f)
	if p.Tier != Admin && p.Tier != Baseline {
		f.addFault("spec.tier", "%q is neither Admin nor Baseline", p.Tier)
	}
	if p.Priority < 0 || p.Priority > 1000 {
		f.addFault("spec.priority", "%d is not from 0 to 1000", p.Priority)
	}

	p.Subject.validate(f, "spec.subject", Ingress)
	f.checkListLength("spec.ingress", 0, len(p.Ingress))
	f.checkListLength("spec.egress", 0, len(p.Egress))

	for i, r := range p.Ingress {
		r.validate(f, fmt.Sprintf("spec.ingress[%d]", i), "from", Ingress)
	}

	for i, r := range p.Egress {
		r.validate(f, fmt.Sprintf("spec.egress[%d]", i), "to", Egress)
	}
}

func (r *ClusterRule) validate(f *validator, path, peers string, d Direction) {
	if utf8.RuneCountInString(r.Name) > 100 {
		f.addFault(path+".name", "must be no more than 100 characters")
	}
	if r.Action != Accept && r.Action != Deny && r.Action != Pass {
		f.addFault(path+".action", "%q is none of Accept, Deny, Pass", r.Action)
	}
	if r.Limit > 0 && r.Action != Accept {
		f.addFault(path, "a limit is only allowed with Accept")
	}

	f.checkListLength(path+"."+peers, 1, len(r.Peers))
	if r.Ports != nil {
		f.checkListLength(path+".protocols", 1, len(r.Ports))
	}

	others := false
	for i, q := range r.Peers {
		at := fmt.Sprintf("%s.%s[%d]", path, peers, i)
		q.validate(f, at, d)
		others = others || q.Nodes != nil || q.Networks != nil || q.DomainNames != nil
		if q.DomainNames != nil && r.Action != Accept {
			f.addFault(at+".domainNames",
				"only allowed with Accept: a name's addresses are unknown until it is resolved")
		}
	}

	for i, q := range r.Ports {
		q.validateClusterPort(f, fmt.Sprintf("%s.protocols[%d]", path, i))
	}

	if others && slices.ContainsFunc(r.Ports, func(q Port) bool { return q.Name != "" }) {
		f.addFault(path,
			"destinationNamedPort cannot be combined with nodes, networks or domainNames, which have no named ports")
	}
}

var clusterPeerFields = [...]string{"namespaces", "pods", "nodes", "networks", "domainNames"}

func (q *ClusterPeer) validate(f *validator, path string, d Direction) {
	has := [...]bool{
		q.Namespaces != nil && q.Pods == nil,
		q.Pods != nil,
		q.Nodes != nil,
		q.Networks != nil,
		q.DomainNames != nil,
	}

	f.requireOneOf(path, clusterPeerFields[:], has[:])
	if q.Pods != nil && q.Namespaces == nil {
		f.addFault(path+".pods.namespaceSelector", "nil selects nothing; an empty selector selects every namespace")
	}

	for i := 2; i < len(has) && d == Ingress; i++ {
		if has[i] {
			f.addFault(path+"."+clusterPeerFields[i], "only allowed in egress peers")
		}
	}

	if q.Networks != nil {
		f.checkListLength(path+".networks", 1, len(q.Networks))
	}

	for i, n := range q.Networks {
		at := fmt.Sprintf("%s.networks[%d]", path, i)
		if checkCIDR(f, at, n) && slices.Contains(q.Networks[:i], n) {
			f.addFaultAs(manifest.Duplicate, at, "%s is a duplicate", n)
		}
	}

	if q.DomainNames != nil {
		f.checkListLength(path+".domainNames", 1, len(q.DomainNames))
	}

	for i, n := range q.DomainNames {
		at := fmt.Sprintf("%s.domainNames[%d]", path, i)
		if !isDomainName(n) {
			f.addFault(at, "%q is not a domain name of two or more labels, such as www.example.org or *.example.org", n)
		} else if slices.Contains(q.DomainNames[:i], n) {
			f.addFaultAs(manifest.Duplicate, at, "%s is a duplicate", n)
		}
	}
}

func isDomainName(s string) bool {
	labels := strings.Split(strings.TrimPrefix(s, "*."), ".")
	return len(labels) > 1 && !slices.ContainsFunc(labels, func(l string) bool {
		return l == "" || l[0] == '-' || strings.HasSuffix(l, "-") || strings.HasSuffix(l, "_") ||
			strings.Trim(l, "abcdefghijklmnopqrstuvwxyz0123456789-_") != ""
	})
}

func (q *Port) validateClusterPort(f *validator, path string) {
	proto := cmp.Or(q.Protocol, clusterparts.TCP)
	at := path + "." + strings.ToLower(string(proto)) + ".destinationPort"
	switch {
	case f.isUnreadable(path):
	case q.Name != "":
		if *q != (Port{Name: q.Name}) {
			f.addFault(path, "a named port cannot have a protocol or number: the pod defines them")
		}
	case proto != clusterparts.TCP && proto != clusterparts.UDP && proto != clusterparts.SCTP:
		f.addFault(path, "%q is none of TCP, UDP, SCTP", proto)
	case q.Port == 0:
		f.addFault(at, "needs a number or a range")
	case q.EndPort != 0 && q.EndPort <= q.Port:
		f.addFault(at+".range", "start %d is not below end %d", q.Port, q.EndPort)
	}
}
