package rbac

import (
	"context"
	"maps"
	"reflect"
	"slices"
	"strings"
	"time"

	rbacv1 "k8s.io/api/rbac/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/authn"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
)

// maxComparison bounds the CPU that one role can cost.
const maxComparison = 2 * time.Second

// RefuseEscalation is admission. Users give only what they have, unless they may "escalate" or "bind" the role.
func (a *Authorizer) RefuseEscalation(ctx context.Context, c *kube.Change) error {
	isBinding := c.Type == a.bindings || c.Type == a.clusterBindings
	if !isBinding && c.Type != a.roles && c.Type != a.clusterRoles {
		return nil
	}
	if c.User.Name == "" || slices.Contains(c.User.Groups, authn.Masters) || grantsTheSame(c) {
		return nil
	}

	if err := a.registry.Sync(ctx); err != nil {
		return err
	}

	o := kube.As[object](c.New)
	waiver := &kube.Request{
		User:      c.User,
		Verb:      "escalate",
		Group:     rbacv1.GroupName,
		Resource:  c.Type.Plural,
		Namespace: c.Name.Namespace,
		Name:      c.Name.Name,
	}
	if isBinding {
		waiver.Verb = "bind"
		waiver.Resource = strings.ToLower(o.RoleRef.Kind) + "s"
		waiver.Name = o.RoleRef.Name
	}

	if g, err := a.FindGrant(ctx, waiver); g != nil || err != nil {
		return err
	}

	x, err := a.index(ctx)
	if err != nil {
		return err
	}

	held, err := a.RulesOf(ctx, c.User, c.Name.Namespace)
	if err != nil {
		return err
	}

	granted, found := o.Rules, true
	if isBinding {
		granted, found = x.findRole(c.Name.Namespace, o.RoleRef)
	} else if o.AggregationRule != nil || kube.Field[any](c.Old, "aggregationRule") != nil { // it could gather any role
		granted = everything()
	}

	if !found {
		return apierrors.NewNotFound(rbacv1.Resource(waiver.Resource), waiver.Name)
	}

	ctx, cancel := context.WithTimeout(ctx, maxComparison)
	defer cancel()

	missing, err := findUncovered(ctx, held, granted)
	if missing == nil || err != nil {
		return err
	}

	missing.Namespace = c.Name.Namespace
	return c.Forbid("user %q is attempting to grant RBAC permissions not currently held: %s",
		c.User.Name, describeRequest(missing))
}

// grantsTheSame counts labels, by which a role is gathered into others.
func grantsTheSame(c *kube.Change) bool {
	return c.Old != nil && maps.Equal(c.Old.GetLabels(), c.New.GetLabels()) &&
		reflect.DeepEqual(kube.Without(c.Old, "metadata"), kube.Without(c.New, "metadata"))
}
