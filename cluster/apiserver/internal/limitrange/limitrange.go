// Package limitrange enforces LimitRanges: it gives the containers of new pods their default resources, and refuses
// pods and claims that are out of bounds.
package limitrange

import (
	"context"
	"crypto/rand"
	"maps"
	"reflect"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	utilerrors "k8s.io/apimachinery/pkg/util/errors"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/builtin"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/registry"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/storage"
)

type limitRanges struct {
	store              *storage.Store
	kind, pods, claims *kube.Type
}

// Install adds LimitRanges to a Registry, before all its other admission. The types must have their views.
func Install(r *registry.Registry, types kube.Catalog) {
	l := &limitRanges{
		store:  r.Store,
		kind:   types.Kind("", "LimitRange"),
		pods:   types.Kind("", "Pod"),
		claims: types.Kind("", "PersistentVolumeClaim"),
	}

	l.kind.Prepare = nameIfUnnamed
	r.Mutate = slices.Insert(r.Mutate, 0, l.addDefaults)
	r.Validate = slices.Insert(r.Validate, 0, l.checkBounds)
}

// nameIfUnnamed follows Kubernetes, where a LimitRange is the one kind that needs no name.
func nameIfUnnamed(c *kube.Change) {
	if c.Name.Name == "" {
		c.Name.Name = strings.ToLower(rand.Text())
		c.New.SetName(c.Name.Name)
	}
}

// limitRange is a LimitRange in the form in which each pod needs it.
type limitRange struct {
	requests, limits []defaultAmount // for a container
	bounds           map[corev1.LimitType][]bound
}

type defaultAmount struct{ resource, amount string }

// findRanges returns those of a change's namespace, in the order of their names.
func (l *limitRanges) findRanges(ctx context.Context, c *kube.Change) ([]limitRange, error) {
	if c.Name.Namespace == "" { // validation refuses that
		return nil, nil
	}
	return storage.Derive(ctx, l.store, l.kind, kube.Name{Namespace: c.Name.Namespace}, decodeRanges)
}

func decodeRanges(entries []*kube.Entry) (all []limitRange) {
	for _, e := range entries {
		written := kube.Typed[corev1.LimitRange](e)
		builtin.SetDefaults(written) // a row from Go has none

		decoded := limitRange{bounds: map[corev1.LimitType][]bound{}}
		for _, item := range written.Spec.Limits {
			decoded.bounds[item.Type] = append(decoded.bounds[item.Type], boundsOf(item)...)
			if item.Type == corev1.LimitTypeContainer {
				decoded.requests = defaultsOf(item.DefaultRequest)
				decoded.limits = defaultsOf(item.Default)
			}
		}

		all = append(all, decoded)
	}

	return all
}

func defaultsOf(list corev1.ResourceList) (all []defaultAmount) {
	for _, name := range slices.Sorted(maps.Keys(list)) {
		amount := list[name]
		all = append(all, defaultAmount{string(name), amount.String()})
	}
	return all
}

// sizesPod reports whether a change creates or resizes a pod.
func (l *limitRanges) sizesPod(c *kube.Change) bool {
	return c.Type == l.pods && (c.Old == nil || c.Subresource == "resize")
}

// asksForStorage leaves out other updates, so that a claim which is older than a LimitRange can still be labelled,
// bound and deleted.
func (l *limitRanges) asksForStorage(c *kube.Change) bool {
	return c.Type == l.claims && (c.Old == nil ||
		!reflect.DeepEqual(kube.Field[any](c.Old, "spec", "resources"), kube.Field[any](c.New, "spec", "resources")))
}

// annotation tells which resources of a pod are defaults.
const annotation = "kubernetes.io/limit-ranger"

func (l *limitRanges) addDefaults(ctx context.Context, c *kube.Change) error {
	if !l.sizesPod(c) {
		return nil
	}

	ranges, err := l.findRanges(ctx, c)
	for _, r := range ranges {
		var notes []string
		for _, container := range containersOf(c.New, "containers") {
			notes = r.completeContainer(container, "container", notes)
		}
		for _, container := range containersOf(c.New, "initContainers") {
			notes = r.completeContainer(container, "init container", notes)
		}

		if len(notes) > 0 {
			text := "LimitRanger plugin set: " + strings.Join(notes, "; ")
			kube.SetField(c.New, text, "metadata", "annotations", annotation)
		}
	}

	return err
}

func containersOf(pod *kube.Object, list string) (all []*kube.Object) {
	for _, item := range kube.Field[[]any](pod, "spec", list) {
		if members, isObject := item.(map[string]any); isObject {
			all = append(all, &kube.Object{Object: members})
		}
	}
	return all
}

// completeContainer appends to notes what it has set.
func (r limitRange) completeContainer(container *kube.Object, role string, notes []string) []string {
	name := kube.Field[string](container, "name")
	if added := addMissing(container, "requests", r.requests); added != "" {
		notes = append(notes, added+" request for "+role+" "+name)
	}
	if added := addMissing(container, "limits", r.limits); added != "" {
		notes = append(notes, added+" limit for "+role+" "+name)
	}

	return notes
}

// addMissing returns the names of the resources that it has added to a container's requests or limits.
func addMissing(container *kube.Object, list string, defaults []defaultAmount) string {
	var added []string
	own := kube.Field[map[string]any](container, "resources", list)
	for _, d := range defaults {
		if own[d.resource] == nil {
			kube.SetField(container, d.amount, "resources", list, d.resource)
			added = append(added, d.resource)
		}
	}

	return strings.Join(added, ", ")
}

func (l *limitRanges) checkBounds(ctx context.Context, c *kube.Change) error {
	check := limitRange.checkPod
	if l.asksForStorage(c) {
		check = limitRange.checkClaim
	} else if !l.sizesPod(c) {
		return nil
	}

	ranges, err := l.findRanges(ctx, c)
	for _, r := range ranges {
		if faults := check(r, c.New); len(faults) > 0 {
			return c.Forbid("%w", utilerrors.NewAggregate(faults[:min(len(faults), maxFaults)]))
		}
	}

	return err
}

const maxFaults = 100
