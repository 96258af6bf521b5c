package cluster

import (
	"cmp"
	"context"
	"sync/atomic"

	"github.com/clusterparts/clusterparts/cluster/internal/barrier"
	"github.com/clusterparts/clusterparts/cluster/internal/feed"
	"github.com/clusterparts/clusterparts/internal/watch"
)

// clusterBarrier waits for servers and workers, on either kind of node.
type clusterBarrier struct {
	node        *wiring
	everywhere  watch.Revision
	joinedAt    atomic.Uint64 // a revision at which the node had its prefixes
	isAdvancing atomic.Bool
}

func (b *clusterBarrier) hasWorkers() bool {
	return b.node.worker != nil || b.node.dispatcher != nil && b.node.dispatcher.HasWorkers()
}

// Everywhere returns a revision that all nodes that are up have reached.
func (b *clusterBarrier) Everywhere() uint64 {
	if !b.hasWorkers() {
		return b.node.barrier.Everywhere()
	}
	rev, _ := b.everywhere.Get()
	return rev
}

// WaitEverywhere is for the address that has been free for longest. The others follow in the background, or each start
// would need a round of all workers.
func (b *clusterBarrier) WaitEverywhere(ctx context.Context, rev uint64) error {
	if w := b.node; b.hasWorkers() && !b.isAdvancing.Swap(true) {
		w.loops.Go(func() {
			defer b.isAdvancing.Store(false)
			_ = b.waitForAll(w.ctx, w.replica.Revision()) // otherwise the next start tries
		})
	}
	return b.waitForAll(ctx, rev)
}

// waitForAll waits until this node and all that are up have reached a revision.
func (b *clusterBarrier) waitForAll(ctx context.Context, rev uint64) error {
	err := b.waitForServers(ctx, rev, (*barrier.Client).WaitEverywhere)
	if err == nil {
		err = b.waitForRest(ctx, feed.Change{Revision: rev})
	}
	if err == nil {
		b.everywhere.Set(rev)
	}
	return err
}

// waitSettled is for the start or the stop of a pod. Only this node is waited for without limit.
func (b *clusterBarrier) waitSettled(ctx context.Context, rev uint64, podKey string, stops bool) error {
	w := b.node
	err := b.waitForServers(ctx, rev, (*barrier.Client).WaitSettled)
	if err != nil || !b.hasWorkers() {
		return err
	}

	limited, cancel := context.WithTimeout(ctx, w.cfg.Failover)
	defer cancel()

	if joined := b.joinedAt.Load(); w.cfg.PodNetwork.Mode == Namespaces && joined > b.Everywhere() {
		// The others need their routes to it.
		err = b.waitForAll(limited, joined)
		b.joinedAt.Store(0)
	}

	if cmp.Or(err, b.waitForRest(limited, feed.Change{Revision: rev, Pod: podKey, Stops: stops})) != nil &&
		ctx.Err() == nil {
		w.log.Warn("no server has confirmed that all nodes know of a pod's change; going on", "pod", podKey)
	}

	return ctx.Err()
}

// waitForServers leaves them to its own server on a worker, and waits for that worker instead.
func (b *clusterBarrier) waitForServers(
	ctx context.Context, rev uint64, wait func(*barrier.Client, context.Context, uint64) error,
) error {
	if b.node.worker != nil {
		return b.node.waitLocally(ctx, rev)
	}
	return wait(b.node.barrier, ctx, rev)
}

func (b *clusterBarrier) waitForRest(ctx context.Context, c feed.Change) error {
	switch w := b.node; {
	case w.worker != nil:
		return w.worker.uplink.Settle(ctx, c)
	case w.dispatcher != nil:
		return w.dispatcher.WaitWorkers(ctx, c)
	}
	return nil
}
