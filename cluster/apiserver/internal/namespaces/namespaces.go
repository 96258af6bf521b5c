// Package namespaces has their life: the default ones, those that rows from Go imply, and their deletion with all that
// is in them.
package namespaces

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/registry"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/storage"
	clusterschema "github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/raftstore"
)

// Namespaces is safe for concurrent use.
type Namespaces struct {
	registry *registry.Registry
	t        *kube.Type

	mu     sync.Mutex
	active map[string]raftstore.Revision // the newest of its keys when it was found to be
}

const maxActive = 10_000

var permanent = []string{
	metav1.NamespaceDefault, metav1.NamespaceSystem, metav1.NamespacePublic, corev1.NamespaceNodeLease,
}

// Install adds the rules of namespaces to their type.
func Install(r *registry.Registry, t *kube.Type) *Namespaces {
	n := &Namespaces{registry: r, t: t, active: map[string]raftstore.Revision{}}
	t.Prepare = prepareNamespace
	t.IsHeld = func(o *kube.Object) bool { return len(kube.Field[[]any](o, "spec", "finalizers")) > 0 }
	t.Subresources["finalize"] = kube.WithLabelsAndAnnotations("spec", "finalizers")
	return n
}

const ownFinalizer = string(corev1.FinalizerKubernetes)

func prepareNamespace(c *kube.Change) {
	finalizers := kube.Field[[]any](c.New, "spec", "finalizers")
	phase := corev1.NamespaceActive
	if c.Old == nil && !slices.Contains(finalizers, any(ownFinalizer)) {
		kube.SetField(c.New, append(finalizers, ownFinalizer), "spec", "finalizers")
	} else if c.Old != nil && c.Subresource != "finalize" {
		kube.SetField(c.New, kube.Field[any](c.Old, "spec", "finalizers"), "spec", "finalizers")
	}

	if c.New.GetDeletionTimestamp() != nil {
		phase = corev1.NamespaceTerminating
	}

	if c.Subresource != "status" { // there, validation refuses another phase
		kube.SetField(c.New, string(phase), "status", "phase")
	}
	kube.SetField(c.New, c.Name.Name, "metadata", "labels", corev1.LabelMetadataName)
}

// AdmitChange is admission in the transaction, so nothing slips into a namespace that has been found empty.
func (n *Namespaces) AdmitChange(tx *raftstore.Tx, c *kube.Change) error {
	if c.Type == n.t && c.Delete != nil && slices.Contains(permanent, c.Name.Name) {
		return c.Forbid("this namespace may not be deleted")
	}
	if c.Old != nil || !c.Type.Namespaced {
		return nil
	}

	name := c.Name.Namespace
	r := kube.TxReader{Tx: tx}
	row, exists := r.Get(clusterschema.Namespaces + name)
	side, _ := r.Get(storage.SidePrefix + clusterschema.Namespaces + name)
	n.mu.Lock() // a transaction reads from memory
	defer n.mu.Unlock()

	if exists && n.active[name] == max(row.Mod, side.Mod) {
		return nil
	}

	switch e, err := n.t.View.Read(r, kube.Name{Name: name}); {
	case err != nil:
		return err
	case e == nil:
		return apierrors.NewNotFound(n.t.GroupResource(), name)
	case e.Meta.DeletionTimestamp != nil:
		refusal := apierrors.NewForbidden(c.Type.GroupResource(), c.Name.Name,
			fmt.Errorf("unable to create new content in namespace %s because it is being terminated", name))
		refusal.ErrStatus.Details.Causes = []metav1.StatusCause{
			{Type: corev1.NamespaceTerminatingCause, Field: "metadata.namespace"},
		}
		return refusal
	case len(n.active) == maxActive:
		clear(n.active)
	}

	n.active[name] = max(row.Mod, side.Mod)
	return nil
}

// CreateDefaults creates those that every cluster has.
func (n *Namespaces) CreateDefaults(ctx context.Context) error {
	return n.createMissing(ctx, permanent)
}

func (n *Namespaces) createMissing(ctx context.Context, names []string) error {
	var wanted []*kube.Entry
	for _, name := range names {
		if e, err := n.registry.Read(ctx, n.t.View, kube.Name{Name: name}); err != nil {
			return err
		} else if e == nil {
			wanted = append(wanted, kube.NewEntry(&metav1.ObjectMeta{Name: name}, 0))
		}
	}

	return registry.ForEach(wanted, func(e *kube.Entry) error {
		_, err := n.registry.Create(ctx, n.t, e.Object())
		if !apierrors.IsAlreadyExists(err) && !apierrors.IsInvalid(err) {
			// A key from Go may be any text.
			return err
		}
		return nil
	})
}

// CreateImplied gives a Namespace to the rows that were put without one, until ctx ends or something fails.
// namespace/name follows each of the prefixes.
func (n *Namespaces) CreateImplied(ctx context.Context, store *raftstore.Store, prefixes []string) error {
	views := []*kube.View{n.t.View, {Name: "rows in namespaces", Prefixes: prefixes}}
	return n.registry.Repeat(ctx, func(ctx context.Context) ([]*kube.View, error) {
		known, err := n.registry.List(ctx, n.t.View, "") // first, or one that is just being deleted would come back
		if err != nil {
			return nil, fmt.Errorf("listing the namespaces: %w", err)
		}

		names := map[string]bool{}
		for _, name := range permanent {
			names[name] = true
		}
		for _, e := range known { // so that none of their rows is read
			names[e.Meta.Name] = true
		}

		for _, prefix := range prefixes {
			if err := addNamespaces(ctx, store, prefix, names); err != nil {
				return nil, fmt.Errorf("finding the namespaces of the rows below %s: %w", prefix, err)
			}
		}

		for _, e := range known {
			delete(names, e.Meta.Name)
		}

		return views, n.createMissing(ctx, slices.Collect(maps.Keys(names)))
	})
}

// addNamespaces reads one key of each. It skips the rows that only wait for their finalizers: those stay behind when a
// client finalizes their namespace, and must not bring it back.
func addNamespaces(ctx context.Context, store *raftstore.Store, prefix string, into map[string]bool) error {
	snapshot := raftstore.AtRevision(store.Revision()) // a row and its side row go together
	for from := prefix; from != ""; {
		next := raftstore.Range{From: from, To: prefix + "\xff", Limit: 1, KeysOnly: true}
		from = ""
		for kv, err := range store.Range(ctx, next, snapshot) {
			if err != nil {
				return err
			}

			from = kv.Key + "\x00"
			name, _, found := strings.Cut(kv.Key[len(prefix):], "/")
			if !found {
				continue
			}

			if !into[name] {
				side, err := store.Get(ctx, storage.SidePrefix+kv.Key, snapshot)
				if err != nil && !errors.Is(err, raftstore.ErrNotFound) {
					return err
				}
				if storage.IsBeingDeleted(kv, side) {
					continue
				}
			}

			into[name] = true
			from = prefix + name + "0" // which follows "/"
		}
	}

	return nil
}
