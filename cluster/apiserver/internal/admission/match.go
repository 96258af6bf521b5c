package admission

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	registration "k8s.io/api/admissionregistration/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
)

// Rule selects requests by their operation, their resource and their name.
type Rule = registration.NamedRuleWithOperations

// Matcher selects the requests that a policy, a binding or a webhook is for. It is safe for concurrent use.
type Matcher struct {
	// Namespaces is the namespaceSelector.
	Namespaces labels.Selector

	objects         labels.Selector
	rules, excluded []Rule
	isExact         bool
}

// NewMatcher returns a Matcher that selects all resources if m has no resourceRules. m may be nil. If a selector is
// invalid, NewMatcher returns an error, and also a Matcher in which that selector selects everything.
func NewMatcher(m *registration.MatchResources) (*Matcher, error) {
	if m == nil {
		m = &registration.MatchResources{}
	}

	namespaces, ofNamespaces := parseSelector("namespaceSelector", m.NamespaceSelector)
	objects, ofObjects := parseSelector("objectSelector", m.ObjectSelector)

	return &Matcher{
		Namespaces: namespaces,
		objects:    objects,
		rules:      m.ResourceRules,
		excluded:   m.ExcludeResourceRules,
		isExact:    m.MatchPolicy != nil && *m.MatchPolicy == registration.Exact,
	}, errors.Join(ofNamespaces, ofObjects)
}

func parseSelector(member string, s *metav1.LabelSelector) (labels.Selector, error) {
	if s == nil {
		return labels.Everything(), nil
	}

	selector, err := metav1.LabelSelectorAsSelector(s)
	if err != nil {
		return labels.Everything(), fmt.Errorf("reading the %s: %w", member, err)
	}

	return selector, nil
}

// MayMatch reports whether the rules name a resource, or one of its subresources, in any group.
func (m *Matcher) MayMatch(plural string) bool {
	return len(m.rules) == 0 || anyRuleNames(m.rules, plural)
}

func anyRuleNames(rules []Rule, plural string) bool {
	for i := range rules {
		for _, pattern := range rules[i].Resources {
			if resource, _, _ := strings.Cut(pattern, "/"); resource == "*" || resource == plural {
				return true
			}
		}
	}

	return false
}

// Match returns the version of the resource in which a request is to be shown, or nil if the request is not selected.
func (m *Matcher) Match(ctx context.Context, r *Request) (version *kube.Type, err error) {
	version = r.Type
	if len(m.rules) > 0 {
		version, err = m.findVersion(ctx, m.rules, r)
	}
	if version == nil || !m.selectsObject(r.New) && !m.selectsObject(r.Old) {
		return nil, err
	}

	if excluded, err := m.findVersion(ctx, m.excluded, r); err != nil || excluded != nil {
		return nil, err
	}
	if isSelected, err := m.selectsNamespace(ctx, r); err != nil || !isSelected {
		return nil, err
	}

	return version, nil
}

// findVersion prefers the version of the request.
func (m *Matcher) findVersion(ctx context.Context, rules []Rule, r *Request) (*kube.Type, error) {
	if anyRuleSelects(rules, r, r.Type) {
		return r.Type, nil
	}
	if m.isExact || !anyRuleNames(rules, r.Type.Plural) {
		return nil, nil
	}

	catalog, err := r.chain.Registry.Catalog(ctx)
	for _, t := range catalog {
		isEquivalent := t.Plural == r.Type.Plural && (t.View == r.Type.View || t.Group == r.Type.Group)
		if isEquivalent && anyRuleSelects(rules, r, t) {
			return t, nil
		}
	}

	return nil, err
}

func anyRuleSelects(rules []Rule, r *Request, t *kube.Type) bool {
	return slices.ContainsFunc(rules, func(rule Rule) bool {
		return listHas(rule.Operations, string(r.Operation)) && listHas(rule.APIGroups, t.Group) &&
			listHas(rule.APIVersions, t.Version) && namesResource(rule.Resources, t.Plural, r.Subresource) &&
			coversScope(rule.Scope, t) &&
			(len(rule.ResourceNames) == 0 || slices.Contains(rule.ResourceNames, r.Name.Name))
	})
}

func listHas[T ~string](list []T, value string) bool {
	return slices.Contains(list, "*") || slices.Contains(list, T(value))
}

func namesResource(patterns []string, resource, subresource string) bool {
	return slices.ContainsFunc(patterns, func(pattern string) bool {
		first, second, _ := strings.Cut(pattern, "/")
		return (first == "*" || first == resource) && (second == "*" || second == subresource)
	})
}

func coversScope(scope *registration.ScopeType, t *kube.Type) bool {
	return scope == nil || *scope == registration.AllScopes || t.Namespaced == (*scope == registration.NamespacedScope)
}

func (m *Matcher) selectsObject(o *kube.Object) bool {
	return m.objects.Empty() || o != nil && o.Object["metadata"] != nil && m.objects.Matches(labels.Set(o.GetLabels()))
}

func (m *Matcher) selectsNamespace(ctx context.Context, r *Request) (bool, error) {
	if m.Namespaces.Empty() {
		return true, nil
	}

	set, err := r.NamespaceLabels(ctx)
	if err != nil {
		return false, err
	}

	return set == nil || m.Namespaces.Matches(set), nil
}
