package netpolicy

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/manifest"
	"github.com/clusterparts/clusterparts/internal/validation"
)

// A reader that skipped a policy that does not decode would leave its pods open. So the error of UnmarshalJSON carries
// a stand-in, which tables deliver instead. A stand-in depends on the row alone, so it is the same on all nodes and
// after a restart. Where the row does not say which pods it is for, the stand-in is for all that it could be for.

// annotationUndecodable marks a stand-in, and holds the error. It makes the stand-in invalid, so that a Tracker reports
// the stand-in, and a table refuses to write it over the original.
const annotationUndecodable = "clusterparts.github.io/undecodable"

func markUndecodable(err error) clusterparts.Labels {
	return clusterparts.Labels{annotationUndecodable: fmt.Sprintf("%.500s", err)}
}

// namesPolicy reports whether a manifest is meant as a policy of this kind, of any version, and has a usable name.
func namesPolicy(t manifest.TypeMeta, m *manifest.Meta, kind string) bool {
	return cmp.Or(t.Kind, kind) == kind && manifest.DNSSubdomain(m.Name) == ""
}

// faultsOf returns a validator in which the fields that err rejects are unreadable.
func faultsOf(err error) *validator {
	f := newValidator("")
	f.AddErrors("", err)
	f.endPhase()
	return f
}

// hasFaultOutside reports whether any fault lies within none of paths.
func (f *validator) hasFaultOutside(paths ...string) bool {
	return slices.ContainsFunc(f.Faults, func(x manifest.Fault) bool {
		return !slices.ContainsFunc(paths, func(path string) bool { return isWithinPath(x.Path, path) })
	})
}

// isUnreadableOrMisspelt is isUnreadable, but also counts a fault in a field with nearly that path.
func (f *validator) isUnreadableOrMisspelt(path string) bool {
	return f.isUnreadable(path) || slices.ContainsFunc(f.Faults, func(x manifest.Fault) bool {
		return x.IsUnknown() && manifest.IsNearMiss(x.Path, path)
	})
}

// attachStandIn adds a stand-in to the error with which data was decoded into p.
func (p NetworkPolicy) attachStandIn(data []byte, err error) error {
	var j policyJSON
	_ = manifest.Decode(data, &j) // err has the faults

	p.Namespace, p.Name = cmp.Or(j.Metadata.Namespace, "default"), j.Metadata.Name
	if !namesPolicy(j.TypeMeta, &j.Metadata, kindNetworkPolicy) || manifest.DNSLabel(p.Namespace) != "" {
		return err
	}

	// Under a guessed namespace, the stand-in would displace both the last good version and another policy.
	f := faultsOf(err)
	if f.isUnreadableOrMisspelt("metadata.namespace") {
		return err
	}

	// Without policyTypes, an unknown field may be a misspelt one that isolates egress.
	mayHaveEgress := len(j.Spec.PolicyTypes) == 0 && f.hasFaultOutside("metadata", "spec.ingress")
	if p.PodSelector == nil || mayHaveEgress {
		p.Types = []Direction{Ingress, Egress}
	}

	p.PodSelector = cmp.Or(p.PodSelector, new(clusterparts.Selector))
	p.Annotations = markUndecodable(err)
	return validation.WithStandIn(err, p)
}

// attachStandIn adds a stand-in to the error with which data was decoded into p.
func (p ClusterPolicy) attachStandIn(data []byte, err error) error {
	var j clusterPolicyJSON
	_ = manifest.Decode(data, &j) // err has the faults

	if !namesPolicy(j.TypeMeta, &j.Metadata, kindClusterPolicy) {
		return err
	}

	f := faultsOf(err)
	if p.Name == "" { // it is of another version, whose fields may be the same
		var fieldErr error
		t := manifest.TypeMeta{APIVersion: clusterAPIVersion, Kind: kindClusterPolicy}
		p, fieldErr = decodeClusterPolicy(data, t, "", false)
		f.AddErrors("", fieldErr)
		f.endPhase()
	}

	p = p.clone()
	p.Annotations = markUndecodable(err)

	hasLostIngress := p.Ingress == nil && f.isUnreadableOrMisspelt("spec.ingress")
	hasLostEgress := p.Egress == nil && f.isUnreadableOrMisspelt("spec.egress")
	hasNoRules := p.Ingress == nil && p.Egress == nil && !hasLostIngress && !hasLostEgress
	if hasNoRules && f.hasFaultOutside("metadata") { // the field that was not read may have had them
		hasLostIngress, hasLostEgress = true, true
	}

	// A fault within a rule fails closed by itself.
	if !hasLostIngress && !hasLostEgress && !f.hasFaultOutside("spec.ingress", "spec.egress") {
		return validation.WithStandIn(err, p)
	}

	// Any other fault leaves open where the policy applies, so the policy must allow nothing.
	p.Ingress = keepDenials(p.Ingress, hasLostIngress)
	p.Egress = keepDenials(p.Egress, hasLostEgress)
	p.RestrictDNS = p.RestrictDNS || f.isUnreadable("metadata.annotations")

	if p.Tier != Baseline {
		p.Tier = Admin
	}
	if f.isUnreadable("spec.tier") || f.isUnreadable("spec.priority") {
		p.Priority = 0
	}

	// The decoder also clears the subject of a policy that has lost a list of rules.
	p.Subject = f.decodeClusterPeer("spec.subject", j.Spec.Subject)
	if f.isUnreadable("spec.subject") || !p.hasValidScope() {
		p.Subject = ClusterPeer{Namespaces: new(clusterparts.Selector)}
		p.PublicDNS = false // it would allow names to pods that it was not meant for
	}

	return validation.WithStandIn(err, p)
}

// keepDenials edits rules so that those that accept match nothing, and those that pass deny. A list that was lost
// becomes a rule that denies everything.
func keepDenials(rules []ClusterRule, isLost bool) []ClusterRule {
	if isLost {
		return []ClusterRule{{Action: Deny}}
	}

	for i := range rules {
		if rules[i].Action == Accept {
			rules[i].Peers = nil
		} else {
			rules[i].Action = Deny
		}
	}

	return rules
}
