package cluster

import (
	"context"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/control/worker/feed"
	"github.com/clusterparts/clusterparts/internal/watch"
	"github.com/clusterparts/clusterparts/raftstore"
)

// barrierPath is how a role waits for the data planes of other nodes.
type barrierPath struct {
	servers serverBarrier
	// hasWorkers reports whether the cluster has any.
	hasWorkers func() bool
	// waitForRest waits for the nodes that servers does not cover.
	waitForRest func(context.Context, feed.Change) error
}

// serverBarrier waits for the servers and for this node. On a server it is a *barrier.Client.
type serverBarrier interface {
	Everywhere() uint64
	WaitEverywhere(ctx context.Context, rev uint64) error
	WaitSettled(ctx context.Context, rev uint64) error
}

// clusterBarrier waits for servers and workers, on either kind of node.
type clusterBarrier struct {
	barrierPath
	revision    func() raftstore.Revision // of the node's replica or share
	background  func(func(context.Context))
	patience    time.Duration
	needsRoutes bool // other nodes reach this node's pods by routes to its prefixes
	log         *slog.Logger

	everywhere  watch.Revision
	joinedAt    atomic.Uint64 // a revision at which the node had its prefixes
	isAdvancing atomic.Bool
}

func (w *wiring) newBarrier(path barrierPath) *clusterBarrier {
	return &clusterBarrier{
		barrierPath: path,
		revision:    w.replica.Revision,
		background:  func(work func(context.Context)) { w.loops.Go(func() { work(w.ctx) }) },
		patience:    w.cfg.Failover,
		needsRoutes: w.cfg.PodNetwork.Mode == Namespaces,
		log:         w.log,
	}
}

// Everywhere returns a revision that all nodes that are up have reached.
func (b *clusterBarrier) Everywhere() uint64 {
	if !b.hasWorkers() {
		return b.servers.Everywhere()
	}
	rev, _ := b.everywhere.Get()
	return rev
}

// WaitEverywhere is for the address that has been free for longest. The other addresses follow in the background, or
// each start of a pod would need a round of all workers.
func (b *clusterBarrier) WaitEverywhere(ctx context.Context, rev uint64) error {
	if b.hasWorkers() {
		b.advanceInBackground()
	}
	return b.waitForAll(ctx, rev)
}

func (b *clusterBarrier) advanceInBackground() {
	wasAdvancing := b.isAdvancing.Swap(true)
	if wasAdvancing {
		return
	}

	b.background(func(ctx context.Context) {
		defer b.isAdvancing.Store(false)
		_ = b.waitForAll(ctx, b.revision()) // otherwise the next start tries
	})
}

// waitForAll waits until this node and all that are up have reached a revision.
func (b *clusterBarrier) waitForAll(ctx context.Context, rev uint64) error {
	if err := b.servers.WaitEverywhere(ctx, rev); err != nil {
		return err
	}
	if err := b.waitForRest(ctx, feed.Change{Revision: rev}); err != nil {
		return err
	}

	b.everywhere.Set(rev)
	return nil
}

// waitSettled is for the start or the stop of a pod. Only this node is waited for without limit.
func (b *clusterBarrier) waitSettled(ctx context.Context, rev uint64, podKey string, stops bool) error {
	err := b.servers.WaitSettled(ctx, rev)
	if err != nil || !b.hasWorkers() {
		return err
	}

	limited, cancel := context.WithTimeout(ctx, b.patience)
	defer cancel()

	var routesErr error
	if joined := b.joinedAt.Load(); b.needsRoutes && joined > b.Everywhere() {
		routesErr = b.waitForAll(limited, joined)
		b.joinedAt.Store(0)
	}

	changeErr := b.waitForRest(limited, feed.Change{Revision: rev, Pod: podKey, Stops: stops})
	if (routesErr != nil || changeErr != nil) && ctx.Err() == nil {
		b.log.Warn("no server has confirmed that all nodes know of a pod's change; going on", "pod", podKey)
	}

	return ctx.Err()
}

// localBarrier is the serverBarrier of a worker. It waits only for the worker itself, whose server waits for the rest.
type localBarrier func(ctx context.Context, rev uint64) error

func (localBarrier) Everywhere() uint64 { return 0 }

func (wait localBarrier) WaitEverywhere(ctx context.Context, rev uint64) error { return wait(ctx, rev) }

func (wait localBarrier) WaitSettled(ctx context.Context, rev uint64) error { return wait(ctx, rev) }
