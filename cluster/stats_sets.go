package cluster

import (
	"context"
	"encoding/json"
	"strings"

	"github.com/clusterparts/clusterparts/cluster/internal/schema"
	"github.com/clusterparts/clusterparts/cluster/internal/view"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/raftstore"
)

// SetStats counts the pods of one set.
type SetStats struct {
	Wanted   int // in the cluster, as workload.Status.Replicas
	Ready    int // in the cluster
	Restarts int // the sum of PodStatus.Restarts over its pods on this node
}

// countSets reads the local replica, since only the node that leads has a cache of the statuses. Jobs are left out: they want no
// number of ready pods, and each would begin new series.
func countSets(ctx context.Context, store *raftstore.Store, v *view.View, node string) map[string]SetStats {
	restarts := map[string]int{}
	for _, row := range v.Pods.By(workload.ByNode, node) {
		restarts[row.Value.Owner] += row.Value.Status.Restarts
	}
	sets := map[string]SetStats{}
	for kv, err := range store.Range(ctx, raftstore.Range{Prefix: schema.Statuses}, raftstore.Local()) {
		var s struct { // of a workload.Status
			Kind            workload.Kind
			Replicas, Ready int
		}
		if err != nil || json.Unmarshal(kv.Value, &s) != nil || s.Kind == workload.Job || s.Kind == workload.CronJob {
			continue
		}
		owner := kv.Key[len(schema.Statuses):]
		name := strings.TrimPrefix(strings.TrimPrefix(owner, workload.Prefix+"sets/"), workload.Prefix+"manifests/")
		sets[strings.ToValidUTF8(name, "?")] = SetStats{Wanted: s.Replicas, Ready: s.Ready, Restarts: restarts[owner]}
	}
	return sets
}
