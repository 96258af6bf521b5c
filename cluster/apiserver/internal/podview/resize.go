package podview

import (
	"encoding/json"
	"errors"
	"maps"
	"slices"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/equality"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	keys "github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/raftstore"
)

// ResizeSubresource is the subresource through which a pod's requests and limits change.
const ResizeSubresource = "resize"

var resizeFields = [][]string{
	{"spec", "containers"}, {"spec", "initContainers"}, {"spec", "resources"}, {"spec", "volumes"},
}

var resizable = []corev1.ResourceName{corev1.ResourceCPU, corev1.ResourceMemory}

// prepareResize drops all that a resize may not change, as Kubernetes does. It leaves a change of the lists to
// validation.
func prepareResize(c *kube.Change) {
	if c.Subresource != ResizeSubresource || c.Old == nil {
		return
	}

	for _, list := range []string{"containers", "initContainers"} {
		old, written := kube.Field[[]any](c.Old, "spec", list), kube.Field[[]any](c.New, "spec", list)
		for i := range min(len(old), len(written)) {
			kept, _ := old[i].(map[string]any)
			asked, _ := written[i].(map[string]any)

			container := &kube.Object{Object: maps.Clone(kept)}
			for _, name := range []string{"name", "resources", "resizePolicy"} {
				kube.SetField(container, asked[name], name)
			}
			written[i] = container.Object
		}
	}
}

// withResizable returns a new list with the resizable amounts of from and the other amounts of into, or nil.
func withResizable(into, from corev1.ResourceList) corev1.ResourceList {
	all := corev1.ResourceList{}
	maps.Copy(all, into)
	for _, name := range resizable {
		delete(all, name)
		if amount, has := from[name]; has {
			all[name] = amount
		}
	}

	if len(all) == 0 {
		return nil
	}

	return all
}

// resizePod leaves the spec in the side row as it was first written, and adds the new resources beside that.
func (v *view) resizePod(tx *raftstore.Tx, c *kube.Change, s *stored, pod *corev1.Pod) error {
	old := kube.As[corev1.Pod](c.Old)
	if !equality.Semantic.DeepEqual(old.Spec, pod.Spec) {
		if s.Status.Stop != "" || s.Finished() {
			return c.Forbid("a pod that is stopping or has finished cannot be resized")
		}

		size, err := planResize(tx, s.Pod, old, pod)
		if err != nil {
			return err
		}
		if err := checkCapacity(tx, c, s.Pod, size); err != nil {
			return err
		}
		if err := v.pods.ResizeTx(tx, s.Key(), size); err != nil {
			return err
		}

		row, err := v.pods.GetTx(tx, s.Key())
		if err != nil {
			return err
		}

		s.written.noteResize(row.Value.Status.Resize, &pod.Spec)
		s.written.StatusOf = ""
	}

	meta := s.side.Metadata
	meta.Generation, meta.ManagedFields = pod.Generation, pod.ManagedFields
	meta.DeletionTimestamp = pod.DeletionTimestamp
	putSide(tx, meta, s.written)
	return nil
}

// planResize returns what the reader makes of the new spec, as far as the row is concerned.
func planResize(tx *raftstore.Tx, row *workload.Pod, old, pod *corev1.Pod) (workload.Size, error) {
	before, _, _ := readPod(tx, old) // the next has its faults too
	after, _, err := readPod(tx, pod)
	if err != nil {
		return workload.Size{}, err
	}

	size, had := after.Size(), before.Size()
	size.Requests = withZeros(size.Requests, had.Requests)
	for i, now := range after.AllContainers() {
		c := &size.Containers[i]
		c.Requests = withZeros(c.Requests, had.Container(c.Name).Requests)
		c.RestartOnResize = append([]string{}, c.RestartOnResize...)

		then, _ := before.FindContainer(c.Name)
		if c.Name == after.MainName() { // a row from Go may not name it
			c.Name = ""
		}

		stored, _ := row.FindContainer(c.Name)
		addDerivedValues(c, stored, then, now)
	}

	return size, nil
}

// withZeros spells out the requests that have become 0, which the reader leaves out.
func withZeros(requests, before map[string]int64) map[string]int64 {
	all := map[string]int64{}
	for name := range before {
		all[name] = 0
	}
	maps.Copy(all, requests)
	return all
}

// addDerivedValues follows the variables with a resourceFieldRef, whose values the reader writes into the row.
func addDerivedValues(size *workload.ContainerSize, stored, before, after workload.Container) {
	for name, value := range after.Env {
		if _, has := stored.Env[name]; has && value != before.Env[name] {
			size.Env = union(size.Env, map[string]string{name: value})
		}
	}

	if !slices.Equal(before.Command, after.Command) && len(after.Command) == len(stored.Command) {
		size.Command = after.Command
	}
	if !slices.Equal(before.Args, after.Args) && len(after.Args) == len(stored.Args) {
		size.Args = after.Args
	}
}

// checkCapacity refuses at once what the pod's node could never grant. Autoscalers look for the cause.
func checkCapacity(tx *raftstore.Tx, c *kube.Change, p *workload.Pod, size workload.Size) error {
	var node state.NodeInfo
	if row, err := tx.Get(keys.Nodes + p.Status.Node); err != nil || json.Unmarshal(row.Value, &node) != nil {
		return nil //nolint:nilerr // it has no node; an error of the store also fails the transaction
	}

	offered := node.ForScheduler().Allocatable
	for _, name := range slices.Sorted(maps.Keys(size.Requests)) {
		wanted := size.Requests[name]
		if wanted <= offered[name] || wanted <= p.Requests[name] {
			continue
		}

		err := c.Forbid("node didn't have enough allocatable resources: %s, requested: %d, allocatable: %d",
			name, wanted, offered[name])
		if refusal, isStatus := errors.AsType[*apierrors.StatusError](err); isStatus {
			refusal.ErrStatus.Details.Causes = []metav1.StatusCause{{Type: "NodeCapacity"}}
		}

		return err
	}

	return nil
}
