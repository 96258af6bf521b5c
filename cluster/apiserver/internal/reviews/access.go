package reviews

import (
	"cmp"
	"context"

	authorizationv1 "k8s.io/api/authorization/v1"
	"k8s.io/apimachinery/pkg/util/validation/field"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
)

func (r *Reviews) reviewAccess(
	ctx context.Context, _ *kube.Request, review *authorizationv1.SubjectAccessReview,
) error {
	return r.decideAccess(ctx, review.Spec, &review.Status)
}

func (r *Reviews) reviewOwnAccess(
	ctx context.Context, q *kube.Request, review *authorizationv1.SelfSubjectAccessReview,
) error {
	return r.decideAccess(ctx, authorizationv1.SubjectAccessReviewSpec{
		User:                  q.User.Name,
		Groups:                q.User.Groups,
		ResourceAttributes:    review.Spec.ResourceAttributes,
		NonResourceAttributes: review.Spec.NonResourceAttributes,
	}, &review.Status)
}

func (r *Reviews) reviewLocalAccess(
	ctx context.Context, q *kube.Request, review *authorizationv1.LocalSubjectAccessReview,
) error {
	if asked := review.Spec.ResourceAttributes; asked == nil || asked.Namespace != q.Namespace {
		return field.Required(field.NewPath("spec", "resourceAttributes", "namespace"), "must be that of the review")
	}
	return r.decideAccess(ctx, review.Spec, &review.Status)
}

func (r *Reviews) decideAccess(
	ctx context.Context,
	spec authorizationv1.SubjectAccessReviewSpec,
	status *authorizationv1.SubjectAccessReviewStatus,
) error {
	q := &kube.Request{User: kube.User{Name: spec.User, Groups: spec.Groups}}
	switch asked, path := spec.ResourceAttributes, spec.NonResourceAttributes; {
	case (asked == nil) == (path == nil):
		return field.Required(field.NewPath("spec", "resourceAttributes"), "give either it or nonResourceAttributes")
	case spec.User == "" && len(spec.Groups) == 0:
		return field.Required(field.NewPath("spec", "user"), "give it or groups")
	case path != nil:
		q.Verb, q.Path = path.Verb, path.Path
	default:
		q.Verb = asked.Verb
		q.Group = asked.Group
		q.Resource = cmp.Or(asked.Resource, "*")
		q.Subresource = asked.Subresource
		q.Namespace, q.Name = asked.Namespace, asked.Name
	}

	grant, err := r.Authorizer.FindGrant(ctx, q)
	status.Allowed = grant != nil
	if status.Allowed && grant.Binding.Name != "" {
		status.Reason = "allowed by the binding " + grant.Binding.String()
	}

	return err
}

func (r *Reviews) reviewOwnRules(
	ctx context.Context, q *kube.Request, review *authorizationv1.SelfSubjectRulesReview,
) error {
	if review.Spec.Namespace == "" {
		return field.Required(field.NewPath("spec", "namespace"), "")
	}

	s := &review.Status
	rules, err := r.Authorizer.RulesOf(ctx, q.User, review.Spec.Namespace)
	for _, rule := range rules {
		if len(rule.Resources) > 0 {
			s.ResourceRules = append(s.ResourceRules, authorizationv1.ResourceRule{
				Verbs:         rule.Verbs,
				APIGroups:     rule.APIGroups,
				Resources:     rule.Resources,
				ResourceNames: rule.ResourceNames,
			})
		}

		if len(rule.NonResourceURLs) > 0 {
			s.NonResourceRules = append(s.NonResourceRules, authorizationv1.NonResourceRule{
				Verbs:           rule.Verbs,
				NonResourceURLs: rule.NonResourceURLs,
			})
		}
	}

	return err
}
