package policy

import (
	"context"
	"fmt"

	registration "k8s.io/api/admissionregistration/v1"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/util/validation/field"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
)

// A policy can quote its params in a message, or copy them into an object. So whoever chooses the params must be
// allowed to read them.

// authorizeParamKind asks for all objects of the kind, since any binding may be there already.
func (f *family) authorizeParamKind(ctx context.Context, user kube.User, kind *registration.ParamKind) field.ErrorList {
	q := f.requestForKind(ctx, kind)
	q.User = user
	q.Verb = "get"
	return f.requireAccess(ctx, q, specPath.Child("paramKind"))
}

func (f *family) authorizeParamRef(ctx context.Context, user kube.User, spec *bindingSpec) field.ErrorList {
	path := specPath.Child("paramRef")
	e, err := f.registry.Read(ctx, f.policies.View, kube.Name{Name: spec.PolicyName})
	if err != nil {
		return field.ErrorList{field.InternalError(path, fmt.Errorf("reading policy %s: %w", spec.PolicyName, err))}
	}

	var kind *registration.ParamKind
	if e != nil {
		kind = kube.Typed[withSpec[policySpec]](e).Spec.ParamKind
	}

	q := f.requestForKind(ctx, kind)
	q.User = user
	q.Namespace = spec.ParamRef.Namespace
	q.Name = spec.ParamRef.Name
	q.Verb = "get"
	if q.Name == "" {
		q.Verb = "list"
	}

	return f.requireAccess(ctx, q, path)
}

// requestForKind has "*" for what is not known yet, so only a role for all groups or resources permits that.
func (f *family) requestForKind(ctx context.Context, kind *registration.ParamKind) *kube.Request {
	q := &kube.Request{Group: "*", Resource: "*"}
	if kind == nil {
		return q
	}

	q.Group = schema.FromAPIVersionAndKind(kind.APIVersion, kind.Kind).Group
	if t, err := f.findParamKind(ctx, kind); err == nil {
		q.Resource = t.Plural
	}

	return q
}

func (f *family) requireAccess(ctx context.Context, q *kube.Request, path *field.Path) field.ErrorList {
	switch isAllowed, err := f.allows(ctx, q); {
	case err != nil:
		return field.ErrorList{field.InternalError(path, fmt.Errorf("reading the roles: %w", err))}
	case isAllowed:
		return nil
	}

	return field.ErrorList{field.Forbidden(path, fmt.Sprintf(
		"user %q must be allowed to %s the params, which are of the resource %q in the API group %q",
		q.User.Name, q.Verb, q.Resource, q.Group))}
}
