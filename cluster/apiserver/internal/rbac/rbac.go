// Package rbac decides what a user may do, by Kubernetes' roles and their bindings.
package rbac

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	rbacv1 "k8s.io/api/rbac/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/runtime/schema"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/authn"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/registry"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/storage"
)

// Authorizer is safe for concurrent use.
type Authorizer struct {
	// AllowsAll treats each user as a master. Only a server for tests sets it, before the first request.
	AllowsAll bool

	registry                                       *registry.Registry
	roles, clusterRoles, bindings, clusterBindings *kube.Type
	index                                          func(context.Context) (index, error)
	// decoded is from the last index, so that the next decodes only what has changed.
	decoded map[*kube.Entry]*object
}

// object is a role or a binding.
type object struct {
	Rules           []rbacv1.PolicyRule     `json:"rules"`
	AggregationRule *rbacv1.AggregationRule `json:"aggregationRule"`
	RoleRef         rbacv1.RoleRef          `json:"roleRef"`
	Subjects        []rbacv1.Subject        `json:"subjects"`
}

type index struct {
	roles  map[kube.Name][]rbacv1.PolicyRule // a ClusterRole has no namespace
	grants map[grantee][]Grant
}

// grantee is a user or a group in a namespace or, with "", everywhere.
type grantee struct {
	namespace, name string
	isGroup         bool
}

// Grant is what one binding gives. Do not modify it.
type Grant struct {
	Binding kube.Name
	Rules   []rbacv1.PolicyRule
}

// New needs types that have their views.
func New(r *registry.Registry, catalog kube.Catalog) *Authorizer {
	find := func(kind string) *kube.Type { return catalog.Kind(rbacv1.GroupName, kind) }
	a := &Authorizer{
		registry:        r,
		roles:           find("Role"),
		clusterRoles:    find("ClusterRole"),
		bindings:        find("RoleBinding"),
		clusterBindings: find("ClusterRoleBinding"),
	}

	a.index = storage.Memoize(r.Store, a.buildIndex, a.roles.View, a.clusterRoles.View, a.bindings.View,
		a.clusterBindings.View)
	return a
}

func (a *Authorizer) buildIndex(ctx context.Context) (index, error) {
	x := index{map[kube.Name][]rbacv1.PolicyRule{}, map[grantee][]Grant{}}
	decoded := make(map[*kube.Entry]*object, len(a.decoded))
	rev := a.registry.Revision()
	for _, t := range []*kube.Type{a.roles, a.clusterRoles, a.bindings, a.clusterBindings} {
		for e, err := range a.registry.Scan(ctx, t.View, rev, "", "") {
			if err != nil {
				return x, err
			}

			decoded[e] = a.decoded[e]
			if decoded[e] == nil {
				decoded[e] = kube.Typed[object](e)
			}

			if t == a.roles || t == a.clusterRoles {
				x.roles[kube.NameOf(e.Meta)] = decoded[e].Rules
			} else {
				x.addBinding(kube.NameOf(e.Meta), decoded[e])
			}
		}
	}

	a.decoded = decoded
	return x, nil
}

func (x index) findRole(namespace string, ref rbacv1.RoleRef) (rules []rbacv1.PolicyRule, found bool) {
	if ref.Kind == "ClusterRole" {
		rules, found = x.roles[kube.Name{Name: ref.Name}]
	} else if ref.Kind == "Role" && namespace != "" {
		rules, found = x.roles[kube.Name{Namespace: namespace, Name: ref.Name}]
	}
	return rules, found
}

func (x index) addBinding(name kube.Name, binding *object) {
	rules, _ := x.findRole(name.Namespace, binding.RoleRef)
	for _, s := range binding.Subjects {
		to := grantee{name.Namespace, s.Name, s.Kind == rbacv1.GroupKind}
		if s.Kind == rbacv1.ServiceAccountKind {
			to.name = authn.AccountUser(cmp.Or(s.Namespace, name.Namespace), s.Name).Name
		} else if s.Kind != rbacv1.UserKind && !to.isGroup {
			continue
		}
		x.grants[to] = append(x.grants[to], Grant{name, rules})
	}
}

func (x index) grantsOf(u kube.User, namespace string) (all []Grant) {
	for _, scope := range slices.Compact([]string{"", namespace}) {
		all = append(all, x.grants[grantee{scope, u.Name, false}]...)
		for _, group := range u.Groups {
			all = append(all, x.grants[grantee{scope, group, true}]...)
		}
	}
	return all
}

// RulesOf returns those that a user has in a namespace, as the replica has them. Do not modify what they point to.
func (a *Authorizer) RulesOf(ctx context.Context, u kube.User, namespace string) (rules []rbacv1.PolicyRule, _ error) {
	x, err := a.index(ctx)
	for _, g := range x.grantsOf(u, namespace) {
		rules = append(rules, g.Rules...)
	}
	return rules, err
}

// FindGrant returns what permits a request, as the replica has it, or nil. That of a master has no Binding.
func (a *Authorizer) FindGrant(ctx context.Context, q *kube.Request) (*Grant, error) {
	if a.AllowsAll || slices.Contains(q.User.Groups, authn.Masters) {
		return &Grant{}, nil
	}
	x, err := a.index(ctx)
	grants := x.grantsOf(q.User, q.Namespace)
	if i := slices.IndexFunc(grants, func(g Grant) bool { return anyAllows(g.Rules, q) }); i >= 0 {
		return &grants[i], nil
	}
	return nil, err
}

// Authorize returns nil, a Forbidden, or an error of the store. It catches up before it refuses, since another server
// may just have taken the binding.
func (a *Authorizer) Authorize(ctx context.Context, q *kube.Request) error {
	if g, err := a.FindGrant(ctx, q); g != nil || err != nil {
		return err
	}

	brief, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()

	_ = a.registry.Sync(brief) // without a majority, the replica decides
	if g, err := a.FindGrant(ctx, q); g != nil || err != nil {
		return err
	}

	//nolint:staticcheck // clients look for this text
	return apierrors.NewForbidden(schema.GroupResource{Group: q.Group, Resource: q.Resource}, q.Name,
		fmt.Errorf("User %q cannot %s", q.User.Name, describeRequest(q)))
}

func describeRequest(q *kube.Request) string {
	where := "at the cluster scope"
	if q.Resource == "" {
		return fmt.Sprintf("%s path %q", q.Verb, q.Path)
	}
	if q.Namespace != "" {
		where = fmt.Sprintf("in the namespace %q", q.Namespace)
	}
	return fmt.Sprintf("%s resource %q in API group %q %s", q.Verb, resourceOf(q), q.Group, where)
}
