package workload

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"

	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/raftstore"
)

// ErrRejoining means that a pod is not started from its image, because the cluster has been restored from a backup, and
// a node that may have newer files of the pod is not back. Start that node, or forget it.
var ErrRejoining = errors.New("workload: a node has not rejoined since the restore")

// mayStartOutdated reports whether a restart would give the pod the files of its image, although it may have run since
// the backup that its row is from.
func (p *Pod) mayStartOutdated() bool {
	return p.Status.Restored != 0 && p.Finished() && !p.HasFilesOnNode()
}

// checkRejoined returns ErrRejoining until each node of the backup has entered its kept files and its saves, or is
// forgotten. A node enters its kept files before it takes its row over.
func (t *Pods) checkRejoined(ctx context.Context) error {
	var former []string
	kv, err := t.store.Get(ctx, schema.FormerClusters)
	if err == nil {
		err = json.Unmarshal(kv.Value, &former)
	}
	if ignoreNotFound(err) != nil {
		return fmt.Errorf("reading which clusters the store was restored from: %w", err)
	}

	var servers []string
	for kv, err := range t.store.Range(ctx, raftstore.Range{Prefix: schema.Nodes}) {
		if err != nil {
			return fmt.Errorf("reading the nodes: %w", err)
		}

		var row schema.JoinedNode
		_ = json.Unmarshal(kv.Value, &row) // a damaged row names no cluster
		name, s := kv.Key[len(schema.Nodes):], row.Status
		if slices.Contains(former, s.Cluster) && (s.RunsPods || !s.Worker) {
			return fmt.Errorf("%w: %s may have newer files of the pod; start that node, or forget it", ErrRejoining, name)
		}
		if !s.Worker {
			servers = append(servers, name)
		}
	}

	return t.checkSavesEntered(ctx, servers)
}

// checkSavesEntered passes over the marks of other servers, which have been forgotten.
func (t *Pods) checkSavesEntered(ctx context.Context, servers []string) error {
	for kv, err := range t.store.Range(ctx, raftstore.Range{Prefix: schema.EnteringSaves}) {
		if err != nil {
			return fmt.Errorf("reading which servers look for saves: %w", err)
		}
		if name := kv.Key[len(schema.EnteringSaves):]; slices.Contains(servers, name) {
			return fmt.Errorf("%w: %s still looks for a newer save of the pod", ErrRejoining, name)
		}
	}

	return nil
}
