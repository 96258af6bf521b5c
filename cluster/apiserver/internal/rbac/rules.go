package rbac

import (
	"context"
	"iter"
	"slices"
	"strings"

	rbacv1 "k8s.io/api/rbac/v1"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
)

func matchesAny(patterns []string, value string) bool {
	return slices.Contains(patterns, value) || slices.Contains(patterns, "*")
}

func resourceOf(q *kube.Request) string {
	if q.Subresource == "" {
		return q.Resource
	}
	return q.Resource + "/" + q.Subresource
}

func anyAllows(rules []rbacv1.PolicyRule, q *kube.Request) bool {
	for i := range rules {
		if ruleAllows(&rules[i], q) {
			return true
		}
	}
	return false
}

func ruleAllows(rule *rbacv1.PolicyRule, q *kube.Request) bool {
	if !matchesAny(rule.Verbs, q.Verb) {
		return false
	}
	if q.Resource == "" {
		return slices.ContainsFunc(rule.NonResourceURLs, func(url string) bool {
			return url == q.Path || strings.HasSuffix(url, "*") &&
				strings.HasPrefix(q.Path, strings.TrimRight(url, "*"))
		})
	}

	return matchesAny(rule.APIGroups, q.Group) && coversName(rule.ResourceNames, q) &&
		(matchesAny(rule.Resources, resourceOf(q)) ||
			q.Subresource != "" && slices.Contains(rule.Resources, "*/"+q.Subresource))
}

// coversName lets "a/*" cover the names below "a/", but only for a handler of the application.
func coversName(names []string, q *kube.Request) bool {
	if len(names) == 0 {
		return true
	}

	return q.Name != "" && slices.ContainsFunc(names, func(name string) bool {
		if q.IsForHandler && strings.HasSuffix(name, "/*") {
			return strings.HasPrefix(q.Name, strings.TrimSuffix(name, "*"))
		}
		return name == q.Name
	})
}

// findUncovered returns a request that the granted rules permit and the held ones do not, or nil. A "*" is asked for as
// it is, and only a "*" permits that. A rule is the product of its lists, so ctx bounds the search.
func findUncovered(ctx context.Context, held, granted []rbacv1.PolicyRule) (*kube.Request, error) {
	for _, rule := range granted {
		for q := range expandRule(rule) {
			if ctx.Err() != nil || !anyAllows(held, &q) {
				return new(q), ctx.Err()
			}
		}
	}
	return nil, nil
}

func expandRule(rule rbacv1.PolicyRule) iter.Seq[kube.Request] {
	names, resources := rule.ResourceNames, rule.Resources
	if len(names) == 0 {
		names = []string{""}
	}

	return func(yield func(kube.Request) bool) {
		for _, verb := range rule.Verbs {
			for _, url := range rule.NonResourceURLs {
				if !yield(kube.Request{Verb: verb, Path: url}) {
					return
				}
			}

			for i := range len(rule.APIGroups) * len(resources) {
				q := kube.Request{Verb: verb, Group: rule.APIGroups[i/len(resources)]}
				q.Resource, q.Subresource, _ = strings.Cut(resources[i%len(resources)], "/")
				for _, q.Name = range names {
					if !yield(q) {
						return
					}
				}
			}
		}
	}
}
