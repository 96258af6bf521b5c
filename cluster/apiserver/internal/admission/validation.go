package admission

import (
	"fmt"
	"slices"

	registration "k8s.io/api/admissionregistration/v1"
	metavalidation "k8s.io/apimachinery/pkg/apis/meta/v1/validation"
	"k8s.io/apimachinery/pkg/util/validation/field"
)

// MaxConditions is the most match conditions that a policy or a webhook may have.
const MaxConditions = 64

// RequireOneOf checks a field with a fixed set of values. nil is a missing field.
func RequireOneOf[T ~string](path *field.Path, value *T, allowed ...T) field.ErrorList {
	if value == nil || *value == "" {
		return field.ErrorList{field.Required(path, fmt.Sprintf("must be one of %q", allowed))}
	}
	if !slices.Contains(allowed, *value) {
		return field.ErrorList{field.NotSupported(path, *value, allowed)}
	}
	return nil
}

// ValidateSelection checks the matchPolicy and the selectors of m, which has its defaults.
func ValidateSelection(m *registration.MatchResources, path *field.Path) field.ErrorList {
	var strictly metavalidation.LabelSelectorValidationOptions
	return slices.Concat(
		RequireOneOf(path.Child("matchPolicy"), m.MatchPolicy, "Equivalent", "Exact"),
		metavalidation.ValidateLabelSelector(m.NamespaceSelector, strictly, path.Child("namespaceSelector")),
		metavalidation.ValidateLabelSelector(m.ObjectSelector, strictly, path.Child("objectSelector")),
	)
}

// ValidateRules checks rules that have their defaults.
func ValidateRules(rules []Rule, list *field.Path) (errs field.ErrorList) {
	for i, rule := range rules {
		path := list.Index(i)
		if min(len(rule.Operations), len(rule.APIGroups), len(rule.APIVersions), len(rule.Resources)) == 0 {
			errs = append(errs, field.Required(path, "must have operations, apiGroups, apiVersions and resources"))
		}

		errs = append(errs, RequireOneOf(path.Child("scope"), rule.Scope, "*", "Cluster", "Namespaced")...)
		for j, operation := range rule.Operations {
			errs = append(errs, RequireOneOf(path.Child("operations").Index(j), &operation, "*", "CONNECT", "CREATE",
				"DELETE", "UPDATE")...)
		}
	}

	return errs
}

// ValidateConditions checks the number and the names of match conditions, and not their expressions.
func ValidateConditions(all []registration.MatchCondition, path *field.Path) (errs field.ErrorList) {
	if len(all) > MaxConditions {
		return field.ErrorList{field.TooMany(path, len(all), MaxConditions)}
	}

	for i, c := range all {
		errs = append(errs, metavalidation.ValidateLabelName(c.Name, path.Index(i).Child("name"))...)
		if slices.ContainsFunc(all[:i], func(other registration.MatchCondition) bool { return other.Name == c.Name }) {
			errs = append(errs, field.Duplicate(path.Index(i).Child("name"), c.Name))
		}
	}

	return errs
}
