package admission

import (
	"fmt"
	"slices"
	"strings"

	registration "k8s.io/api/admissionregistration/v1"
	"k8s.io/apimachinery/pkg/api/validate/content"
	metavalidation "k8s.io/apimachinery/pkg/apis/meta/v1/validation"
	"k8s.io/apimachinery/pkg/util/validation/field"
)

// MaxConditions is the most match conditions that a policy or a webhook may have.
const MaxConditions = 64

// RequireOneOf checks a field with a fixed set of values. nil is a missing field.
func RequireOneOf[T ~string](path *field.Path, value *T, allowed ...T) field.ErrorList {
	if value == nil {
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
		errs = append(errs, slices.Concat(
			validateWildcardList(rule.Operations, path.Child("operations")),
			validateWildcardList(rule.APIGroups, path.Child("apiGroups")),
			validateWildcardList(rule.APIVersions, path.Child("apiVersions")),
			validateResources(rule.Resources, path.Child("resources")),
			validateResourceNames(rule.ResourceNames, path.Child("resourceNames")),
		)...)
		if j := slices.Index(rule.APIVersions, ""); j >= 0 {
			errs = append(errs, field.Required(path.Child("apiVersions").Index(j), ""))
		}

		errs = append(errs, RequireOneOf(path.Child("scope"), rule.Scope, "*", "Cluster", "Namespaced")...)
		for j, operation := range rule.Operations {
			errs = append(errs, RequireOneOf(path.Child("operations").Index(j), &operation, "*", "CONNECT", "CREATE",
				"DELETE", "UPDATE")...)
		}
	}

	return errs
}

func validateWildcardList[T ~string](list []T, path *field.Path) field.ErrorList {
	if len(list) == 0 {
		return field.ErrorList{field.Required(path, "")}
	}
	if len(list) > 1 && slices.Contains(list, "*") {
		return field.ErrorList{field.Invalid(path, list, `may have nothing beside "*"`)}
	}
	return nil
}

// validateResources refuses a resource that a wildcard covers already.
func validateResources(resources []string, path *field.Path) (errs field.ErrorList) {
	if len(resources) == 0 {
		return field.ErrorList{field.Required(path, "")}
	}

	seen := map[string]bool{}
	lastPlain := "*" // Kubernetes lets plain resources come before "*", and not after it
	for i, name := range resources {
		switch resource, subresource, hasSubresource := strings.Cut(name, "/"); {
		case name == "":
			errs = append(errs, field.Required(path.Index(i), ""))
		case !hasSubresource:
			lastPlain = name
		case seen[resource+"/*"] || seen["*/"+subresource]:
			errs = append(errs, field.Invalid(path.Index(i), name, "is covered by an earlier wildcard"))
		}
		seen[name] = true
	}

	if seen["*/*"] && len(resources) > 1 || seen["*"] && lastPlain != "*" {
		errs = append(errs, field.Invalid(path, resources, "has resources that its wildcard covers"))
	}

	return errs
}

func validateResourceNames(names []string, path *field.Path) (errs field.ErrorList) {
	seen := map[string]bool{}
	for i, name := range names {
		for _, why := range content.IsPathSegmentName(name) {
			errs = append(errs, field.Invalid(path.Index(i), name, why))
		}
		if seen[name] {
			errs = append(errs, field.Duplicate(path.Index(i), name))
		}
		seen[name] = true
	}

	return errs
}

// ValidateConditions checks the number and the names of match conditions. It does not compile their expressions.
func ValidateConditions(all []registration.MatchCondition, path *field.Path) (errs field.ErrorList) {
	if len(all) > MaxConditions {
		return field.ErrorList{field.TooMany(path, len(all), MaxConditions)}
	}

	for i, c := range all {
		if strings.TrimSpace(c.Expression) == "" {
			errs = append(errs, field.Required(path.Index(i).Child("expression"), ""))
		}
		if c.Name == "" {
			errs = append(errs, field.Required(path.Index(i).Child("name"), ""))
			continue
		}

		errs = append(errs, metavalidation.ValidateLabelName(c.Name, path.Index(i).Child("name"))...)
		if slices.ContainsFunc(all[:i], func(other registration.MatchCondition) bool { return other.Name == c.Name }) {
			errs = append(errs, field.Duplicate(path.Index(i).Child("name"), c.Name))
		}
	}

	return errs
}
