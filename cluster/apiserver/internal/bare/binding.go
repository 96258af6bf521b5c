package bare

import (
	"context"
	"errors"
	"fmt"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/podview"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/registry"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/storage"
	"github.com/clusterparts/clusterparts/raftstore"
)

// ServeBindings lets a client assign a pod to any node, whether the node exists or not.
func ServeBindings(r *registry.Registry, types kube.Catalog) {
	b := binder{r, types.Kind("", "Pod")}
	podview.AddBinding(b.pods, b.postBinding)
}

type binder struct {
	registry *registry.Registry
	pods     *kube.Type
}

func (b binder) postBinding(
	ctx context.Context, q *kube.Request, posted *kube.Object, opts kube.Options,
) (*kube.Object, error) {
	binding := kube.As[corev1.Binding](posted)
	if err := podview.CheckBinding(q.Name, binding); err != nil {
		return nil, err
	}

	for {
		err := b.assignNode(ctx, kube.Name{Namespace: q.Namespace, Name: q.Name}, binding, opts)
		if !errors.Is(err, storage.ErrStale) {
			return podview.Created(), err
		}
	}
}

// assignNode passes by the rules of updates, which let nobody change the node.
func (b binder) assignNode(ctx context.Context, name kube.Name, binding *corev1.Binding, opts kube.Options) error {
	only := &metav1.Preconditions{UID: &binding.UID, ResourceVersion: &binding.ResourceVersion}
	current, err := readPodIf(ctx, b.registry, b.pods, name, only)
	if err != nil {
		return err
	}

	pod := kube.Typed[corev1.Pod](current)
	if err := checkAssignable(pod); err != nil {
		return apierrors.NewConflict(corev1.Resource("pods/binding"), name.Name, err)
	}

	pod.Spec.NodeName = binding.Target.Name
	pod.Labels = labels.Merge(pod.Labels, binding.Labels)
	pod.Annotations = labels.Merge(pod.Annotations, binding.Annotations)
	pod.Status.NominatedNodeName = ""
	setPodCondition(pod, corev1.PodCondition{Type: corev1.PodScheduled, Status: corev1.ConditionTrue})

	change := &kube.Change{Options: opts, Type: b.pods, Name: name, Old: current.Object(), New: kube.From(pod)}
	_, err = b.registry.Commit(ctx, change, func(*raftstore.Tx) error { return nil })
	return err
}

func checkAssignable(pod *corev1.Pod) error {
	switch {
	case pod.DeletionTimestamp != nil:
		return fmt.Errorf("pod %s is being deleted, cannot be assigned to a host", pod.Name)
	case pod.Spec.NodeName != "":
		return fmt.Errorf("pod %s is already assigned to node %q", pod.Name, pod.Spec.NodeName)
	case len(pod.Spec.SchedulingGates) > 0:
		return fmt.Errorf("pod %s has non-empty .spec.schedulingGates", pod.Name)
	}

	return nil
}

// readPodIf returns the current pod. only may be nil. Errors: NotFound, Conflict.
func readPodIf(
	ctx context.Context, r *registry.Registry, pods *kube.Type, name kube.Name, only *metav1.Preconditions,
) (*kube.Entry, error) {
	if err := r.Sync(ctx); err != nil {
		return nil, err
	}

	current, err := r.Get(ctx, pods, name)
	if err != nil || only == nil {
		return current, err
	}

	return current, podview.CheckPreconditions(current.Meta, *only)
}
