package setview

import (
	"context"
	"fmt"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/admission"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/registry"
)

// AdoptRevisions gives a StatefulSet or DaemonSet the stored ControllerRevisions that it selects and that have no
// controller, as after a restore or a deletion with Orphan. It runs until ctx ends or something fails.
func (v *Views) AdoptRevisions(ctx context.Context, r *registry.Registry) error {
	a := v.revisions
	return r.Repeat(ctx, func(ctx context.Context) ([]*kube.View, error) {
		stored, err := r.List(ctx, a.view.stored, "")
		if err != nil {
			return nil, fmt.Errorf("listing the stored ControllerRevisions: %w", err)
		}
		if len(stored) == 0 { // as in most clusters, which then pay nothing for the changes of sets
			return []*kube.View{a.view.stored}, nil
		}

		sets, err := a.listSets(ctx, r)
		if err != nil {
			return nil, err
		}

		err = registry.ForEach(stored, func(e *kube.Entry) error { return a.attend(ctx, r, e, sets[e.Meta.Namespace]) })
		return []*kube.View{a.view.stored, a.view.derived}, err
	})
}

type revisionAdopter struct {
	revisions *kube.Type
	view      templateView
}

// revisionOwner is a set that can adopt revisions.
type revisionOwner struct {
	*kind
	meta     *metav1.ObjectMeta
	selector labels.Selector
}

// withSelector is what the adoption reads of a set.
type withSelector struct {
	Spec struct {
		Selector *metav1.LabelSelector `json:"selector"`
	} `json:"spec"`
	Status struct {
		ObservedGeneration int64 `json:"observedGeneration"`
	} `json:"status"`
}

var revisionControllers = map[string]string{
	"StatefulSet": "statefulset-controller",
	"DaemonSet":   "daemon-set-controller",
}

// listSets returns the sets of each namespace. It leaves out a set that is being deleted, and one that the leader has
// not seen, whose template has no name yet.
func (a revisionAdopter) listSets(ctx context.Context, r *registry.Registry) (map[string][]revisionOwner, error) {
	sets := map[string][]revisionOwner{}
	for _, k := range a.view.owners {
		entries, err := r.List(ctx, k.View, "")
		if err != nil {
			return nil, fmt.Errorf("listing the %s: %w", k.Plural, err)
		}

		for _, e := range entries {
			set := kube.Typed[withSelector](e)
			selector, err := metav1.LabelSelectorAsSelector(set.Spec.Selector)
			if err == nil && !selector.Empty() && set.Status.ObservedGeneration > 0 && e.Meta.DeletionTimestamp == nil {
				sets[e.Meta.Namespace] = append(sets[e.Meta.Namespace], revisionOwner{k, e.Meta, selector})
			}
		}
	}

	return sets, nil
}

// findRevisionOwner returns the controller of a revision or, if the revision has none, the first set that selects it.
func findRevisionOwner(revision *metav1.ObjectMeta, sets []revisionOwner) (_ revisionOwner, found bool) {
	isOrphan := metav1.GetControllerOfNoCopy(revision) == nil
	for _, set := range sets {
		if metav1.IsControlledBy(revision, set.meta) || isOrphan && set.selector.Matches(labels.Set(revision.Labels)) {
			return set, true
		}
	}
	return revisionOwner{}, false
}

// attend adopts a stored revision. It deletes one that has the name of a template of its set, so that the template
// shows, with the number that follows the set's rollouts.
func (a revisionAdopter) attend(ctx context.Context, r *registry.Registry, e *kube.Entry, sets []revisionOwner) error {
	set, found := findRevisionOwner(e.Meta, sets)
	if !found || e.Meta.DeletionTimestamp != nil {
		return nil
	}

	name := kube.NameOf(e.Meta)
	derived, err := r.Read(ctx, a.view.derived, name)
	if err != nil {
		return fmt.Errorf("reading the template behind the ControllerRevision %s: %w", name, err)
	}

	asController := kube.Options{User: admission.Controller(revisionControllers[set.Kind])}
	switch {
	case derived != nil && metav1.IsControlledBy(derived.Meta, set.meta):
		same := &metav1.Preconditions{UID: &e.Meta.UID, ResourceVersion: &e.Meta.ResourceVersion}
		_, _, err = r.Delete(ctx, a.revisions, name, asController, metav1.DeleteOptions{Preconditions: same})
	case !metav1.IsControlledBy(e.Meta, set.meta):
		_, err = r.Update(ctx, a.revisions, name, asController, func(o *kube.Object) error {
			owner := metav1.NewControllerRef(set.meta, set.GroupVersionKind)
			o.SetOwnerReferences(append(o.GetOwnerReferences(), *owner))
			o.SetResourceVersion(e.Meta.ResourceVersion)
			return nil
		})
	}

	if err != nil {
		return fmt.Errorf("giving the ControllerRevision %s to its %s: %w", name, set.Kind, err)
	}
	return nil
}
