package kube

import (
	"cmp"
	"maps"
	"slices"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/routespec"
	"github.com/clusterparts/clusterparts/service/gateway"
)

// tlsPolicy is a BackendTLSPolicy.
type tlsPolicy struct {
	*object
	settings gateway.BackendTLS

	rejection     *problem // connections to its targets fail
	targetProblem *problem // it does not apply to one of its targets
	unresolved    *problem
	users         map[*gatewayState]int // how often its routes lead to a target; never 0
}

// policyKey is a service's port, or all of its ports if the name is empty.
type policyKey struct {
	service  objectID
	portName string
}

// indexPolicies also takes invalid policies, as far as their targets can be read: without them requests would go in
// plain text.
func (t *translator) indexPolicies() {
	t.policyByTarget, t.servicePolicies = map[policyKey]*tlsPolicy{}, map[objectID][]*tlsPolicy{}
	for _, o := range t.byKind[kindBackendTLSPolicy] {
		spec := o.body.(*routespec.BackendTLSPolicy)
		policy := &tlsPolicy{object: o, rejection: problemIfInvalid(o, "Invalid"), users: map[*gatewayState]int{}}
		t.policies = append(t.policies, policy)
		if o.err == nil {
			t.warnOfKeys(o, "spec.options", spec.Options)
			t.resolvePolicy(policy, &spec.Validation)
		}

		for i := range spec.TargetRefs {
			t.attachPolicy(policy, i, &spec.TargetRefs[i])
		}
	}
}

func (t *translator) resolvePolicy(policy *tlsPolicy, spec *routespec.BackendValidation) {
	policy.settings.ServerName = string(spec.Hostname)
	for _, name := range spec.SubjectAltNames {
		policy.settings.SubjectAltNames = append(policy.settings.SubjectAltNames,
			cmp.Or(string(name.Hostname), string(name.URI)))
	}

	if wellKnown := spec.WellKnownCACertificates; wellKnown != "" {
		if wellKnown != "System" {
			policy.rejection = problemf("Invalid", "wellKnownCACertificates is %s; only System is supported", wellKnown)
		}
		return
	}

	var refs []routespec.NamespacedReference
	for _, ref := range spec.CACertificateRefs {
		refs = append(refs, routespec.NamespacedReference{Reference: ref})
	}

	policy.settings.RootCAs, policy.unresolved = t.resolveAuthorities(policy.object, refs, "InvalidKind")
	if len(policy.settings.RootCAs) == 0 {
		policy.rejection = problemf("NoValidCACertificate", "%s", policy.unresolved.message)
	}
}

func (t *translator) attachPolicy(policy *tlsPolicy, index int, target *routespec.PolicyTarget) {
	// An invalid policy may lack group and kind, so all of its targets count as services.
	if policy.err == nil && !target.RefersTo("", kindService) {
		t.warn(policy.object, indexPath("spec.targetRefs", index), "is not honoured: %s is not a Service",
			target.QualifiedKind())
		return
	}

	key := policyKey{objectID{kindService, policy.namespace, string(target.Name)}, string(target.SectionName)}
	t.servicePolicies[key.service] = append(t.servicePolicies[key.service], policy)
	isTarget := func(port clusterparts.ServicePort) bool { return key.portName == "" || port.Name == key.portName }
	switch winner, service := t.policyByTarget[key], t.serviceFor(policy.object, key.service); {
	case winner != nil:
		policy.targetProblem = problemf("Conflicted", "%v has the same target and takes precedence", winner.objectID)
		return
	case service != nil && !slices.ContainsFunc(service.Ports, isTarget):
		policy.targetProblem = problemf("TargetNotFound", "%v has no port called %q", key.service, key.portName)
	}

	t.policyByTarget[key] = policy
}

func (t *translator) reportPolicies() {
	for _, policy := range t.policies {
		users := slices.SortedFunc(maps.Keys(policy.users), func(a, b *gatewayState) int {
			return compareAge(a.object, b.object)
		})

		ancestors := []AncestorStatus{}
		for _, g := range users[:min(len(users), maxStatusEntries)] {
			ancestors = append(ancestors, AncestorStatus{
				AncestorRef:    ParentRef{Group: gatewayGroup, Kind: kindGateway, Namespace: g.namespace, Name: g.name},
				ControllerName: t.options.ControllerName,
				Conditions: Conditions{
					t.newCondition(policy.object, conditionAccepted, cmp.Or(policy.targetProblem, policy.rejection)),
					t.newCondition(policy.object, conditionResolvedRefs, policy.unresolved),
				},
			})
		}

		t.setStatus(policy.object, Status{Ancestors: ancestors})
	}
}
