package podview

import (
	"cmp"
	"context"
	"maps"

	corev1 "k8s.io/api/core/v1"
	nodev1 "k8s.io/api/node/v1"
	schedulingv1 "k8s.io/api/scheduling/v1"
	"k8s.io/apimachinery/pkg/api/equality"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/builtin/kindcheck"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/storage"
)

// Classes is the admission that looks up PriorityClasses and RuntimeClasses. It is safe for concurrent use.
type Classes struct {
	store      *storage.Store
	runtimes   *kube.Type
	priorities func(context.Context) (map[string]*schedulingv1.PriorityClass, error) // the default is also under ""
}

// NewClasses needs the classes to have their views.
func NewClasses(types kube.Catalog, store *storage.Store) *Classes {
	view := types.Kind(schedulingv1.GroupName, "PriorityClass").View
	listPriorities := func(ctx context.Context) (map[string]*schedulingv1.PriorityClass, error) {
		all := map[string]*schedulingv1.PriorityClass{"": {}}
		for name, value := range kindcheck.SystemPriorities {
			all[name] = &schedulingv1.PriorityClass{Value: value}
		}

		entries, err := store.List(ctx, view, "")
		for _, e := range entries {
			class := kube.Typed[schedulingv1.PriorityClass](e)
			all[class.Name] = class
			if class.GlobalDefault && (!all[""].GlobalDefault || class.Value < all[""].Value) {
				all[""] = class
			}
		}

		return all, err
	}

	return &Classes{store, types.Kind(nodev1.GroupName, "RuntimeClass"), storage.Memoize(store, listPriorities, view)}
}

// AdmitPriority is mutating admission, which gives a pod the priority of its class.
func (a *Classes) AdmitPriority(ctx context.Context, c *kube.Change) error {
	if !writesPod(c) {
		return nil
	}
	if c.Old == nil {
		return a.resolvePriority(ctx, c)
	}

	keepPriority(kube.Field[map[string]any](c.Old, "spec"), kube.Field[map[string]any](c.New, "spec"))
	return nil
}

func writesPod(c *kube.Change) bool {
	return c.Type.Kind == "Pod" && c.Type.Group == "" && c.Delete == nil && c.Subresource == ""
}

// keepPriority is for a client that replaces an object by the manifest that it was made from.
func keepPriority(old, spec map[string]any) {
	for _, member := range []string{"priority", "preemptionPolicy"} {
		if spec[member] == nil && old[member] != nil {
			spec[member] = old[member]
		}
	}
}

// findPriority returns nil if there is no such class.
func (a *Classes) findPriority(ctx context.Context, name string) (*schedulingv1.PriorityClass, error) {
	all, err := a.priorities(ctx)
	return all[name], err
}

func putPriority(spec map[string]any, class *schedulingv1.PriorityClass) {
	spec["priority"] = int64(class.Value)
	spec["preemptionPolicy"] = string(*cmp.Or(class.PreemptionPolicy, new(corev1.PreemptLowerPriority)))
}

func (a *Classes) resolvePriority(ctx context.Context, c *kube.Change) error {
	spec := kube.Field[map[string]any](c.New, "spec")
	name := kube.Field[string](c.New, "spec", "priorityClassName")
	class, err := a.findPriority(ctx, name)
	if err != nil {
		return err
	}
	if class == nil {
		return c.Forbid("no PriorityClass with name %.253s was found", name)
	}

	asked := maps.Clone(spec)
	putPriority(spec, class)
	if class.Name != "" {
		spec["priorityClassName"] = class.Name
	}

	for _, member := range []string{"priority", "preemptionPolicy"} {
		if asked[member] != nil && asked[member] != spec[member] {
			return c.Forbid("spec.%s must be left out, or be that of its PriorityClass: %v", member, spec[member])
		}
	}

	return nil
}

// AdmitTemplate resolves the priority for those pods of a set that pass no admission, as in a set from Go. It looks the
// class up only when the class's name changes, since a changed template replaces the pods.
func (a *Classes) AdmitTemplate(ctx context.Context, c *kube.Change) error {
	path, _ := c.Type.PodPath()
	if len(path) == 0 || c.Delete != nil || c.Subresource != "" {
		return nil
	}

	path = append(path, "spec")
	old := kube.Field[map[string]any](c.Old, path...)
	spec := kube.Field[map[string]any](c.New, path...)
	name, _ := spec["priorityClassName"].(string)
	switch before, _ := old["priorityClassName"].(string); {
	case name == before && name != "":
		keepPriority(old, spec)
		return nil
	case before != "":
		delete(spec, "priority")
		delete(spec, "preemptionPolicy")
	}

	if name == "" {
		return nil
	}

	class, err := a.findPriority(ctx, name)
	_, isSystem := kindcheck.SystemPriorities[name]
	if class != nil && !isSystem { // the reader knows those of the system, and lists any other as unread
		putPriority(spec, class)
	}

	return err
}

// AdmitRuntime is mutating admission, which gives a new pod the overhead and the constraints of its RuntimeClass.
func (a *Classes) AdmitRuntime(ctx context.Context, c *kube.Change) error {
	if c.Old != nil || !writesPod(c) {
		return nil
	}

	name := kube.Field[string](c.New, "spec", "runtimeClassName")
	if name == "" {
		// An overhead can raise a container's limit, which no LimitRange would see.
		if len(kube.Field[map[string]any](c.New, "spec", "overhead")) > 0 {
			return c.Forbid("spec.overhead must be left out, since the pod has no RuntimeClass")
		}
		return nil
	}

	e, err := a.store.Read(ctx, a.runtimes.View, kube.Name{Name: name})
	if err != nil {
		return err
	}
	if e == nil {
		return c.Forbid("RuntimeClass %.253q not found", name)
	}

	class := kube.Typed[nodev1.RuntimeClass](e)
	pod := kube.As[corev1.Pod](c.New)
	spec := &pod.Spec

	overhead := cmp.Or(class.Overhead, &nodev1.Overhead{}).PodFixed
	where := cmp.Or(class.Scheduling, &nodev1.Scheduling{})
	if len(spec.Overhead) > 0 && !equality.Semantic.DeepEqual(spec.Overhead, overhead) {
		return c.Forbid("spec.overhead must be left out, or be that of its RuntimeClass")
	}
	if !maps.Equal(union(spec.NodeSelector, where.NodeSelector), union(where.NodeSelector, spec.NodeSelector)) {
		return c.Forbid("spec.nodeSelector contradicts that of its RuntimeClass")
	}

	spec.Overhead = overhead
	spec.NodeSelector = union(spec.NodeSelector, where.NodeSelector)
	spec.Tolerations = append(spec.Tolerations, missingFrom(spec.Tolerations, where.Tolerations)...)
	c.New.Object = kube.From(pod).Object
	return nil
}
