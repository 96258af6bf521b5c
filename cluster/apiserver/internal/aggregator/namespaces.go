package aggregator

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/inprocess"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/rbac"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/supervise"
	"github.com/clusterparts/clusterparts/internal/retry"
)

const (
	// namespaceFinalizer holds a deleted namespace until the extension servers have nothing in it.
	namespaceFinalizer = "clusterparts.github.io/aggregated-objects"
	contentRemaining   = corev1.NamespaceConditionType("NamespaceAggregatedContentRemaining")
)

// holdNamespace is admission. It adds the finalizer only if an extension server may have objects in namespaces.
func (a *Aggregator) holdNamespace(ctx context.Context, c *kube.Change) error {
	if c.Type != a.namespaces || c.Delete == nil || c.Old.GetDeletionTimestamp() != nil {
		return nil
	}

	t, err := a.table(ctx)
	if err != nil {
		return err
	}

	finalizers := c.New.GetFinalizers()
	if slices.ContainsFunc(t.served, route.mayFillNamespaces) && !slices.Contains(finalizers, namespaceFinalizer) {
		c.New.SetFinalizers(append(finalizers, namespaceFinalizer))
	}

	return nil
}

func (r route) mayFillNamespaces() bool {
	resources, isKnown := r.storedResources()
	return !isKnown || slices.ContainsFunc(resources, func(r resource) bool { return r.isNamespaced })
}

// EmptyNamespaces is the controller that deletes the aggregated objects of deleted namespaces through api.
func (a *Aggregator) EmptyNamespaces(ctx context.Context, api kube.Handler) error {
	client := inprocess.ForController(rbac.NamespaceController, api)
	deletions := supervise.Group{Failed: a.logFailure}
	defer deletions.Stop()

	return a.Registry.Repeat(ctx, func(ctx context.Context) ([]*kube.View, error) {
		all, err := a.Registry.List(ctx, a.namespaces.View, "")
		if err != nil {
			return nil, fmt.Errorf("listing the namespaces: %w", err)
		}

		wanted := map[string]supervise.Task{}
		for _, e := range all {
			if e.Meta.DeletionTimestamp != nil && slices.Contains(e.Meta.Finalizers, namespaceFinalizer) {
				d := &deletion{Aggregator: a, api: client, namespace: e.Meta}
				wanted[fmt.Sprintf("Namespace %s (%s)", e.Meta.Name, e.Meta.UID)] = d.run
			}
		}

		deletions.Keep(ctx, wanted)
		return []*kube.View{a.namespaces.View}, nil
	})
}

// deletion is that of one namespace.
type deletion struct {
	*Aggregator
	api       inprocess.Client
	namespace *metav1.ObjectMeta
}

// run asks again after pauses, since the store tells nothing of the objects of extension servers.
func (d *deletion) run(ctx context.Context) error {
	pause := retry.Backoff{First: 100 * time.Millisecond, Max: 10 * time.Second}
	for {
		t, err := d.table(ctx)
		if err != nil {
			return err
		}

		var unavailable, remaining []string
		for _, r := range t.served {
			switch isAvailable := !r.checked.Load().isStale; {
			case !r.mayFillNamespaces():
			case isAvailable:
				remaining = append(remaining, d.deleteAll(ctx, r)...)
			case r.service.Namespace != d.namespace.Name: // otherwise it goes with the namespace, and never comes back
				unavailable = append(unavailable,
					"the APIService "+r.name+" is unavailable, and may have objects here: "+
						"repair its service, or delete the APIService")
			}
		}

		if err := d.report(ctx, unavailable, remaining); err != nil {
			return err
		}
		if len(unavailable)+len(remaining) == 0 {
			return d.updateNamespace(ctx, "", removeFinalizer)
		}

		if !retry.Sleep(ctx, pause.Next()) {
			return ctx.Err()
		}
	}
}

// deleteAll returns what it has found, or why it could not look. So the last pass has found nothing.
func (d *deletion) deleteAll(ctx context.Context, from route) (remaining []string) {
	resources, _ := from.storedResources()
	for _, r := range resources {
		if !r.isNamespaced {
			continue
		}

		found, err := d.deleteResource(ctx, r)
		if err != nil {
			remaining = append(remaining, err.Error())
		} else if len(found) > 0 {
			remaining = append(remaining, describeRemaining(r, found))
		}
	}

	return remaining
}

func (d *deletion) deleteResource(ctx context.Context, r resource) ([]object, error) {
	all, err := listObjects(ctx, d.api, r, d.namespace.Name)
	all = slices.DeleteFunc(all, func(o object) bool { return o.Namespace != d.namespace.Name })
	if err != nil || len(all) == 0 {
		return nil, err
	}

	// A leader that has stalled may have listed what is in a new namespace of that name.
	if err := d.Registry.Sync(ctx); err != nil {
		return nil, err
	}

	now, err := d.Registry.Read(ctx, d.namespaces.View, kube.NameOf(d.namespace))
	if now == nil || now.Meta.UID != d.namespace.UID {
		return nil, err
	}

	for _, o := range all {
		if o.DeletionTimestamp != nil {
			continue
		}
		if err := deleteObject(ctx, d.api, o, metav1.DeletePropagationBackground); err != nil {
			return nil, err
		}
	}

	return all, nil
}

func describeRemaining(r resource, all []object) string {
	var finalizers []string
	for _, o := range all {
		finalizers = append(finalizers, o.Finalizers...)
	}

	text := fmt.Sprintf("%s has %d resource instances", r.GroupResource(), len(all))
	if len(finalizers) > 0 {
		slices.Sort(finalizers)
		text += ", with the finalizers " + strings.Join(slices.Compact(finalizers), ", ")
	}

	return text
}

// report writes into the namespace's conditions why it stays.
func (d *deletion) report(ctx context.Context, unavailable, remaining []string) error {
	return d.updateNamespace(ctx, "status", func(ns *corev1.Namespace) {
		setCause(ns, corev1.NamespaceDeletionDiscoveryFailure, "DiscoveryFailed", unavailable)
		setCause(ns, contentRemaining, "SomeResourcesRemain", remaining)
	})
}

func removeFinalizer(ns *corev1.Namespace) {
	ns.Finalizers = slices.DeleteFunc(ns.Finalizers, func(f string) bool { return f == namespaceFinalizer })
}

func (d *deletion) updateNamespace(ctx context.Context, subresource string, edit func(*corev1.Namespace)) error {
	opts := kube.Options{Subresource: subresource}
	_, err := d.Registry.Update(ctx, d.namespaces, kube.NameOf(d.namespace), opts, func(o *kube.Object) error {
		ns := kube.As[corev1.Namespace](o)
		ns.UID = d.namespace.UID
		edit(ns)
		*o = *kube.From(ns)
		return nil
	})

	if err != nil && !apierrors.IsNotFound(err) {
		return fmt.Errorf("writing the namespace: %w", err)
	}

	return nil
}

// setCause gives a namespace a condition for as long as there are causes.
func setCause(ns *corev1.Namespace, kind corev1.NamespaceConditionType, reason string, causes []string) {
	c := corev1.NamespaceCondition{
		Type:               kind,
		Status:             corev1.ConditionTrue,
		Reason:             reason,
		Message:            fmt.Sprintf("%.1000s", strings.Join(causes, "; ")),
		LastTransitionTime: metav1.Now(),
	}

	all := &ns.Status.Conditions
	switch i := slices.IndexFunc(*all, func(old corev1.NamespaceCondition) bool { return old.Type == kind }); {
	case i >= 0 && len(causes) == 0:
		*all = slices.Delete(*all, i, i+1)
	case i >= 0:
		(*all)[i].Message = c.Message
	case len(causes) > 0:
		*all = append(*all, c)
	}
}
