// Package policy enforces ValidatingAdmissionPolicies and MutatingAdmissionPolicies with their bindings. It links no
// CEL: expressions go to a rules.Engine.
package policy

import (
	"context"
	"errors"
	"sync"

	registration "k8s.io/api/admissionregistration/v1"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/admission"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/registry"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/rules"
)

// Policies is safe for concurrent use.
type Policies struct {
	registry *registry.Registry
	engine   rules.Engine // may be nil
	allows   func(context.Context, *kube.Request) (bool, error)
	programs programs

	mutating, validating *family
}

// Install completes the types of policies and bindings, and adds the policies to a chain, after the steps that it has.
// Without an engine, each policy fails for the requests that it selects, and its failurePolicy decides.
func Install(chain *admission.Chain, types kube.Catalog, engine rules.Engine) *Policies {
	p := &Policies{registry: chain.Registry, engine: engine, allows: chain.Allows}
	p.mutating = p.newFamily(types, "MutatingAdmissionPolicy")
	p.validating = p.newFamily(types, "ValidatingAdmissionPolicy")

	chain.Mutating = append(chain.Mutating, p.mutateRequest)
	chain.Validating = append(chain.Validating, p.validateRequest)
	return p
}

var errNoEngine = errors.New("the policy cannot be enforced: the API server has no Config.Rules to evaluate CEL")

// policySpec has the fields of both kinds of policy.
type policySpec struct {
	ParamKind        *registration.ParamKind         `json:"paramKind"`
	MatchConstraints *registration.MatchResources    `json:"matchConstraints"`
	MatchConditions  []registration.MatchCondition   `json:"matchConditions"`
	Variables        []registration.Variable         `json:"variables"`
	FailurePolicy    *registration.FailurePolicyType `json:"failurePolicy"`

	Validations      []registration.Validation      `json:"validations"`
	AuditAnnotations []registration.AuditAnnotation `json:"auditAnnotations"`

	Mutations          []registration.Mutation             `json:"mutations"`
	ReinvocationPolicy registration.ReinvocationPolicyType `json:"reinvocationPolicy"`
}

// bindingSpec also holds that of a mutating policy, which only lacks validationActions.
type bindingSpec = registration.ValidatingAdmissionPolicyBindingSpec

type withSpec[T any] struct {
	Spec T `json:"spec"`
}

// policy is one version of a policy. It does not change.
type policy struct {
	policySpec
	name    string
	matcher *admission.Matcher
	fault   error // of its selectors; older versions of the server stored them unchecked
	// program compiles the policy when a request first needs it. It is nil without an engine.
	program func() *program
}

func (p *Policies) decodePolicy(e *kube.Entry) *policy {
	decoded := &policy{policySpec: kube.Typed[withSpec[policySpec]](e).Spec, name: e.Meta.Name}
	decoded.matcher, decoded.fault = admission.NewMatcher(decoded.MatchConstraints)
	if p.engine != nil {
		decoded.program = sync.OnceValue(func() *program { return p.compileOnce(&decoded.policySpec) })
	}

	return decoded
}

func (p *policy) ignoresFailures() bool {
	return p.FailurePolicy != nil && *p.FailurePolicy == registration.Ignore
}

// binding is one version of a binding. It does not change.
type binding struct {
	bindingSpec
	name    string
	matcher *admission.Matcher
	fault   error // of its selectors
}

func decodeBinding(e *kube.Entry) *binding {
	decoded := &binding{bindingSpec: kube.Typed[withSpec[bindingSpec]](e).Spec, name: e.Meta.Name}
	decoded.matcher, decoded.fault = admission.NewMatcher(decoded.MatchResources)
	return decoded
}
