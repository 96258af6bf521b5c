// Package podorigin tells the pods of manifests, which follow Kubernetes' rules, from the pods that Go programs put.
package podorigin

import (
	"context"
	"errors"
	"fmt"

	"github.com/clusterparts/clusterparts/cluster/internal/schema"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/raftstore"
)

// Store is a server's replica or a worker's share.
type Store interface {
	Get(ctx context.Context, key string, opts ...raftstore.ReadOption) (raftstore.KV, error)
}

// ShowsManifest reports whether a pod's own row shows that it comes from a manifest. It is false after Apply.
func ShowsManifest(p *workload.Pod) bool {
	return isOfAPI(p) || p.Status.Written != ""
}

// isOfAPI reports whether a pod is one of the API or of its Jobs. Those have no mark, but these fields together.
func isOfAPI(p *workload.Pod) bool {
	return p.DeleteOnEviction && p.Image != "" && p.Container != "" && p.Status.Taken == nil
}

// IsLostByEviction reports whether a drain or a move of its claim would delete a pod that nothing replaces. As for
// kubectl drain, a pod of the API that has a controller counts as replaced. A protected pod is waited for, and one
// that keeps files stays.
func IsLostByEviction(p *workload.Pod) bool {
	runs := p.Status.Node != "" && p.Status.Stop == "" && !p.Finished()
	isDeleted := p.DeleteOnEviction && !p.Protected && !p.KeepFiles
	hasController := p.Origin.Kind != "" || isOfAPI(p) && !p.Adoptable
	return runs && isDeleted && !hasController
}

// IsBareManifest reports whether a pod without a set comes from a manifest: through the API, PodFromManifest or Apply.
// It needs no majority.
func IsBareManifest(ctx context.Context, store Store, p *workload.Pod) (bool, error) {
	if p.Origin.Kind != "" || p.Status.Taken != nil {
		return false, nil
	}
	if ShowsManifest(p) {
		return true, nil
	}

	_, err := store.Get(ctx, schema.ObjectKey(schema.Pods+p.Key()), raftstore.Local()) // as Apply leaves it
	if err != nil && !errors.Is(err, raftstore.ErrNotFound) {
		return false, fmt.Errorf("reading the manifest of pod %s: %w", p.Key(), err)
	}
	return err == nil, nil
}
