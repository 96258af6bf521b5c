// Package podorigin tells the pods of manifests, which follow Kubernetes' rules, from the pods that Go programs put.
package podorigin

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"

	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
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

// ControllerCheck is [HasController] for one store, or a worker's way to ask its server.
type ControllerCheck func(ctx context.Context, podKey string) (bool, error)

// FindLostByEviction returns the keys of the pods that a drain or a move of their claim would delete, and that nothing
// replaces. As for kubectl drain, a pod that has a controller counts as replaced. A protected pod is waited for, and
// one that keeps files stays.
func FindLostByEviction(ctx context.Context, pods []*workload.Pod, hasController ControllerCheck) ([]string, error) {
	var lost []string
	for _, p := range pods {
		runs := p.Status.Node != "" && p.Status.Stop == "" && !p.Finished()
		isDeleted := p.DeleteOnEviction && !p.Protected && !p.KeepFiles
		if !runs || !isDeleted || p.Origin.Kind != "" {
			continue
		}

		isReplaced, err := hasController(ctx, p.Key())
		if err != nil {
			return nil, fmt.Errorf("looking for the controller of pod %s: %w", p.Key(), err)
		}
		if !isReplaced {
			lost = append(lost, p.Key())
		}
	}

	return lost, nil
}

// HasController reports whether the API has stored an owner reference to a controller for a pod. The pod's own row
// cannot tell, since a Go program may set all of its fields. The store must be a server's.
func HasController(ctx context.Context, store Store, podKey string) (bool, error) {
	side, err := store.Get(ctx, schema.Sides+schema.Pods+podKey)
	if err != nil {
		return false, ignoreNotFound(err)
	}

	row, err := store.Get(ctx, schema.Pods+podKey)
	if err != nil {
		return false, ignoreNotFound(err)
	}
	if side.Mod < row.Create { // it is left from an earlier pod of that name
		return false, nil
	}

	type reference struct{ Controller bool }
	var stored struct {
		Metadata struct{ OwnerReferences []reference }
	}
	_ = json.Unmarshal(side.Value, &stored) // the API shows no owner for a damaged row either

	return slices.Contains(stored.Metadata.OwnerReferences, reference{Controller: true}), nil
}

func ignoreNotFound(err error) error {
	if errors.Is(err, raftstore.ErrNotFound) {
		return nil
	}
	return err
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
