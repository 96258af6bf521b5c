package policy

import (
	"context"
	"errors"
	"fmt"
	"reflect"

	admissionv1 "k8s.io/api/admission/v1"
	registration "k8s.io/api/admissionregistration/v1"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/admission"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/jsonpatch"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/rules"
)

// mutateRequest selects the policies by the object as it is before the first of them, as Kubernetes does.
func (p *Policies) mutateRequest(ctx context.Context, r *admission.Request) error {
	if r.Operation == admissionv1.Delete { // it has no object to change
		return nil
	}

	calls, err := p.mutating.findInvocations(ctx, r)
	if err != nil {
		return err
	}

	for i := range calls {
		if err := calls[i].mutate(ctx, r); err != nil {
			return err
		}
	}

	return nil
}

func (call *invocation) mutate(ctx context.Context, r *admission.Request) error {
	if call.misconfigured != nil {
		return call.refuseUnlessIgnored(ctx, r, call.misconfigured)
	}

	_, in, err := call.show(ctx, r)
	if err != nil {
		return err
	}

	if isMet, err := call.meetsConditions(ctx, r, in); !isMet {
		return call.refuseUnlessIgnored(ctx, r, err)
	}

	for _, mutation := range call.policy.program().mutations {
		shown, in, err := call.show(ctx, r) // each sees the work of those before it
		if err != nil {
			return err
		}

		failure := applyMutation(ctx, mutation, shown, in)
		if err := call.refuseUnlessIgnored(ctx, r, failure); err != nil {
			return err
		}
	}

	if call.policy.ReinvocationPolicy == registration.IfNeededReinvocationPolicy {
		r.Reinvoke(func(ctx context.Context) error { return call.mutate(ctx, r) })
	}

	return nil
}

// refuseUnlessIgnored returns nil if there is no failure.
func (call *invocation) refuseUnlessIgnored(ctx context.Context, r *admission.Request, failure error) error {
	if ctx.Err() != nil || failure == nil || call.policy.ignoresFailures() {
		return ctx.Err()
	}
	return newRefusal(r, call.denial("policy", failure.Error()))
}

// applyMutation changes the request wholly or not at all.
func applyMutation(ctx context.Context, mutation rules.Expression, shown *admission.Shown, in *rules.Input) error {
	value, err := mutation(ctx, &rules.Evaluation{Input: in, Budget: rules.PolicyBudget})
	if err != nil {
		return err
	}

	var changed *kube.Object
	if configuration, isConfiguration := value.(map[string]any); isConfiguration {
		changed, err = mergeConfiguration(shown.Type(), shown.Object, configuration)
	} else {
		changed, err = applyOperations(shown.Object, value)
	}

	if err != nil || changed == nil || reflect.DeepEqual(changed, shown.Object) {
		return err
	}

	return shown.Replace(ctx, changed)
}

// applyOperations returns nil if the JSON patch is to change nothing.
func applyOperations(o *kube.Object, operations any) (*kube.Object, error) {
	changed, err := admission.ApplyPatch(o, kube.Encode(operations))
	if errors.Is(err, jsonpatch.ErrTestFailed) { // that is how a patch states a condition
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("applying the JSON patch: %w", err)
	}

	return changed, nil
}
