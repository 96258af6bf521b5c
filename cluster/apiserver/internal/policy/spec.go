package policy

import (
	"cmp"
	"context"
	"reflect"
	"regexp"
	"slices"
	"strings"

	registration "k8s.io/api/admissionregistration/v1"
	apivalidation "k8s.io/apimachinery/pkg/api/validation"
	metavalidation "k8s.io/apimachinery/pkg/apis/meta/v1/validation"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/util/validation/field"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/admission"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/ratchet"
)

const (
	maxAnnotations          = 20
	maxAnnotationExpression = 5 << 10
)

var specPath = field.NewPath("spec")

func specOf[T any](o *kube.Object) *T {
	if o == nil {
		return nil
	}
	return &kube.As[withSpec[T]](o).Spec
}

// newFaults returns those that a change adds to a spec. A stored object may keep its own, so that a policy which never
// compiled can still be set to Ignore, or lose its finalizers.
func newFaults[T any](old, spec *T, check func(*T) field.ErrorList) field.ErrorList {
	errs := check(spec)
	if len(errs) == 0 || old == nil {
		return errs
	}

	return ratchet.NewFaults(errs, check(old))
}

func (f *family) validatePolicy(ctx context.Context, c *kube.Change) field.ErrorList {
	old, spec := specOf[policySpec](c.Old), specOf[policySpec](c.New)
	if reflect.DeepEqual(old, spec) {
		return nil
	}

	f.warnWithoutEngine(c)
	errs := newFaults(old, spec, f.checkPolicy)
	if len(errs) == 0 && spec.ParamKind != nil && (old == nil || !reflect.DeepEqual(old.ParamKind, spec.ParamKind)) {
		return f.authorizeParamKind(ctx, c.User, spec.ParamKind)
	}

	return errs
}

func (f *family) warnWithoutEngine(c *kube.Change) {
	if f.engine == nil {
		c.Warnings.Addf("the API server has no Config.Rules to evaluate CEL: a policy with a binding fails for all " +
			"requests that it selects, and refuses them unless its failurePolicy is Ignore")
	}
}

func (f *family) checkPolicy(spec *policySpec) field.ErrorList {
	errs := slices.Concat(
		admission.RequireOneOf(specPath.Child("failurePolicy"), spec.FailurePolicy, "Fail", "Ignore"),
		admission.ValidateConditions(spec.MatchConditions, specPath.Child("matchConditions")),
		checkParamKind(spec.ParamKind),
		f.checkSelection(spec.MatchConstraints, specPath.Child("matchConstraints")),
		checkVariables(spec.Variables),
	)
	if spec.MatchConstraints == nil || len(spec.MatchConstraints.ResourceRules) == 0 {
		errs = append(errs, field.Required(specPath.Child("matchConstraints", "resourceRules"), ""))
	}

	if f == f.mutating {
		errs = append(errs, checkMutations(spec)...)
	} else {
		errs = slices.Concat(errs, checkValidations(spec), checkAnnotations(spec.AuditAnnotations))
	}

	if f.engine != nil && len(spec.MatchConditions) <= admission.MaxConditions {
		isFaulty := map[string]bool{} // a missing expression is not also invalid
		for _, err := range errs {
			isFaulty[err.Field] = true
		}

		for _, fault := range f.compileOnce(spec).faults {
			if !isFaulty[fault.Field] {
				errs = append(errs, fault)
			}
		}
	}

	return errs
}

func checkParamKind(kind *registration.ParamKind) (errs field.ErrorList) {
	if kind == nil {
		return nil
	}

	path := specPath.Child("paramKind")
	if kind.APIVersion == "" {
		errs = append(errs, field.Required(path.Child("apiVersion"), ""))
	} else if !isGroupVersion(kind.APIVersion) {
		errs = append(errs, field.Invalid(path.Child("apiVersion"), kind.APIVersion,
			"must be a version, or a group and a version"))
	}

	if kind.Kind == "" {
		errs = append(errs, field.Required(path.Child("kind"), ""))
	} else if len(apivalidation.NameIsDNS1035Label(strings.ToLower(kind.Kind), false)) > 0 {
		errs = append(errs, field.Invalid(path.Child("kind"), kind.Kind, "must be the name of a kind"))
	}

	return errs
}

func isGroupVersion(text string) bool {
	parsed, err := schema.ParseGroupVersion(text)
	isGroup := parsed.Group == "" || len(apivalidation.NameIsDNSSubdomain(parsed.Group, false)) == 0
	return err == nil && isGroup && len(apivalidation.NameIsDNS1035Label(parsed.Version, false)) == 0
}

func (f *family) checkSelection(m *registration.MatchResources, path *field.Path) field.ErrorList {
	if m == nil {
		return nil
	}

	errs := slices.Concat(
		admission.ValidateSelection(m, path),
		admission.ValidateRules(m.ResourceRules, path.Child("resourceRules")),
		admission.ValidateRules(m.ExcludeResourceRules, path.Child("excludeResourceRules")),
	)

	for i, rule := range m.ResourceRules {
		if f == f.mutating && slices.Contains(rule.Operations, registration.Delete) {
			errs = append(errs, field.NotSupported(path.Child("resourceRules").Index(i).Child("operations"),
				registration.Delete, []string{"*", "CONNECT", "CREATE", "UPDATE"}))
		}
	}

	return errs
}

var identifier = regexp.MustCompile(`^[_a-zA-Z][_a-zA-Z0-9]*$`)

func checkVariables(all []registration.Variable) (errs field.ErrorList) {
	seen := map[string]bool{}
	for i, v := range all {
		path := specPath.Child("variables").Index(i)
		if v.Name == "" {
			errs = append(errs, field.Required(path.Child("name"), ""))
		} else if !identifier.MatchString(v.Name) {
			errs = append(errs, field.Invalid(path.Child("name"), v.Name, "must be a valid CEL identifier"))
		} else if seen[v.Name] {
			errs = append(errs, field.Duplicate(path.Child("name"), v.Name))
		}

		seen[v.Name] = true
		errs = append(errs, requireText(path.Child("expression"), v.Expression)...)
	}

	return errs
}

func requireText(path *field.Path, text string) field.ErrorList {
	if strings.TrimSpace(text) == "" {
		return field.ErrorList{field.Required(path, "")}
	}
	return nil
}

func checkValidations(spec *policySpec) (errs field.ErrorList) {
	list := specPath.Child("validations")
	if len(spec.Validations)+len(spec.AuditAnnotations) == 0 {
		return field.ErrorList{field.Required(list, "validations or auditAnnotations must contain at least one item")}
	}

	for i, v := range spec.Validations {
		path := list.Index(i)
		errs = append(errs, requireText(path.Child("expression"), v.Expression)...)
		if strings.ContainsAny(strings.TrimSpace(v.Message), "\r\n") {
			errs = append(errs, field.Invalid(path.Child("message"), v.Message, "must not contain line breaks"))
		}

		if v.Reason != nil {
			errs = append(errs, admission.RequireOneOf(path.Child("reason"), v.Reason,
				"Forbidden", "Invalid", "RequestEntityTooLarge", "Unauthorized")...)
		}
	}

	return errs
}

func checkAnnotations(all []registration.AuditAnnotation) (errs field.ErrorList) {
	list := specPath.Child("auditAnnotations")
	if len(all) > maxAnnotations {
		return field.ErrorList{field.TooMany(list, len(all), maxAnnotations)}
	}

	for i, a := range all {
		key, expression := list.Index(i).Child("key"), list.Index(i).Child("valueExpression")

		// In the audit log, the key has the policy's name as its prefix.
		errs = append(errs, metavalidation.ValidateLabelName("policy/"+a.Key, key)...)
		if slices.ContainsFunc(all[:i], func(other registration.AuditAnnotation) bool { return other.Key == a.Key }) {
			errs = append(errs, field.Duplicate(key, a.Key))
		}

		errs = append(errs, requireText(expression, a.ValueExpression)...)
		if len(a.ValueExpression) > maxAnnotationExpression {
			errs = append(errs, field.TooLong(expression, "", maxAnnotationExpression))
		}
	}

	return errs
}

func unlessEmpty[T ~string](text T) *T {
	if text == "" {
		return nil
	}
	return &text
}

func checkMutations(spec *policySpec) field.ErrorList {
	list := specPath.Child("mutations")
	errs := admission.RequireOneOf(specPath.Child("reinvocationPolicy"), unlessEmpty(spec.ReinvocationPolicy),
		"IfNeeded", "Never")
	if len(spec.Mutations) == 0 {
		errs = append(errs, field.Required(list, "mutations must contain at least one item"))
	}

	for i, m := range spec.Mutations {
		path := list.Index(i)
		member, text, _ := expressionOf(m)
		errs = slices.Concat(errs,
			admission.RequireOneOf(path.Child("patchType"), unlessEmpty(m.PatchType),
				"ApplyConfiguration", "JSONPatch"),
			requireText(path.Child(member, "expression"), text))

		if m.JSONPatch != nil && m.ApplyConfiguration != nil {
			errs = append(errs, field.Forbidden(path, "must not have both applyConfiguration and jsonPatch"))
		}
	}

	return errs
}

func (f *family) validateBinding(ctx context.Context, c *kube.Change) field.ErrorList {
	old, spec := specOf[bindingSpec](c.Old), specOf[bindingSpec](c.New)
	if reflect.DeepEqual(old, spec) {
		return nil
	}

	f.warnWithoutEngine(c)
	errs := newFaults(old, spec, f.checkBinding)
	hasOtherParams := old == nil || old.PolicyName != spec.PolicyName || !reflect.DeepEqual(old.ParamRef, spec.ParamRef)
	if len(errs) == 0 && spec.ParamRef != nil && hasOtherParams {
		return f.authorizeParamRef(ctx, c.User, spec)
	}

	return errs
}

func (f *family) checkBinding(spec *bindingSpec) field.ErrorList {
	errs := slices.Concat(
		f.checkSelection(spec.MatchResources, specPath.Child("matchResources")),
		checkParamRef(spec.ParamRef),
	)
	if spec.PolicyName == "" {
		errs = append(errs, field.Required(specPath.Child("policyName"), ""))
	} else if len(apivalidation.NameIsDNSSubdomain(spec.PolicyName, false)) > 0 {
		errs = append(errs, field.Invalid(specPath.Child("policyName"), spec.PolicyName, "must be a DNS subdomain"))
	}

	if f == f.validating {
		errs = append(errs, checkActions(spec.ValidationActions)...)
	}

	return errs
}

func checkParamRef(ref *registration.ParamRef) field.ErrorList {
	if ref == nil {
		return nil
	}

	path := specPath.Child("paramRef")
	action := cmp.Or(ref.ParameterNotFoundAction, new(registration.ParameterNotFoundActionType))
	errs := slices.Concat(
		admission.RequireOneOf(path.Child("parameterNotFoundAction"), unlessEmpty(*action), "Allow", "Deny"),
		metavalidation.ValidateLabelSelector(ref.Selector, metavalidation.LabelSelectorValidationOptions{},
			path.Child("selector")),
	)
	if (ref.Name == "") == (ref.Selector == nil) {
		errs = append(errs, field.Required(path, "must have either name or selector"))
	}

	// With a slash, the key of one object could be read under the permission for another.
	if strings.ContainsAny(ref.Name, "/%") {
		errs = append(errs, field.Invalid(path.Child("name"), ref.Name, `must have no "/" or "%"`))
	}
	if strings.ContainsAny(ref.Namespace, "/%") {
		errs = append(errs, field.Invalid(path.Child("namespace"), ref.Namespace, `must have no "/" or "%"`))
	}

	return errs
}

func checkActions(actions []registration.ValidationAction) (errs field.ErrorList) {
	list := specPath.Child("validationActions")
	if len(actions) == 0 {
		return field.ErrorList{field.Required(list, "at least one validation action is required")}
	}

	seen := map[registration.ValidationAction]bool{}
	for i, action := range actions {
		errs = append(errs, admission.RequireOneOf(list.Index(i), &action, "Audit", "Deny", "Warn")...)
		if seen[action] {
			errs = append(errs, field.Duplicate(list.Index(i), action))
		}
		seen[action] = true
	}

	if seen[registration.Deny] && seen[registration.Warn] {
		errs = append(errs, field.Invalid(list, actions, "must not contain both Deny and Warn"))
	}

	return errs
}
