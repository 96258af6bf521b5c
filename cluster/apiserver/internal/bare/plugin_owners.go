package bare

import (
	"context"
	"slices"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime/schema"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/admission"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
)

// CheckOwnerPermissions is the plugin OwnerReferencesPermissionEnforcement, which OpenShift has on. A reference can
// delete its object, or hold up the deletion of the owner, so the user must be allowed to do that directly.
func (p Plugins) CheckOwnerPermissions(ctx context.Context, c *kube.Change) error {
	if c.User.Name == "" || admission.IsController(c.User) || !changesField(c, "metadata", "ownerReferences") {
		return nil
	}

	var former []metav1.OwnerReference
	if c.Old != nil {
		former = c.Old.GetOwnerReferences()

		mayDelete, err := p.Allows(ctx, requestFor(c, "delete", c.Type, c.Name.Name))
		if err != nil {
			return err
		}
		if !mayDelete {
			return c.Forbid("cannot set an ownerRef on a resource you can't delete")
		}
	}

	for _, ref := range c.New.GetOwnerReferences() {
		hasBlocked := func(old metav1.OwnerReference) bool { return old.UID == ref.UID && blocksOwner(old) }
		if !blocksOwner(ref) || slices.ContainsFunc(former, hasBlocked) {
			continue
		}
		if err := p.checkMayBlock(ctx, c, ref); err != nil {
			return err
		}
	}

	return nil
}

func blocksOwner(ref metav1.OwnerReference) bool {
	return ref.BlockOwnerDeletion != nil && *ref.BlockOwnerDeletion
}

func (p Plugins) checkMayBlock(ctx context.Context, c *kube.Change, ref metav1.OwnerReference) error {
	catalog, err := p.Registry.Catalog(ctx)
	if err != nil {
		return err
	}

	owners := catalog.Kind(schema.FromAPIVersionAndKind(ref.APIVersion, ref.Kind).Group, ref.Kind)
	if owners == nil { // a kind that is not served takes the permission for all kinds
		owners = &kube.Type{GroupVersionKind: schema.GroupVersionKind{Group: "*"}, Plural: "*"}
	}

	update := requestFor(c, "update", owners, ref.Name)
	update.Subresource = "finalizers"
	mayBlock, err := p.Allows(ctx, update)
	if err != nil || mayBlock {
		return err
	}

	return c.Forbid("cannot set blockOwnerDeletion if an ownerReference refers to a resource you can't set finalizers on")
}

// requestFor returns a request of the change's user, in the change's namespace.
func requestFor(c *kube.Change, verb string, t *kube.Type, name string) *kube.Request {
	q := &kube.Request{User: c.User, Verb: verb, Group: t.Group, Version: t.Version, Resource: t.Plural, Name: name}
	if t.Namespaced {
		q.Namespace = c.Name.Namespace
	}
	return q
}
