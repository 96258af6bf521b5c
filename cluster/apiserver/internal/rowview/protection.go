package rowview

import (
	"context"
	"fmt"
	"slices"

	corev1 "k8s.io/api/core/v1"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/kube"
	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/registry"
	keys "github.com/clusterparts/clusterparts/cluster/internal/base/schema"
)

// The tables keep a deleted claim while it is used, and a deleted volume while it is bound. The protecting finalizers
// only show that. They are not stored, so rows from Go and of earlier releases have them too, and removing one takes no
// data from a pod.

const volumeProtection = "kubernetes.io/pv-protection"

func (v *view) withoutProtection(finalizers []string) []string {
	return slices.DeleteFunc(slices.Clone(finalizers), func(f string) bool { return f == v.protection })
}

func (v *view) withProtection(finalizers []string) []string {
	return append([]string{v.protection}, v.withoutProtection(finalizers)...)
}

// keepProtection gives a written object the finalizers that it will show, so that leaving ours out is no change.
func (v *view) keepProtection(c *kube.Change) {
	if c.New.GetDeletionTimestamp() == nil {
		c.New.SetFinalizers(v.withProtection(c.New.GetFinalizers()))
	}
}

// endsProtection reports whether a change leaves a deleted object without its protecting finalizer.
func (v *view) endsProtection(c *kube.Change) bool {
	isDeleted := c.New.GetDeletionTimestamp() != nil
	return v.protection != "" && isDeleted && !slices.Contains(c.New.GetFinalizers(), v.protection)
}

// showProtection follows showDeletion. A deleted object that has no other finalizer is kept by its table.
func (in *reading) showProtection(mayBeUsed bool) {
	meta := &in.side.Metadata
	meta.Finalizers = in.withoutProtection(meta.Finalizers)
	if meta.DeletionTimestamp == nil || len(meta.Finalizers) == 0 || mayBeUsed && !in.rest.Unprotected {
		meta.Finalizers = in.withProtection(meta.Finalizers)
	}
}

// UnprotectClaims removes the protecting finalizer from the deleted claims that no pod uses, and that other finalizers
// hold. The controllers of those may wait for that. UnprotectClaims runs until ctx ends or it fails.
func UnprotectClaims(ctx context.Context, r *registry.Registry, claims, pods *kube.Type) error {
	return r.Repeat(ctx, func(ctx context.Context) ([]*kube.View, error) {
		all, err := r.List(ctx, claims.View, "")
		if err != nil {
			return nil, fmt.Errorf("listing the claims: %w", err)
		}

		due := slices.DeleteFunc(all, func(e *kube.Entry) bool {
			return e.Meta.DeletionTimestamp == nil || len(e.Meta.Finalizers) < 2 ||
				!slices.Contains(e.Meta.Finalizers, keys.ClaimProtection)
		})
		if len(due) == 0 {
			return []*kube.View{claims.View}, nil
		}

		err = registry.ForEach(due, func(e *kube.Entry) error { return unprotectUnlessUsed(ctx, r, claims, pods, e) })
		return []*kube.View{claims.View, pods.View}, err
	})
}

func unprotectUnlessUsed(ctx context.Context, r *registry.Registry, claims, pods *kube.Type, claim *kube.Entry) error {
	neighbours, err := r.List(ctx, pods.View, claim.Meta.Namespace)
	if err != nil {
		return fmt.Errorf("listing the pods of namespace %s: %w", claim.Meta.Namespace, err)
	}

	for _, e := range neighbours {
		if pod := kube.Typed[corev1.Pod](e); pod != nil && usesClaim(pod, claim.Meta.Name) {
			return nil
		}
	}

	_, err = r.Update(ctx, claims, kube.NameOf(claim.Meta), kube.Options{}, func(o *kube.Object) error {
		o.SetResourceVersion(claim.Meta.ResourceVersion)
		o.SetFinalizers(slices.DeleteFunc(o.GetFinalizers(), func(f string) bool { return f == keys.ClaimProtection }))
		return nil
	})
	return err
}

func usesClaim(pod *corev1.Pod, claim string) bool {
	if pod.Spec.NodeName == "" || pod.Status.Phase == corev1.PodSucceeded || pod.Status.Phase == corev1.PodFailed {
		return false
	}

	return slices.ContainsFunc(pod.Spec.Volumes, func(v corev1.Volume) bool {
		return v.PersistentVolumeClaim != nil && v.PersistentVolumeClaim.ClaimName == claim ||
			v.Ephemeral != nil && pod.Name+"-"+v.Name == claim
	})
}
