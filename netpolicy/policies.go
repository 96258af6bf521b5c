package netpolicy

import (
	"context"
	"errors"
	"net/netip"
	"sync"

	"github.com/clusterparts/clusterparts"
)

// World holds the objects that policies select. If several pods claim an address, a pod that is not terminating wins,
// and then the first by key.
//
// If a pod's namespace is missing from Namespaces, only its name is known. That is enough for an empty selector of
// namespaces, and for one that the name decides. Any other selector fails closed, as a subject and as a peer: a rule
// that accepts does not match, and a rule that denies or passes matches and denies. RestrictDNS applies too.
//
// As in Kubernetes, a namespace has its name in the label clusterparts.LabelNamespaceName. A node without the label
// clusterparts.LabelHostname has its name there.
//
// Names only have to be non-empty and free of slashes. This rule is laxer than Validate in the root package, because a
// rejected pod would run without any policy.
type World struct {
	Namespaces []clusterparts.Namespace
	Pods       []clusterparts.Pod
	Nodes      []clusterparts.Node
}

// Policies is a compiled snapshot of a World and its policies, which decides flows. A Policies value is immutable and
// safe for concurrent use.
type Policies struct {
	state  any // see snapshotOf
	rev    uint64
	synced bool

	reached memo // of namespaceReach to bool; nil: nothing is remembered
}

// New compiles policies for a fixed world; use a Tracker for a world that changes. New copies what it keeps. If any
// object is invalid, New fails with a joined *clusterparts.FieldError for every invalid field of every object.
func New(w World, o Objects) (*Policies, error) {
	b := newSnapshotBuilder(snapshot{})

	var errs []error
	seen := map[string]bool{}

	// accept records the faults of one object, and reports whether the object is valid.
	accept := func(kind, key string, err error) bool {
		object := kind + " " + key
		if seen[object] {
			errs = append(errs, &clusterparts.FieldError{Object: object, Reason: "duplicate name"})
		}
		seen[object] = true

		if err != nil {
			errs = append(errs, err)
		}
		return err == nil
	}

	for _, n := range w.Namespaces {
		if accept("Namespace", n.Key(), validateNamespaceInput(n)) {
			b.putNamespace(n.Name, n.Labels, true)
		}
	}
	for _, n := range w.Nodes {
		if accept("Node", n.Key(), validateNodeInput(n)) {
			b.putNode(n)
		}
	}

	for _, p := range o.Policies {
		if accept(kindNetworkPolicy, p.Key(), p.Validate()) {
			b.putPolicy(p.compile())
		}
	}
	for _, p := range o.ClusterPolicies {
		if accept(kindClusterPolicy, p.Key(), p.Validate()) {
			b.putPolicy(p.compile())
		}
	}

	for _, p := range w.Pods {
		if accept("Pod", p.Key(), podFaults(p).Err()) {
			b.putPod(clonePod(p))
		}
	}

	if len(errs) > 0 {
		return nil, errors.Join(errs...)
	}

	return &Policies{state: new(b.buildSnapshot()), synced: true, reached: new(sync.Map)}, nil
}

// Revision returns the store revision that the Tracker had reached, or 0.
func (p *Policies) Revision() uint64 { return p.rev }

// Len returns the number of policies of both kinds.
func (p *Policies) Len() int { return snapshotOf(p).policyCount }

// Allowed decides a flow. Allowed does not allocate, and at most visits each rule of the policies that select the two
// pods. A flow without a valid address at both ends is denied.
func (p *Policies) Allowed(f Flow) Decision {
	if !f.Src.Addr().IsValid() || !f.Dst.Addr().IsValid() {
		return Decision{Egress: Step{Why: NoAddress}, Ingress: Step{Why: NoAddress}}
	}
	egress, ingress := snapshotOf(p).evaluateFlow(canonicalAddr(f.Src.Addr()), canonicalAddr(f.Dst.Addr()),
		f.canonicalProto(), f.Dst.Port(), f.Service)
	d := Decision{Egress: egress, Ingress: ingress}
	d.Allow = d.Egress.Allows() && d.Ingress.Allows()
	return d
}

// Admit returns nil if the flow from client to target is allowed, and otherwise a *DeniedError. Admit is meant to be
// called by a userspace proxy before each connection. An invalid address is denied. Admit never blocks and ignores ctx.
func (p *Policies) Admit(_ context.Context, client, target netip.AddrPort, proto clusterparts.Protocol) error {
	f := Flow{Src: client, Dst: target, Proto: proto, Service: true}
	if d := p.Allowed(f); !d.Allow {
		return &DeniedError{f, d}
	}
	return nil
}

// podKeyAt returns the key of the pod that owns a, or "".
func (p *Policies) podKeyAt(a netip.Addr) string {
	if pod, ok := snapshotOf(p).podByAddress(canonicalAddr(a)); ok {
		return pod.Key()
	}
	return ""
}

// withOverlay returns p plus pinned pods and changes of domain names. The pods win contested addresses, later ones over
// earlier ones. In named, true adds an entry and false removes it; names that no rule matches are skipped.
func (p *Policies) withOverlay(pods []clusterparts.Pod, named map[domainAddr]bool) *Policies {
	if len(pods)+len(named) == 0 {
		return p
	}

	b := newSnapshotBuilder(*snapshotOf(p))
	for i, q := range pods {
		b.putPinnedPod(q, i+1)
	}

	for x, on := range named {
		if snapshotOf(p).hasRuleForDomain(x.domain) {
			b.setDomainAddr(x.domain, x.addr, on)
		}
	}

	return &Policies{state: new(b.buildSnapshot()), rev: p.rev, synced: p.synced}
}
