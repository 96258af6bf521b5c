package garbage

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/types"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/admission"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/registry"
	keys "github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/raftstore"
)

// Collector runs on one server. Each of its writes is conditional on what it was decided on, so a former leader does no
// harm.
type Collector struct {
	Registry *registry.Registry
	Store    *raftstore.Store
	Logger   *slog.Logger

	refused refusals

	mu sync.Mutex // held while a pass begins, which only reads the replica
	// ownerTypes outlasts a definition, which goes right after its objects.
	ownerTypes map[schema.GroupKind]*kube.Type
}

// asCollector lets policies and webhooks see the writes, so that naming a dead owner passes no guard on deletion.
var asCollector = kube.Options{User: admission.Controller("generic-garbage-collector")}

// Run collects until ctx ends or something fails.
func (c *Collector) Run(ctx context.Context) error {
	return c.Registry.Repeat(ctx, func(ctx context.Context) ([]*kube.View, error) {
		p, err := c.beginPass(ctx)
		if err != nil {
			return nil, err
		}

		c.refused.keepOnly(p.due)
		err = registry.ForEach(p.due, func(link *kube.Entry) error { return p.attendUnlessRefused(ctx, link) })
		storeErr := c.storeRefusals(ctx)
		return slices.Collect(maps.Keys(p.views)), cmp.Or(p.failure, err, storeErr)
	})
}

// ownerID has the namespace of the dependent, so that a wrong reference in one says nothing about those in another.
type ownerID struct {
	namespace, apiVersion, kind, name string
	uid                               types.UID
}

func idOf(dependent *kube.Entry, ref metav1.OwnerReference) ownerID {
	return ownerID{dependent.Meta.Namespace, ref.APIVersion, ref.Kind, ref.Name, ref.UID}
}

// gone is a fate beside the results of policyOf.
const gone = "gone"

// collection is one pass.
type collection struct {
	*Collector
	catalog    kube.Catalog
	fates      map[ownerID]string
	dependents map[types.UID][]*kube.Entry // their links
	views      map[*kube.View]bool
	due        []*kube.Entry // the links of the objects that may need a write
	failure    error         // of the first owner that could not be looked up
}

// beginPass reads the owners after the links. A UID is known only once its object exists, so one that is missing then
// is gone.
func (c *Collector) beginPass(ctx context.Context) (*collection, error) {
	catalog, err := c.Registry.Catalog(ctx)
	if err != nil {
		return nil, err
	}

	all, err := c.Registry.List(ctx, links, "")
	if err != nil {
		return nil, fmt.Errorf("listing the objects that have owners: %w", err)
	}

	c.mu.Lock()
	defer c.mu.Unlock()

	if c.ownerTypes == nil {
		c.ownerTypes = map[schema.GroupKind]*kube.Type{}
	}

	p := &collection{
		Collector:  c,
		catalog:    catalog,
		fates:      map[ownerID]string{},
		dependents: map[types.UID][]*kube.Entry{},
		views:      map[*kube.View]bool{links: true},
	}
	for _, link := range all {
		isDue := len(link.Meta.Finalizers) > 0
		if isDue {
			p.views[catalog.Kind("", "Pod").View] = true
		}

		for _, ref := range link.Meta.OwnerReferences {
			fate, err := p.findFate(ctx, idOf(link, ref))
			isDue = isDue || fate != ""
			p.failure = cmp.Or(p.failure, err)
			p.dependents[ref.UID] = append(p.dependents[ref.UID], link)
		}

		if !isDue {
			continue
		}
		if t, _ := targetOf(catalog, link); t != nil {
			// a write that is overtaken is made in the next pass
			p.due = append(p.due, link)
			p.views[t.View] = true
		}
	}

	return p, nil
}

// findFate takes an owner that it cannot look up for one that stays.
func (p *collection) findFate(ctx context.Context, id ownerID) (string, error) {
	kind := schema.FromAPIVersionAndKind(id.apiVersion, id.kind).GroupKind()
	t := cmp.Or(p.catalog.Kind(kind.Group, kind.Kind), p.ownerTypes[kind])
	if fate, known := p.fates[id]; known || t == nil || t.View == nil || t.Namespaced && id.namespace == "" {
		return fate, nil
	}

	name := kube.Name{Name: id.name}
	p.ownerTypes[kind], p.views[t.View] = t, true
	if t.Namespaced {
		name.Namespace = id.namespace
	}

	owner, err := p.Registry.Read(ctx, t.View, name)
	if err != nil {
		return "", err
	}

	if owner != nil && owner.Meta.UID == id.uid {
		p.fates[id] = policyOf(owner.Meta)
	} else {
		p.fates[id] = ""
		if !p.mayHaveRow(ctx, t.View, name, id.uid) {
			p.fates[id] = gone
		}
	}

	return p.fates[id], nil
}

// mayHaveRow is for an owner that its view does not show. That is also so while its row does not decode, as in an
// upgrade of the application.
func (c *Collector) mayHaveRow(ctx context.Context, v *kube.View, name kube.Name, uid types.UID) bool {
	for _, key := range listKeys(v, name) {
		row, err := c.Store.Get(ctx, key, raftstore.Local())
		if !errors.Is(err, raftstore.ErrNotFound) && (err != nil || kube.UID(row.Key, row.Create, "") == uid) {
			return true
		}
	}

	return false
}

// listKeys returns the store keys that an object may have.
func listKeys(v *kube.View, name kube.Name) (all []string) {
	for _, prefix := range v.Prefixes {
		all = append(all, prefix+name.String())
		if name.Namespace == metav1.NamespaceDefault { // an application's key may leave it out
			all = append(all, prefix+name.Name)
		}
	}
	return all
}

func (p *collection) attendToLink(ctx context.Context, link *kube.Entry) error {
	t, name := targetOf(p.catalog, link)
	e, err := p.Registry.Read(ctx, t.View, name)
	switch {
	case err != nil:
		return err
	case isStale(link, e):
		return p.removeStaleLink(ctx, t.View, name, kube.NameOf(link.Meta))
	case len(link.Meta.Finalizers) > 0:
		waits, err := p.hasDependents(ctx, e)
		if err == nil && !waits {
			waits, err = p.isReleasing(ctx, t.View, name)
		}
		if err != nil {
			return err
		}

		if !waits {
			rest := slices.DeleteFunc(slices.Clone(e.Meta.Finalizers), func(f string) bool {
				return f == policyOf(e.Meta)
			})
			return p.editObject(ctx, t, e, func(o *kube.Object) { o.SetFinalizers(rest) })
		}
	}

	return p.followOwners(ctx, t, e)
}

// isStale reports whether the object of a link was deleted or replaced from Go, as a StatefulSet replaces a pod. e may
// be nil.
func isStale(link, e *kube.Entry) bool {
	isLinked := func(ref metav1.OwnerReference) bool {
		return slices.ContainsFunc(link.Meta.OwnerReferences, func(r metav1.OwnerReference) bool {
			return r.UID == ref.UID
		})
	}
	return e == nil || policyOf(e.Meta) == "" && !slices.ContainsFunc(e.Meta.OwnerReferences, isLinked)
}

// removeStaleLink reads the link and its object again, since a client may have written both after the pass began.
func (c *Collector) removeStaleLink(ctx context.Context, v *kube.View, object, linkName kube.Name) error {
	_, err := c.Store.Update(ctx, func(tx *raftstore.Tx) error {
		link, err := links.Read(kube.TxReader{Tx: tx}, linkName)
		if err != nil || link == nil {
			return err
		}

		e, err := v.Read(kube.TxReader{Tx: tx}, object)
		if err != nil || !isStale(link, e) {
			return err
		}
		return links.Write(tx, &kube.Change{Name: linkName, Remove: true})
	})

	return err
}

func (p *collection) editObject(ctx context.Context, t *kube.Type, e *kube.Entry, edit func(*kube.Object)) error {
	_, err := p.Registry.Update(ctx, t, kube.NameOf(e.Meta), asCollector, func(o *kube.Object) error {
		o.SetResourceVersion(e.Meta.ResourceVersion)
		edit(o)
		return nil
	})
	return err
}

// followOwners deletes an object that has none left, and otherwise drops those that go.
func (p *collection) followOwners(ctx context.Context, t *kube.Type, e *kube.Entry) error {
	var staying []metav1.OwnerReference
	has := map[string]bool{}
	for _, ref := range e.Meta.OwnerReferences {
		fate := p.fates[idOf(e, ref)]
		has[fate] = true
		if fate == "" {
			staying = append(staying, ref)
		}
	}

	isOrphaned := has[metav1.FinalizerOrphanDependents]
	switch {
	case len(staying) == len(e.Meta.OwnerReferences):
		return nil
	case e.Meta.DeletionTimestamp != nil && !isOrphaned: // an owner that goes in the foreground waits for the object
		return nil
	case len(staying) > 0 || isOrphaned:
		return p.editObject(ctx, t, e, func(o *kube.Object) { o.SetOwnerReferences(staying) })
	}

	how := metav1.DeleteOptions{Preconditions: &metav1.Preconditions{ResourceVersion: &e.Meta.ResourceVersion}}
	mayBeCycle := slices.ContainsFunc(p.dependents[e.Meta.UID], func(link *kube.Entry) bool {
		return len(link.Meta.Finalizers) > 0
	})

	if has[metav1.FinalizerDeleteDependents] && !mayBeCycle {
		how.PropagationPolicy = new(metav1.DeletePropagationForeground)
	}

	_, _, err := p.Registry.Delete(ctx, t, kube.NameOf(e.Meta), asCollector, how)
	return err
}

// isReleasing reports whether an object is a set that has yet to let go of its pods, jobs or claims.
func (c *Collector) isReleasing(ctx context.Context, v *kube.View, name kube.Name) (bool, error) {
	for _, key := range listKeys(v, name) {
		if !strings.HasPrefix(key, keys.Statuses) {
			continue
		}

		row, err := workload.Statuses(c.Store).Get(ctx, strings.TrimPrefix(key, keys.Statuses), raftstore.Local())
		if err != nil && !errors.Is(err, raftstore.ErrNotFound) {
			return false, fmt.Errorf("reading the status of %s: %w", name, err)
		}
		if row.Value.Retirement == workload.ReleasePods && !row.Value.Released {
			return true, nil
		}
	}

	return false, nil
}

// hasDependents reports whether a deleted object has to wait. Pods count until they have stopped, also those of a set.
func (p *collection) hasDependents(ctx context.Context, e *kube.Entry) (bool, error) {
	owners := map[types.UID]bool{e.Meta.UID: true}
	orphans := policyOf(e.Meta) == metav1.FinalizerOrphanDependents
	blocks := func(dependent *kube.Entry) bool {
		return cmp.Or(e.Meta.Namespace, dependent.Meta.Namespace) == dependent.Meta.Namespace &&
			slices.ContainsFunc(dependent.Meta.OwnerReferences, func(ref metav1.OwnerReference) bool {
				return owners[ref.UID] && (orphans || ref.BlockOwnerDeletion != nil && *ref.BlockOwnerDeletion)
			})
	}

	if waits := slices.ContainsFunc(p.dependents[e.Meta.UID], blocks); waits || orphans || e.Meta.Namespace == "" {
		return waits, nil
	}

	replicaSets, err := p.Registry.List(ctx, p.catalog.Kind("apps", "ReplicaSet").View, e.Meta.Namespace)
	if err != nil {
		return false, fmt.Errorf("listing the ReplicaSets of namespace %s: %w", e.Meta.Namespace, err)
	}

	pods, err := p.Registry.List(ctx, p.catalog.Kind("", "Pod").View, e.Meta.Namespace)
	if err != nil {
		return false, fmt.Errorf("listing the pods of namespace %s: %w", e.Meta.Namespace, err)
	}

	for _, set := range replicaSets {
		owners[set.Meta.UID] = owners[set.Meta.UID] || blocks(set)
	}

	return slices.ContainsFunc(pods, blocks), nil
}
