package webhook

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"sync"

	registration "k8s.io/api/admissionregistration/v1"
	"k8s.io/apimachinery/pkg/util/validation"
	"k8s.io/apimachinery/pkg/util/validation/field"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/admission"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/builtin"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/ratchet"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/rules"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/storage"
)

// configuration also holds a validating one, which only lacks reinvocationPolicy.
type configuration = registration.MutatingWebhookConfiguration

// completeType gives a kind of configuration its validation.
func (a *Admission) completeType(t *kube.Type) {
	t.Validate = func(_ context.Context, c *kube.Change) field.ErrorList {
		hooks := kube.As[configuration](c.New).Webhooks
		for _, h := range hooks {
			if a.Rules == nil && len(h.MatchConditions) > 0 {
				c.Warnings.Addf("webhook %q is asked whatever its matchConditions say: the server has no Config.Rules",
					h.Name)
			}
		}

		errs := a.validateHooks(hooks)
		if len(errs) == 0 || c.Old == nil {
			return errs
		}

		// A configuration that an earlier release has stored must still take a new caBundle.
		stored := kube.As[configuration](c.Old)
		builtin.SetDefaults(stored)
		return ratchet.NewFaults(errs, a.validateHooks(stored.Webhooks))
	}
}

func (a *Admission) validateHooks(hooks []registration.MutatingWebhook) (errs field.ErrorList) {
	names := map[string]bool{}
	for i, h := range hooks {
		path := field.NewPath("webhooks").Index(i)
		if names[h.Name] {
			errs = append(errs, field.Duplicate(path.Child("name"), h.Name))
		}
		names[h.Name] = true

		errs = append(errs, validateHook(&h, path)...)

		conditions := path.Child("matchConditions")
		faults := admission.ValidateConditions(h.MatchConditions, conditions)
		if len(faults) == 0 && a.Rules != nil {
			_, faults = a.compileConditions(h.MatchConditions, conditions)
		}
		errs = append(errs, faults...)
	}

	return errs
}

func validateHook(h *registration.MutatingWebhook, path *field.Path) field.ErrorList {
	selection := selectionOf(h)
	errs := slices.Concat(
		ValidateEndpoint(h.ClientConfig, path.Child("clientConfig")),
		admission.RequireOneOf(path.Child("failurePolicy"), h.FailurePolicy, "Fail", "Ignore"),
		// So each may be asked in a dry run.
		admission.RequireOneOf(path.Child("sideEffects"), h.SideEffects, "None", "NoneOnDryRun"),
		admission.RequireOneOf(path.Child("reinvocationPolicy"),
			cmp.Or(h.ReinvocationPolicy, new(registration.NeverReinvocationPolicy)), "IfNeeded", "Never"),
		admission.ValidateSelection(selection, path),
		admission.ValidateRules(selection.ResourceRules, path.Child("rules")),
		validation.IsFullyQualifiedName(path.Child("name"), h.Name),
		ValidateReviewVersions(h.AdmissionReviewVersions, path.Child("admissionReviewVersions")),
	)

	if seconds := *h.TimeoutSeconds; seconds < 1 || float64(seconds) > MaxTimeout.Seconds() {
		errs = append(errs, field.Invalid(path.Child("timeoutSeconds"), seconds,
			fmt.Sprint("must be from 1 to ", MaxTimeout.Seconds())))
	}

	return errs
}

// ValidateReviewVersions checks the versions of reviews that a webhook takes.
func ValidateReviewVersions(versions []string, path *field.Path) (errs field.ErrorList) {
	const rule = "must have v1 or v1beta1"
	if len(versions) == 0 {
		return field.ErrorList{field.Required(path, rule)}
	}

	seen := map[string]bool{}
	for i, version := range versions {
		if seen[version] || len(validation.IsDNS1035Label(version)) > 0 {
			errs = append(errs, field.Invalid(path.Index(i), version, "must be a DNS label, and be listed once"))
		}
		seen[version] = true
	}

	if ReviewVersion(versions) == "" {
		errs = append(errs, field.Invalid(path, versions, rule))
	}

	return errs
}

// selectionOf returns a webhook's rules and selectors in the form that policies have.
func selectionOf(h *registration.MutatingWebhook) *registration.MatchResources {
	m := &registration.MatchResources{
		NamespaceSelector: h.NamespaceSelector,
		ObjectSelector:    h.ObjectSelector,
		MatchPolicy:       h.MatchPolicy,
	}
	for _, rule := range h.Rules {
		m.ResourceRules = append(m.ResourceRules, admission.Rule{RuleWithOperations: rule})
	}

	return m
}

func (a *Admission) compileConditions(
	all []registration.MatchCondition, path *field.Path,
) (compiled []rules.Expression, errs field.ErrorList) {
	scope := a.Rules.NewScope(rules.Declarations{})
	for i, c := range all[:min(len(all), admission.MaxConditions)] { // more are refused
		condition, err := scope.Compile(c.Expression, rules.Bool)
		if err != nil {
			errs = append(errs, field.Invalid(path.Index(i).Child("expression"), c.Expression, err.Error()))
		}
		compiled = append(compiled, condition)
	}

	return compiled, errs
}

// hook is a webhook that is ready to be asked.
type hook struct {
	registration.MutatingWebhook
	isMutating bool
	matcher    *admission.Matcher
	conditions func() ([]rules.Expression, error) // nil without any
}

// followHooks returns a function that gives them in the order of their configurations' names.
func (a *Admission) followHooks(v *kube.View, isMutating bool) func(context.Context) ([]*hook, error) {
	return storage.Memoize(a.Store, func(ctx context.Context) (hooks []*hook, _ error) {
		entries, err := a.Store.List(ctx, v, "")
		if err != nil {
			return nil, fmt.Errorf("listing the configurations of webhooks: %w", err)
		}

		for _, e := range entries {
			c := kube.Typed[configuration](e)
			builtin.SetDefaults(c)
			for _, spec := range c.Webhooks {
				if len(spec.Rules) == 0 { // it is for nothing, unlike a binding without rules
					continue
				}

				h, err := a.newHook(spec, isMutating)
				if err != nil {
					return nil, err
				}
				hooks = append(hooks, h)
			}
		}

		return hooks, nil
	}, v)
}

func (a *Admission) newHook(spec registration.MutatingWebhook, isMutating bool) (*hook, error) {
	matcher, err := admission.NewMatcher(selectionOf(&spec))
	if err != nil {
		return nil, fmt.Errorf("webhook %q: %w", spec.Name, err)
	}

	h := &hook{MutatingWebhook: spec, isMutating: isMutating, matcher: matcher}
	if len(spec.MatchConditions) > 0 && a.Rules != nil {
		h.conditions = sync.OnceValues(func() ([]rules.Expression, error) {
			compiled, errs := a.compileConditions(spec.MatchConditions, field.NewPath("matchConditions"))
			return compiled, errs.ToAggregate()
		})
	}

	return h, nil
}
