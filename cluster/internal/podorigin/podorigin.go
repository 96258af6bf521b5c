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
	// The pods of the API and of its Jobs have no mark, but these fields together.
	isOfAPI := p.DeleteOnEviction && p.Image != "" && p.Container != "" && p.Status.Taken == nil
	return isOfAPI || p.Status.Written != ""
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
