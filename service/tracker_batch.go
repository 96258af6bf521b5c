package service

import (
	"errors"
	"maps"

	"github.com/clusterparts/clusterparts"
)

// Changes is a batch of changes for [Tracker.Apply].
type Changes struct {
	// Namespaces, Nodes, Services, Pods and Slices list the objects to add or update. If several objects have the same
	// key, the last valid object counts.
	Namespaces []clusterparts.Namespace
	Nodes      []clusterparts.Node
	Services   []clusterparts.Service
	Pods       []clusterparts.Pod
	Slices     []clusterparts.EndpointSlice

	// DeletedNamespaces and the other Deleted fields list the keys of the objects to remove. Removals come first, so an
	// object that is also set exists afterwards.
	DeletedNamespaces, DeletedNodes, DeletedServices, DeletedPods, DeletedSlices []string
}

// Apply has the effect of the Set and Delete methods for each change, but reconciles each affected service once, at the
// end. Apply writes each slice at most once, and watchers never see a service with only a part of the batch. Invalid
// objects are rejected with joined *clusterparts.FieldErrors; the other changes are applied.
func (t *Tracker) Apply(c Changes) error {
	t.mu.Lock()
	defer t.mu.Unlock()

	t.batch = map[string]map[*pod]struct{}{}
	defer t.reconcileBatch()

	return errors.Join(
		applyEach(t.deleteNamespaceLocked, c.DeletedNamespaces),
		applyEach(t.deleteServiceLocked, c.DeletedServices),
		applyEach(t.deleteSliceLocked, c.DeletedSlices),
		applyEach(t.deletePodLocked, c.DeletedPods),
		applyEach(t.deleteNodeLocked, c.DeletedNodes),
		applyEach(t.setNodeLocked, c.Nodes),
		applyEach(t.setPodLocked, c.Pods),
		applyEach(t.setSliceLocked, c.Slices),
		applyEach(t.setServiceLocked, c.Services),
		applyEach(t.setNamespaceLocked, c.Namespaces), // last, because adopting slices needs their services and pods
	)
}

func applyEach[T any](apply func(T) error, values []T) error {
	errs := make([]error, len(values))
	for i, v := range values {
		errs[i] = apply(v)
	}
	return errors.Join(errs...)
}

// deferToBatch queues a service and its changed pods for reconcileBatch.
func (t *Tracker) deferToBatch(key string, pods []*pod) {
	if t.batch[key] == nil {
		t.batch[key] = map[*pod]struct{}{}
	}
	for _, p := range pods {
		t.batch[key][p] = struct{}{}
	}
}

// reconcileBatch ends a batch. Its services all exist, because Apply withdraws services before it queues any.
func (t *Tracker) reconcileBatch() {
	batch := t.batch
	t.batch = nil
	for _, key := range sortedKeys(batch) {
		sp, name := t.splitObjectKey(key)
		t.reconcileSlices(sp, sp.services[name], sortedPods(maps.Keys(batch[key])))
	}
}
