package glue

import (
	"cmp"
	"context"
	"log/slog"
	"slices"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/scheduler/loop"
)

const gossipCheckInterval = 5 * time.Second

// yieldIfDegraded gives up the scheduler's lock if another machine may see the nodes better. It returns ctx's error.
func yieldIfDegraded(ctx context.Context, store *raftstore.Store, held *raftstore.Held, cfg loop.Config) error {
	// Each holder counts LostAfter afresh, so the lock must not circle faster if all candidates are degraded.
	patience := cmp.Or(cfg.LostAfter, loop.DefaultLostAfter) + 2*gossipCheckInterval
	log := cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler))
	name, key := store.Stats().Name, held.Fence().Key

	tick := time.NewTicker(gossipCheckInterval)
	defer tick.Stop()

	for healthyAt := time.Now(); ; {
		select {
		case <-tick.C:
		case <-ctx.Done():
			return ctx.Err()
		}

		if !hasWorseGossip(store.Quorum(), name) {
			healthyAt = time.Now()
		}
		if time.Since(healthyAt) >= patience && hasWaiter(ctx, store, key) {
			log.Warn("passing the scheduler's lock on, because gossip is degraded here; check that UDP gets through")

			// Release would end Lead. After an error, the next tick tries again.
			_, _ = store.Delete(ctx, key, raftstore.If(held.Fence()))
		}
	}
}

// hasWorseGossip reports whether a node's gossip is degraded, and that of a healthy voter is not.
func hasWorseGossip(q raftstore.Quorum, name string) bool {
	isDegraded := func(node string) bool {
		return slices.Contains(q.Problems, raftstore.QuorumProblem{Cause: raftstore.CauseDiscovery, Node: node})
	}
	isBetter := func(v raftstore.Voter) bool { return v.Healthy && !isDegraded(v.Name) }
	return isDegraded(name) && slices.ContainsFunc(q.Voters, isBetter)
}

// hasWaiter reads a lock's keys, as Store.Lock describes them.
func hasWaiter(ctx context.Context, store *raftstore.Store, ownKey string) bool {
	prefix := ownKey[:strings.LastIndexByte(ownKey, '/')+1]
	for kv, err := range store.Range(ctx, raftstore.Range{Prefix: prefix}) {
		if err == nil && kv.Key != ownKey && len(kv.Key) == len(ownKey) && kv.Lease != 0 {
			return true
		}
	}
	return false
}
