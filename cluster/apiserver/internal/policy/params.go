package policy

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"

	registration "k8s.io/api/admissionregistration/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/runtime/schema"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/storage"
)

// findParamKind returns nil for a policy without params.
func (p *Policies) findParamKind(ctx context.Context, named *registration.ParamKind) (*kube.Type, error) {
	if named == nil {
		return nil, nil
	}

	catalog, err := p.registry.Catalog(ctx)
	if err != nil {
		return nil, err
	}

	kind := schema.FromAPIVersionAndKind(named.APIVersion, named.Kind)
	i := slices.IndexFunc(catalog, func(t *kube.Type) bool { return t.GroupVersionKind == kind && t.View != nil })
	if i < 0 {
		return nil, fmt.Errorf("failed to find resource referenced by paramKind: '%v'", kind)
	}

	return catalog[i], nil
}

// findParams returns the objects with each of which a policy is evaluated for a request in a namespace. If the policy
// or the binding names none, that is one nil. Callers must not modify the objects.
func (p *Policies) findParams(
	ctx context.Context, kind *kube.Type, ref *registration.ParamRef, namespace string,
) (found []map[string]any, _ error) {
	if kind == nil || ref == nil {
		return []map[string]any{nil}, nil
	}

	name, selector, err := locateParams(kind, ref, namespace)
	if err != nil {
		return nil, err
	}

	candidates, err := storage.Derive(ctx, p.registry.Store, kind, name, newParams)
	if err != nil {
		return nil, fmt.Errorf("reading the %s: %w", kind.Plural, err)
	}

	for _, candidate := range candidates {
		if !selector.Matches(labels.Set(candidate.entry.Meta.Labels)) {
			continue
		}

		o, err := candidate.decode(ctx, kind)
		if err != nil {
			return nil, err
		}
		found = append(found, o.Object)
	}

	isOptional := ref.ParameterNotFoundAction != nil && *ref.ParameterNotFoundAction == registration.AllowAction
	if len(found) == 0 && !isOptional {
		return nil, errors.New("no params found for policy binding with `Deny` parameterNotFoundAction")
	}

	return found, nil
}

// locateParams returns a name without its Name if the selector is for all objects of the namespace.
func locateParams(
	kind *kube.Type, ref *registration.ParamRef, namespace string,
) (name kube.Name, _ labels.Selector, _ error) {
	name.Name = ref.Name
	if kind.Namespaced {
		name.Namespace = cmp.Or(ref.Namespace, namespace)
	}

	switch {
	case kind.Namespaced && name.Namespace == "":
		return name, nil,
			errors.New("cannot use namespaced paramRef in policy binding that matches cluster-scoped resources")
	case !kind.Namespaced && ref.Namespace != "":
		return name, nil, errors.New("paramRef.namespace must not be provided for a cluster-scoped `paramKind`")
	case (ref.Name == "") == (ref.Selector == nil):
		return name, nil, errors.New("paramRef must have either a name or a selector")
	case ref.Name != "":
		return name, labels.Everything(), nil
	}

	selector, err := metav1.LabelSelectorAsSelector(ref.Selector)
	return name, selector, err
}

// param is an object that a binding may select. It is decoded when one does.
type param struct {
	entry  *kube.Entry
	object atomic.Pointer[kube.Object]
}

func newParams(entries []*kube.Entry) (all []*param) {
	for _, e := range entries {
		all = append(all, &param{entry: e})
	}
	return all
}

func (p *param) decode(ctx context.Context, kind *kube.Type) (*kube.Object, error) {
	if known := p.object.Load(); known != nil {
		return known, nil
	}

	converted, err := kind.Convert(ctx, p.entry)
	if err != nil {
		return nil, fmt.Errorf("converting %s %s: %w", kind.Singular, kube.NameOf(p.entry.Meta), err)
	}

	o := converted[0].Object()
	p.object.Store(o)
	return o, nil
}
