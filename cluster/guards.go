package cluster

import (
	"context"
	"encoding/json"

	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/raftstore"
)

// writtenGuards returns the guards in the manifest of a pod or of its set. It reads the local replica, since a pod
// restarts without a majority. Without a manifest there is nothing to warn of.
func (w *wiring) writtenGuards(ctx context.Context, p workload.Pod) []string {
	if p.Origin.Kind != "" {
		revision, _ := workload.RevisionOn(ctx, w.Share.KV, p)
		return revision.Guards()
	}

	var kept struct{ Object json.RawMessage }
	kv, err := w.Share.KV.Get(ctx, schema.ObjectKey(w.Pods.Prefix()+p.Key()), raftstore.Local())
	if err != nil || json.Unmarshal(kv.Value, &kept) != nil {
		return nil
	}

	return workload.Revision{Pod: p, Manifest: kept.Object}.Guards() // a pod's manifest has the form of a template
}
