// Package reviews has the kinds that ask who somebody is and what they may do, and the one that asks for a token.
package reviews

import (
	"context"
	"errors"

	authenticationv1 "k8s.io/api/authentication/v1"
	authorizationv1 "k8s.io/api/authorization/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/util/validation/field"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/authn"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/rbac"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/registry"
)

// Reviews is safe for concurrent use.
type Reviews struct {
	Registry   *registry.Registry
	Issuer     *authn.Issuer
	Authorizer *rbac.Authorizer
	// Authenticate knows all tokens that the API takes.
	Authenticate func(ctx context.Context, token string) (kube.User, error)
}

// Install returns the catalog with its kinds.
func (r *Reviews) Install(catalog kube.Catalog) kube.Catalog {
	who := authenticationv1.SchemeGroupVersion
	what := authorizationv1.SchemeGroupVersion
	token := newType(r, who, r.issueToken)
	local := newType(r, what, r.reviewLocalAccess)
	token.Namespaced, local.Namespaced = true, true
	catalog.Kind("", "ServiceAccount").Subresources["token"] = &kube.Subresource{Posted: token}
	return append(catalog, newType(r, who, r.reviewToken), newType(r, who, reviewSelf),
		local, newType(r, what, r.reviewAccess), newType(r, what, r.reviewOwnAccess),
		newType(r, what, r.reviewOwnRules))
}

// newType gives answer a replica that has caught up. A *field.Error of that makes the object invalid.
func newType[T any](
	r *Reviews, version schema.GroupVersion, answer func(context.Context, *kube.Request, *T) error,
) *kube.Type {
	t := kube.TypeOf(version, any(new(T)).(runtime.Object), nil)
	t.Answer = func(ctx context.Context, q *kube.Request, posted *kube.Object, _ kube.Options) (*kube.Object, error) {
		if err := r.Registry.Sync(ctx); err != nil {
			return nil, err
		}
		typed := kube.As[T](&kube.Object{Object: kube.Without(posted, "status")})
		err := answer(ctx, q, typed)
		if fault, isInvalid := errors.AsType[*field.Error](err); isInvalid {
			err = apierrors.NewInvalid(t.GroupKind(), q.Name, field.ErrorList{fault})
		}
		return kube.From(typed), err
	}

	return t
}

func reviewSelf(_ context.Context, q *kube.Request, review *authenticationv1.SelfSubjectReview) error {
	review.CreationTimestamp = metav1.Now()
	review.Status.UserInfo = describeUser(q.User)
	return nil
}

func describeUser(u kube.User) authenticationv1.UserInfo {
	info := authenticationv1.UserInfo{
		Username: u.Name,
		UID:      u.UID,
		Groups:   u.Groups,
		Extra:    map[string]authenticationv1.ExtraValue{},
	}
	for key, values := range u.Extra {
		info.Extra[key] = values
	}

	return info
}
