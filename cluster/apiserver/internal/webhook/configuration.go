package webhook

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"

	registration "k8s.io/api/admissionregistration/v1"
	apivalidation "k8s.io/apimachinery/pkg/api/validation"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	metavalidation "k8s.io/apimachinery/pkg/apis/meta/v1/validation"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/util/validation/field"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/builtin"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/rules"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/storage"
)

// configuration also holds a validating one, which only lacks reinvocationPolicy.
type configuration = registration.MutatingWebhookConfiguration

const maxConditions = 64

// completeType gives a kind of configuration its validation.
func (a *Admission) completeType(t *kube.Type) {
	t.Validate = func(_ context.Context, c *kube.Change) (errs field.ErrorList) {
		names := map[string]bool{}
		for i, h := range kube.As[configuration](c.New).Webhooks {
			path := field.NewPath("webhooks").Index(i)
			if names[h.Name] {
				errs = append(errs, field.Duplicate(path.Child("name"), h.Name))
			}
			names[h.Name] = true
			errs = append(errs, validateHook(&h, path)...)
			errs = append(errs, a.validateConditions(h.MatchConditions, path.Child("matchConditions"))...)
			a.warnOfLimits(&h, c.Warnings)
		}

		return errs
	}
}

func validateHook(h *registration.MutatingWebhook, path *field.Path) field.ErrorList {
	errs := slices.Concat(
		ValidateEndpoint(h.ClientConfig, path.Child("clientConfig")),
		requireOneOf(path.Child("failurePolicy"), h.FailurePolicy, "Fail", "Ignore"),
		requireOneOf(path.Child("matchPolicy"), h.MatchPolicy, "Equivalent", "Exact"),
		// So each may be asked in a dry run.
		requireOneOf(path.Child("sideEffects"), h.SideEffects, "None", "NoneOnDryRun"),
		requireOneOf(path.Child("reinvocationPolicy"),
			cmp.Or(h.ReinvocationPolicy, new(registration.NeverReinvocationPolicy)), "IfNeeded", "Never"),
		metavalidation.ValidateLabelSelector(h.NamespaceSelector, metavalidation.LabelSelectorValidationOptions{},
			path.Child("namespaceSelector")),
		metavalidation.ValidateLabelSelector(h.ObjectSelector, metavalidation.LabelSelectorValidationOptions{},
			path.Child("objectSelector")),
	)
	if len(apivalidation.NameIsDNSSubdomain(h.Name, false)) > 0 || strings.Count(h.Name, ".") < 2 {
		errs = append(errs, field.Invalid(path.Child("name"), h.Name, "must be a domain name of at least three labels"))
	}

	if seconds := *h.TimeoutSeconds; seconds < 1 || float64(seconds) > MaxTimeout.Seconds() {
		errs = append(errs, field.Invalid(path.Child("timeoutSeconds"), seconds,
			fmt.Sprint("must be from 1 to ", MaxTimeout.Seconds())))
	}

	if ReviewVersion(h.AdmissionReviewVersions) == "" {
		errs = append(errs, field.Invalid(path.Child("admissionReviewVersions"), h.AdmissionReviewVersions,
			"must have v1 or v1beta1"))
	}

	for i, rule := range h.Rules {
		path := path.Child("rules").Index(i)
		if min(len(rule.Operations), len(rule.APIGroups), len(rule.APIVersions), len(rule.Resources)) == 0 {
			errs = append(errs, field.Required(path, "must have operations, apiGroups, apiVersions and resources"))
		}
		errs = append(errs, requireOneOf(path.Child("scope"), rule.Scope, "*", "Cluster", "Namespaced")...)
		for j, operation := range rule.Operations {
			errs = append(errs, requireOneOf(path.Child("operations").Index(j), &operation, "*", "CONNECT", "CREATE",
				"DELETE", "UPDATE")...)
		}
	}

	return errs
}

func requireOneOf[T ~string](path *field.Path, value *T, allowed ...T) field.ErrorList {
	if value == nil {
		return field.ErrorList{field.Required(path, fmt.Sprintf("must be one of %q", allowed))}
	}
	if !slices.Contains(allowed, *value) {
		return field.ErrorList{field.NotSupported(path, *value, allowed)}
	}
	return nil
}

func (a *Admission) validateConditions(all []registration.MatchCondition, path *field.Path) (errs field.ErrorList) {
	if len(all) > maxConditions {
		return field.ErrorList{field.TooMany(path, len(all), maxConditions)}
	}

	for i, c := range all {
		errs = append(errs, metavalidation.ValidateLabelName(c.Name, path.Index(i).Child("name"))...)
		if slices.ContainsFunc(all[:i], func(other registration.MatchCondition) bool { return other.Name == c.Name }) {
			errs = append(errs, field.Duplicate(path.Index(i).Child("name"), c.Name))
		}
		if a.Rules != nil {
			if _, err := a.Rules.CompileConditions(c.Expression); err != nil {
				errs = append(errs, field.Invalid(path.Index(i).Child("expression"), c.Expression, err.Error()))
			}
		}
	}

	return errs
}

func (a *Admission) warnOfLimits(h *registration.MutatingWebhook, warnings *kube.Warnings) {
	if len(h.MatchConditions) > 0 && a.Rules == nil {
		warnings.Addf("webhook %q is asked whatever its matchConditions say: the server has no Config.Rules", h.Name)
	}
	for _, rule := range h.Rules {
		if listHas(rule.APIGroups, "") && namesResource(rule.Resources, "pods", "") {
			warnings.Addf("webhook %q sees only the pods that clients write, and not those of Deployments, Jobs and other sets, or of Go code", h.Name)
		}
	}
}

// hook is a webhook that is ready to be asked.
type hook struct {
	registration.MutatingWebhook
	namespaces, objects labels.Selector
	conditions          func() (rules.Conditions, error) // nil without any
}

// followHooks returns a function that gives them in the order of their configurations' names.
func (a *Admission) followHooks(v *kube.View) func(context.Context) ([]*hook, error) {
	return storage.Memoize(a.Registry.Store, func(ctx context.Context) (hooks []*hook, _ error) {
		entries, err := a.Registry.List(ctx, v, "")
		if err != nil {
			return nil, fmt.Errorf("listing the configurations of webhooks: %w", err)
		}

		for _, e := range entries {
			c := kube.Typed[configuration](e)
			builtin.SetDefaults(c)
			for _, spec := range c.Webhooks {
				h, err := a.compileHook(spec)
				if err != nil {
					return nil, err
				}
				hooks = append(hooks, h)
			}
		}

		return hooks, nil
	}, v)
}

func (a *Admission) compileHook(spec registration.MutatingWebhook) (*hook, error) {
	namespaces, err := metav1.LabelSelectorAsSelector(spec.NamespaceSelector)
	if err != nil {
		return nil, fmt.Errorf("reading the namespaceSelector of webhook %q: %w", spec.Name, err)
	}

	objects, err := metav1.LabelSelectorAsSelector(spec.ObjectSelector)
	if err != nil {
		return nil, fmt.Errorf("reading the objectSelector of webhook %q: %w", spec.Name, err)
	}

	h := &hook{MutatingWebhook: spec, namespaces: namespaces, objects: objects}

	var expressions []string
	for _, c := range spec.MatchConditions {
		expressions = append(expressions, c.Expression)
	}

	if expressions != nil && a.Rules != nil {
		h.conditions = sync.OnceValues(func() (rules.Conditions, error) {
			return a.Rules.CompileConditions(expressions...)
		})
	}

	return h, nil
}
