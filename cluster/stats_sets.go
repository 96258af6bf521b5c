package cluster

import (
	"context"
	"encoding/json"
	"strings"
	"sync"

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
	Taken    int // in the cluster, as workload.Status.Taken
}

// statusCounts is what Stats needs of one version of a workload.Status.
type statusCounts struct {
	Kind                   workload.Kind
	Replicas, Ready, Taken int

	revision raftstore.Revision
}

// setCounter decodes a status again only when it has changed. It is safe for concurrent use.
type setCounter struct {
	mu   sync.Mutex
	last map[string]statusCounts // by the store's key
}

// countSets reads the local replica, since only the node that leads has a cache of the statuses. Jobs are left out:
// they want no number of ready pods, and each would begin new series.
func (c *setCounter) countSets(
	ctx context.Context, store *raftstore.Store, v *view.View, node string,
) map[string]SetStats {
	restarts := map[string]int{}
	for _, row := range v.Pods.By(workload.ByNode, node) {
		restarts[row.Value.Owner] += row.Value.Status.Restarts
	}

	c.mu.Lock()
	defer c.mu.Unlock()

	sets, before := map[string]SetStats{}, c.last
	c.last = make(map[string]statusCounts, len(before))
	for kv, err := range store.Range(ctx, raftstore.Range{Prefix: schema.Statuses}, raftstore.Local()) {
		s := before[kv.Key]
		if err == nil && s.revision != kv.Mod {
			s = statusCounts{revision: kv.Mod}
			err = json.Unmarshal(kv.Value, &s)
		}

		if err != nil {
			continue
		}

		c.last[kv.Key] = s
		if s.Kind == workload.Job || s.Kind == workload.CronJob {
			continue
		}

		owner := kv.Key[len(schema.Statuses):]
		name := strings.TrimPrefix(strings.TrimPrefix(owner, workload.Prefix+"sets/"), workload.Prefix+"manifests/")
		sets[strings.ToValidUTF8(name, "?")] = SetStats{
			Wanted:   s.Replicas,
			Ready:    s.Ready,
			Taken:    s.Taken,
			Restarts: restarts[owner],
		}
	}

	return sets
}
