package aggregator

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/types"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/garbage"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/inprocess"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/rbac"
	"github.com/clusterparts/clusterparts/internal/retry"
)

// The pauses between two passes, after one that has found nothing to do and after another.
const idleCollectionPause, busyCollectionPause = 30 * time.Second, 5 * time.Second

// FollowOwners is the garbage collector for the owners of aggregated kinds. Their dependents may be of any kind, and
// are written through api. Each write is conditional on what was read, so a former leader does no harm.
func (a *Aggregator) FollowOwners(ctx context.Context, api kube.Handler) error {
	client := inprocess.ForController(rbac.GarbageCollector, api)
	for pause := idleCollectionPause; retry.Sleep(ctx, pause); {
		c := &collection{
			api:    client,
			kinds:  map[schema.GroupKind]resource{},
			owners: map[types.UID]object{},
			gone:   map[ownerID]bool{},
			waits:  map[types.UID]bool{},
		}

		if err := a.gatherObjects(ctx, c); err != nil {
			return err
		}

		c.collect(ctx)
		if c.failure != nil && ctx.Err() == nil {
			a.Logger.Warn("the owners of aggregated kinds are not all followed", "error", c.failure)
		}

		pause = idleCollectionPause
		if c.hasWritten {
			pause = busyCollectionPause
		}
	}

	return ctx.Err()
}

// collection is one pass.
type collection struct {
	api        inprocess.Client
	kinds      map[schema.GroupKind]resource
	owners     map[types.UID]object // all aggregated objects
	dependents []object
	// isPartial means that there may be further dependents, so no owner is let go.
	isPartial bool

	gone       map[ownerID]bool
	waits      map[types.UID]bool // the deleted owners that still have a dependent to wait for
	hasWritten bool
	failure    error // the first
}

// ownerID has the namespace of the dependent, so that a wrong reference in one says nothing about those in another.
type ownerID struct {
	namespace, name string
	kind            schema.GroupKind
	uid             types.UID
}

func kindOf(ref metav1.OwnerReference) schema.GroupKind {
	return schema.FromAPIVersionAndKind(ref.APIVersion, ref.Kind).GroupKind()
}

// gatherObjects reads the server's own objects last, so that it finds all that were there when an owner was deleted.
func (a *Aggregator) gatherObjects(ctx context.Context, c *collection) error {
	t, err := a.table(ctx)
	if err != nil {
		return err
	}

	for _, r := range t.served {
		resources, isKnown := r.storedResources()
		if r.checked.Load().isStale {
			c.isPartial = c.isPartial || !isKnown || len(resources) > 0
			continue
		}

		for _, listed := range resources {
			c.addResource(ctx, listed)
		}
	}

	if len(c.kinds) == 0 {
		return nil
	}
	if err := a.Registry.Sync(ctx); err != nil {
		return err
	}

	isAggregated := func(ref metav1.OwnerReference) bool { return c.kinds[kindOf(ref)].kind != "" }
	local, err := garbage.FindDependents(ctx, a.Registry, isAggregated)
	for _, d := range local {
		r := resource{d.Type.GroupVersion().WithResource(d.Type.Plural), d.Type.Kind, d.Type.Namespaced}
		c.dependents = append(c.dependents, object{d.Meta, r})
	}

	return err
}

// addResource lists a kind in one of its versions.
func (c *collection) addResource(ctx context.Context, r resource) {
	kind := schema.GroupKind{Group: r.Group, Kind: r.kind}
	if _, isListed := c.kinds[kind]; isListed {
		return
	}

	c.kinds[kind] = r
	all, err := listObjects(ctx, c.api, r, "")
	c.isPartial = c.isPartial || err != nil
	c.noteFailure(err)

	for _, o := range all {
		c.owners[o.UID] = o
		if len(o.OwnerReferences) > 0 {
			c.dependents = append(c.dependents, o)
		}
	}
}

func (c *collection) noteFailure(err error) {
	if c.failure == nil {
		c.failure = err
	}
}

func (c *collection) noteWrite(err error) {
	c.hasWritten = c.hasWritten || err == nil
	c.noteFailure(err)
}

func (c *collection) collect(ctx context.Context) {
	for _, o := range c.dependents {
		c.followOwnersOf(ctx, o)
	}

	for _, owner := range c.owners {
		policy := policyOf(owner)
		if policy == "" || c.waits[owner.UID] || c.isPartial {
			continue
		}

		rest := slices.DeleteFunc(slices.Clone(owner.Finalizers), func(f string) bool { return f == policy })
		c.noteWrite(patchMetadata(ctx, c.api, owner, "finalizers", rest))
	}
}

// policyOf returns the finalizer by which a deleted object waits for the collector, or "".
func policyOf(o object) string {
	for _, f := range o.Finalizers {
		if o.DeletionTimestamp != nil &&
			(f == metav1.FinalizerOrphanDependents || f == metav1.FinalizerDeleteDependents) {
			return f
		}
	}
	return ""
}

// gone is a fate beside the results of policyOf.
const gone = "gone"

// followOwnersOf deletes an object that has no owner left, and otherwise drops the owners that go.
func (c *collection) followOwnersOf(ctx context.Context, o object) {
	var staying []metav1.OwnerReference
	has := map[string]bool{}
	for _, ref := range o.OwnerReferences {
		fate := c.findFate(ctx, o.Namespace, ref)
		has[fate] = true

		blocks := ref.BlockOwnerDeletion != nil && *ref.BlockOwnerDeletion
		if fate == metav1.FinalizerOrphanDependents || fate == metav1.FinalizerDeleteDependents && blocks {
			c.waits[ref.UID] = true
		}
		if fate == "" {
			staying = append(staying, ref)
		}
	}

	switch {
	case len(staying) == len(o.OwnerReferences):
	case len(staying) > 0 || has[metav1.FinalizerOrphanDependents]:
		c.noteWrite(patchMetadata(ctx, c.api, o, "ownerReferences", staying))
	case o.DeletionTimestamp != nil:
	case has[metav1.FinalizerDeleteDependents] && !c.mayBeInCycle(o):
		c.noteWrite(deleteObject(ctx, c.api, o, metav1.DeletePropagationForeground))
	default:
		c.noteWrite(deleteObject(ctx, c.api, o, metav1.DeletePropagationBackground))
	}
}

// mayBeInCycle reports whether a dependent of the object waits for its own dependents.
func (c *collection) mayBeInCycle(o object) bool {
	isOwner := func(ref metav1.OwnerReference) bool { return ref.UID == o.UID }
	return slices.ContainsFunc(c.dependents, func(d object) bool {
		return policyOf(d) != "" && slices.ContainsFunc(d.OwnerReferences, isOwner)
	})
}

// findFate takes an owner that it cannot look up, or that is not aggregated, for one that stays.
func (c *collection) findFate(ctx context.Context, namespace string, ref metav1.OwnerReference) string {
	r, isAggregated := c.kinds[kindOf(ref)]
	if !isAggregated || r.isNamespaced && namespace == "" {
		return ""
	}

	if owner, isListed := c.owners[ref.UID]; isListed && (owner.Namespace == "" || owner.Namespace == namespace) {
		return policyOf(owner)
	}

	id := ownerID{namespace, ref.Name, kindOf(ref), ref.UID}
	if _, isKnown := c.gone[id]; !isKnown {
		c.gone[id] = c.isGone(ctx, r, id)
	}
	if c.gone[id] {
		return gone
	}

	return ""
}

// isGone asks for an owner that was not in the list, which it may be younger than. A 404 that does not name the owner
// only says that a server lacks the path.
func (c *collection) isGone(ctx context.Context, r resource, id ownerID) bool {
	var owner metav1.PartialObjectMetadata
	err := c.api.Do(ctx, inprocess.Call{Path: r.pathOf(id.namespace, id.name)}, &owner)
	if err == nil {
		return owner.UID != "" && owner.UID != id.uid
	}

	refusal, isRefusal := errors.AsType[*apierrors.StatusError](err)
	if isRefusal && apierrors.IsNotFound(err) && refusal.ErrStatus.Details != nil {
		return refusal.ErrStatus.Details.Name == id.name
	}

	c.noteFailure(fmt.Errorf("reading the owner %s %s: %w", id.kind, id.name, err))
	return false
}
