package namespaces

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime/schema"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/admission"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/registry"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

// controller is the user under which admission sees the deletions.
var controller = admission.Controller("namespace-controller")

// EmptyDeleted deletes what is in the namespaces that are being deleted, and then lets them go, until ctx ends or
// something fails.
func (n *Namespaces) EmptyDeleted(ctx context.Context) error {
	return n.registry.Repeat(ctx, func(ctx context.Context) ([]*kube.View, error) {
		all, err := n.registry.List(ctx, n.t.View, "")
		deleted := slices.DeleteFunc(all, func(e *kube.Entry) bool { return e.Meta.DeletionTimestamp == nil })

		views := []*kube.View{n.t.View}
		if err != nil || len(deleted) == 0 {
			return views, err
		}

		catalog, err := n.registry.Catalog(ctx)
		if err != nil {
			return nil, err
		}

		var stages [stageCount][]*kube.Type
		for _, t := range catalog {
			isSame := func(v *kube.View) bool { return v.Name == t.View.Name }
			if t.Namespaced && t.View != nil && !slices.ContainsFunc(views, isSame) {
				views = append(views, t.View)
				stages[stageOf(t)] = append(stages[stageOf(t)], t)
			}
		}

		return views, registry.ForEach(deleted, func(e *kube.Entry) error { return n.emptyNamespace(ctx, e, stages) })
	})
}

// Pods stop before the rest goes, so none runs without its policies.
const (
	ownersOfPods = iota
	pods
	theRest
	stageCount
)

func stageOf(t *kube.Type) int {
	isApplications := slices.ContainsFunc(t.View.Prefixes, func(prefix string) bool {
		return !strings.HasPrefix(prefix, workload.Prefix)
	})

	switch {
	case t.Group == "apps", t.Group == "batch", t.Group == "" && t.Kind == "ReplicationController", isApplications:
		return ownersOfPods
	case t.Group == "" && t.Kind == "Pod":
		return pods
	}

	return theRest
}

// remains is what a pass has left of a namespace.
type remains struct {
	mu                    sync.Mutex
	resources, finalizers map[string]bool
}

func (n *Namespaces) emptyNamespace(ctx context.Context, namespace *kube.Entry, stages [stageCount][]*kube.Type) error {
	left := &remains{resources: map[string]bool{}, finalizers: map[string]bool{}}
	var failure error
	for stage, kinds := range stages {
		if stage == theRest && (left.resources["pods"] || failure != nil) {
			break
		}
		for _, t := range kinds {
			failure = cmp.Or(failure, n.deleteAll(ctx, namespace, t, left))
		}
	}

	opts := kube.Options{User: controller, Subresource: "status"}
	if failure == nil && len(left.resources) == 0 {
		opts.Subresource = "finalize"
	}

	_, err := n.registry.Update(ctx, n.t, kube.NameOf(namespace.Meta), opts, func(o *kube.Object) error {
		ns := kube.As[corev1.Namespace](o)
		ns.UID = namespace.Meta.UID
		ns.Spec.Finalizers = slices.DeleteFunc(ns.Spec.Finalizers,
			func(f corev1.FinalizerName) bool { return f == corev1.FinalizerKubernetes })

		failures := map[string]bool{}
		if failure != nil {
			failures[failure.Error()] = true
		}

		setCondition(ns, corev1.NamespaceDeletionContentFailure, "ContentDeletionFailed", "ContentDeleted", failures)
		setCondition(ns, corev1.NamespaceContentRemaining, "SomeResourcesRemain", "ContentRemoved", left.resources)
		setCondition(ns, corev1.NamespaceFinalizersRemaining, "SomeFinalizersRemain",
			"ContentHasNoFinalizers", left.finalizers)
		*o = *kube.From(ns)
		return nil
	})

	return cmp.Or(failure, err)
}

func (n *Namespaces) deleteAll(ctx context.Context, namespace *kube.Entry, t *kube.Type, left *remains) error {
	all, err := n.registry.List(ctx, t.View, namespace.Meta.Name)
	all = slices.DeleteFunc(all, func(e *kube.Entry) bool { return e.Derived })
	if err != nil || len(all) == 0 {
		return err
	}

	// A leader that has stalled may have listed what is in a new namespace of that name.
	now, err := n.registry.Read(ctx, n.t.View, kube.NameOf(namespace.Meta))
	if now == nil || now.Meta.UID != namespace.Meta.UID {
		return err
	}

	return registry.ForEach(all, func(e *kube.Entry) (err error) {
		isGone := false
		owner := cmp.Or(metav1.GetControllerOfNoCopy(e.Meta), &metav1.OwnerReference{})
		wouldReturn := stageOf(t) == pods &&
			schema.FromAPIVersionAndKind(owner.APIVersion, owner.Kind) == kube.UnservedOwner
		if e.Meta.DeletionTimestamp == nil && !wouldReturn {
			_, isGone, err = n.registry.Delete(ctx, t, kube.NameOf(e.Meta), kube.Options{User: controller},
				*metav1.NewPreconditionDeleteOptions(string(e.Meta.UID)))
		}

		if !isGone {
			left.mu.Lock()
			defer left.mu.Unlock()
			left.resources[t.GroupResource().String()] = true
			for _, f := range e.Meta.Finalizers {
				left.finalizers[f] = true
			}
		}

		return err
	})
}

func setCondition(
	ns *corev1.Namespace, kind corev1.NamespaceConditionType, ifAny, ifNone string, causes map[string]bool,
) {
	c := corev1.NamespaceCondition{
		Type:               kind,
		Status:             corev1.ConditionFalse,
		Reason:             ifNone,
		LastTransitionTime: metav1.Now(),
	}
	if len(causes) > 0 {
		c.Status = corev1.ConditionTrue
		c.Reason = ifAny
		c.Message = fmt.Sprintf("%.1000s", strings.Join(slices.Sorted(maps.Keys(causes)), ", "))
	}

	all := &ns.Status.Conditions
	if i := slices.IndexFunc(*all, func(old corev1.NamespaceCondition) bool { return old.Type == kind }); i < 0 {
		*all = append(*all, c)
	} else if (*all)[i].Message != c.Message {
		(*all)[i] = c
	}
}
