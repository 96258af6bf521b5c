package policy

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	registration "k8s.io/api/admissionregistration/v1"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/admission"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/rules"
)

const group = registration.GroupName

// invocation is one evaluation that a request needs: of a policy, for a binding, with one object as its params.
type invocation struct {
	pair
	version *kube.Type     // in which the policy sees the request
	params  map[string]any // may be nil
	// misconfigured is set if the policy or the binding cannot be used for the request.
	misconfigured error
}

// isExempt lets an administrator always change or remove a policy.
func (p *Policies) isExempt(t *kube.Type) bool {
	return t == p.validating.policies || t == p.validating.bindings ||
		t == p.mutating.policies || t == p.mutating.bindings
}

// findInvocations returns those of a request, in the order of the names of their policies, bindings and params.
func (f *family) findInvocations(ctx context.Context, r *admission.Request) (all []invocation, _ error) {
	if f.isExempt(r.Type) {
		return nil, nil
	}

	x, err := f.current(ctx)
	if err != nil {
		return nil, err
	}

	candidates, err := x.findCandidates(ctx, r)
	if err != nil {
		return nil, err
	}

	for _, candidate := range candidates {
		version, err := candidate.match(ctx, r)
		if err != nil {
			return nil, err
		}
		if version != nil {
			all = f.appendInvocations(ctx, all, r, invocation{pair: candidate, version: version})
		}
	}

	slices.SortStableFunc(all, func(a, b invocation) int {
		return cmp.Or(cmp.Compare(a.policy.name, b.policy.name), cmp.Compare(a.binding.name, b.binding.name))
	})

	return all, nil
}

// match returns the policy's version of the resource, or nil if the policy or the binding does not select the request.
func (p pair) match(ctx context.Context, r *admission.Request) (*kube.Type, error) {
	version, err := p.policy.matcher.Match(ctx, r)
	if version == nil {
		return nil, err
	}
	if ofBinding, err := p.binding.matcher.Match(ctx, r); ofBinding == nil {
		return nil, err
	}

	return version, nil
}

// appendInvocations appends a copy of call for each of its params, or one that says why there are none.
func (f *family) appendInvocations(
	ctx context.Context, all []invocation, r *admission.Request, call invocation,
) []invocation {
	kind, err := f.findParamKind(ctx, call.policy.ParamKind)
	if err = cmp.Or(call.policy.fault, err); err != nil {
		call.misconfigured = fmt.Errorf("failed to configure policy: %w", err)
		return append(all, call)
	}

	params, err := f.findParams(ctx, kind, call.binding.ParamRef, r.Namespace())
	if err = cmp.Or(call.binding.fault, err); err != nil {
		call.misconfigured = fmt.Errorf("failed to configure binding: %w", err)
		return append(all, call)
	}

	for _, object := range params {
		call.params = object
		all = append(all, call)
	}

	return all
}

// show returns the request, as it is now, for the invocation's expressions.
func (call *invocation) show(ctx context.Context, r *admission.Request) (*admission.Shown, *rules.Input, error) {
	shown, err := r.Show(ctx, call.version)
	if err != nil {
		return nil, nil, err
	}

	in, err := shown.Input(ctx)
	if err != nil {
		return nil, nil, err
	}

	in.Params = call.params
	return shown, in, nil
}

// meetsConditions returns errNoEngine if the server cannot tell. If the policy ignores that, the client is warned.
func (call *invocation) meetsConditions(ctx context.Context, r *admission.Request, in *rules.Input) (bool, error) {
	if call.policy.program != nil {
		return rules.AllHold(ctx, call.policy.program().conditions, in)
	}

	if call.policy.ignoresFailures() {
		r.Warnings.Addf("admission policy '%s' is ignored: %v", call.policy.name, errNoEngine)
	}

	return false, errNoEngine
}

// denial is the part of a refusal that Kubernetes' clients and tests look for.
func (call *invocation) denial(kind, reason string) string {
	return fmt.Sprintf("%s '%s' with binding '%s' denied request: %.16000s",
		kind, call.policy.name, call.binding.name, reason)
}
