package podview

import (
	"cmp"
	"context"
	"maps"

	corev1 "k8s.io/api/core/v1"
	nodev1 "k8s.io/api/node/v1"
	schedulingv1 "k8s.io/api/scheduling/v1"
	"k8s.io/apimachinery/pkg/api/equality"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/storage"
)

// classes is the admission that looks up PriorityClasses and RuntimeClasses.
type classes struct {
	store      *storage.Store
	runtimes   *kube.Type
	priorities func(context.Context) (map[string]*schedulingv1.PriorityClass, error) // the default is also under ""
}

func newClasses(types kube.Catalog, store *storage.Store) *classes {
	view := types.Kind(schedulingv1.GroupName, "PriorityClass").View
	listPriorities := func(ctx context.Context) (map[string]*schedulingv1.PriorityClass, error) {
		all := map[string]*schedulingv1.PriorityClass{
			"":                        {},
			"system-cluster-critical": {Value: 2_000_000_000},
			"system-node-critical":    {Value: 2_000_001_000},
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

	return &classes{store, types.Kind(nodev1.GroupName, "RuntimeClass"), storage.Memoize(store, listPriorities, view)}
}

func (a *classes) admitChange(ctx context.Context, c *kube.Change) error {
	switch path, hasPod := c.Type.PodPath(); {
	case !hasPod || c.Delete != nil || c.Subresource != "":
	case len(path) > 0:
		return a.admitTemplate(ctx, c, append(path, "spec")...)
	case c.Old == nil:
		if err := a.admitPriority(ctx, c); err != nil {
			return err
		}
		return a.admitRuntime(ctx, c)
	default:
		keepPriority(kube.Field[map[string]any](c.Old, "spec"), kube.Field[map[string]any](c.New, "spec"))
	}

	return nil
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
func (a *classes) findPriority(ctx context.Context, name string) (*schedulingv1.PriorityClass, error) {
	all, err := a.priorities(ctx)
	return all[name], err
}

func putPriority(spec map[string]any, class *schedulingv1.PriorityClass) {
	spec["priority"] = int64(class.Value)
	spec["preemptionPolicy"] = string(*cmp.Or(class.PreemptionPolicy, new(corev1.PreemptLowerPriority)))
}

func (a *classes) admitPriority(ctx context.Context, c *kube.Change) error {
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

// admitTemplate resolves the priority for those pods of a set that pass no admission: the pods of a set from Go, and
// the pods that a leader of an earlier version creates. It looks the class up only when the class's name changes, since
// a changed template replaces the pods.
func (a *classes) admitTemplate(ctx context.Context, c *kube.Change, path ...string) error {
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
	if class != nil && class.Name != "" { // the reader knows those of the system, and lists any other as unread
		putPriority(spec, class)
	}

	return err
}

func (a *classes) admitRuntime(ctx context.Context, c *kube.Change) error {
	name := kube.Field[string](c.New, "spec", "runtimeClassName")
	if name == "" {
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
