package cluster

import (
	"context"
	"strings"

	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/usage"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/raftstore"
)

// Usage is the CPU and memory that a pod uses on its node.
type Usage = workload.Usage

// Usage returns the usage of the running pods whose keys begin with prefix, such as "default/" or "", sorted by key.
// Usage asks the pods' nodes, or uses answers that are at most 5 s old; nothing is written to the store. The call takes
// half a second if a node has not measured lately. A pod is left out if its runner does not measure (see
// Running.MeasureWith), or if its node does not answer within 3 s.
//
// Errors: [ErrNoStore], ctx's error, and the errors of the store.
func (n *Node) Usage(ctx context.Context, prefix string) ([]Usage, error) {
	return n.wiring.podUsage(ctx, prefix)
}

func (w *wiring) podUsage(ctx context.Context, prefix string) ([]Usage, error) {
	ctx, cancel := w.untilStopped(ctx)
	defer cancel()

	v, err := w.awaitCaches(ctx)
	if err != nil {
		return nil, err
	}
	if err := v.Pods.WaitRevision(ctx, w.replica.Revision()); err != nil {
		return nil, err
	}

	// The cache has no order, so the keys come from the replica. Then a few pods cost little among very many.
	var pods []*workload.Pod
	wanted := raftstore.Range{Prefix: schema.Pods + prefix, KeysOnly: true}
	for kv, err := range w.KV.Range(ctx, wanted, raftstore.Local()) {
		if err != nil {
			return nil, err
		}
		if row, isCached := v.Pods.Get(strings.TrimPrefix(kv.Key, schema.Pods)); isCached {
			pods = append(pods, row.Value)
		}
	}

	all := w.usage.Fetch(ctx, pods)
	if ctx.Err() != nil {
		return nil, context.Cause(ctx)
	}

	return all, nil
}

// usageConfig may rely on the caches, since every caller of a collector has its pods or nodes from them.
func (w *wiring) usageConfig() usage.Config {
	return usage.Config{
		Dial:   w.dialNode,
		Logger: w.log,
		IsUp: func(node string) bool {
			row, _ := w.caches.Load().Nodes.Get(node)
			return row.Value.Status.State == Up
		},
		NodeOf: func(podKey string) string {
			if row, known := w.caches.Load().Pods.Get(podKey); known {
				return row.Value.Status.Node
			}
			return ""
		},
		Gateways: w.listGateways,
	}
}

// listGateways returns the servers that are up, and of the many workers only those whose gateway serves.
func (w *wiring) listGateways(ctx context.Context) (names []string) {
	serves := map[string]bool{}
	if w.Store != nil {
		presences := raftstore.Range{Prefix: schema.Gateways, KeysOnly: true}
		for kv, err := range w.Store.Range(ctx, presences, raftstore.Local()) {
			if err == nil {
				serves[strings.TrimPrefix(kv.Key, schema.Gateways)] = true
			}
		}
	}

	for _, row := range w.caches.Load().Nodes.All() {
		if row.Value.Status.State == Up && (!row.Value.Status.Worker || serves[row.Key]) {
			names = append(names, row.Key)
		}
	}

	return names
}

// ingressStats returns the Stats of the ingress addon, or nil.
func (w *wiring) ingressStats() any {
	for _, a := range w.attachedAddons() {
		if a.name == "ingress" && a.Stats != nil {
			return a.Stats()
		}
	}
	return nil
}
