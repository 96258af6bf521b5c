package webhook

import (
	"cmp"
	"context"
	"slices"
	"strings"

	admissionv1 "k8s.io/api/admission/v1"
	admissionregistrationv1 "k8s.io/api/admissionregistration/v1"
	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/labels"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
)

// matchRequest returns the version of the resource in which a hook wants to see a request, or nil.
func (a *Admission) matchRequest(ctx context.Context, h *hook, r *Request) (*kube.Type, error) {
	t, err := a.matchVersion(ctx, h, r)
	if t == nil || !h.selectsObject(r.New) && !h.selectsObject(r.Old) {
		return nil, err
	}
	if isSelected, err := a.selectsNamespace(ctx, h, r); err != nil || !isSelected {
		return nil, err
	}
	return t, nil
}

func (a *Admission) matchVersion(ctx context.Context, h *hook, r *Request) (*kube.Type, error) {
	if h.hasRule(r, r.Type) {
		return r.Type, nil
	}
	if *h.MatchPolicy == admissionregistrationv1.Exact {
		return nil, nil
	}

	catalog, err := a.Registry.Catalog(ctx)
	for _, t := range catalog {
		if (t.View == r.Type.View || t.Group == r.Type.Group) && t.Plural == r.Type.Plural && h.hasRule(r, t) {
			return t, nil
		}
	}

	return nil, err
}

func (h *hook) hasRule(r *Request, t *kube.Type) bool {
	return slices.ContainsFunc(h.Rules, func(rule admissionregistrationv1.RuleWithOperations) bool {
		return listHas(rule.Operations, string(r.Operation)) && listHas(rule.APIGroups, t.Group) &&
			listHas(rule.APIVersions, t.Version) &&
			namesResource(rule.Resources, t.Plural, r.Subresource) &&
			(*rule.Scope == admissionregistrationv1.AllScopes ||
				t.Namespaced == (*rule.Scope == admissionregistrationv1.NamespacedScope))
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

func (h *hook) selectsObject(o *kube.Object) bool {
	return h.objects.Empty() || o != nil && o.Object["metadata"] != nil && h.objects.Matches(labels.Set(o.GetLabels()))
}

func (a *Admission) selectsNamespace(ctx context.Context, h *hook, r *Request) (bool, error) {
	isNamespace := r.Type.View == a.namespaces
	if h.namespaces.Empty() || !isNamespace && !r.Type.Namespaced {
		return true, nil
	}

	name, set, err := a.findNamespace(ctx, r)
	if err != nil {
		return false, err
	}

	return h.namespaces.Matches(labels.Merge(set, labels.Set{corev1.LabelMetadataName: name})), nil
}

// findNamespace returns the name and the labels of the namespace that a request is in, or is about.
func (a *Admission) findNamespace(ctx context.Context, r *Request) (string, labels.Set, error) {
	if r.Type.View == a.namespaces {
		if r.Subresource != "" {
			return r.Name.Name, r.Old.GetLabels(), nil
		}
		return r.Name.Name, cmp.Or(r.New, r.Old).GetLabels(), nil
	}

	if err := a.Registry.Sync(ctx); err != nil { // another server may just have labelled it
		return "", nil, err
	}

	name := r.Name.Namespace
	e, err := a.Registry.Read(ctx, a.namespaces, kube.Name{Name: name})
	if err != nil || e == nil {
		return name, nil, err
	}

	return name, e.Meta.Labels, nil
}

func (h *hook) meetsConditions(ctx context.Context, review *admissionv1.AdmissionRequest) (bool, error) {
	if h.conditions == nil {
		return true, nil
	}

	conditions, err := h.conditions()
	if err != nil {
		return false, err
	}

	o, err := kube.Decode(kube.Encode(review))
	if err != nil {
		return false, err
	}

	return conditions(ctx, map[string]any{
		"object":    o.Object["object"],
		"oldObject": o.Object["oldObject"],
		"request":   kube.Without(o, "object", "oldObject"),
	})
}
