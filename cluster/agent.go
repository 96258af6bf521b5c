package cluster

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"os"
	"slices"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/table"
	"golang.org/x/sync/errgroup"
)

// agent runs the pods that are placed on the node, as a kubelet does. Each pod's key has a worker while there is something to do.
type agent struct {
	node      *Node
	view      *clusterView // set by startAgent, like addresses
	addresses *podAddresses
	ctx       context.Context // ends, with ErrNodeClosed, when pods are to detach
	detach    context.CancelCauseFunc
	wg        sync.WaitGroup // the workers, with what they start

	mu       sync.Mutex
	started  bool
	workers  map[string]*podWorker
	records  map[string]*workload.Pod // of the pods without a worker that have finished or may be running
	removing map[string]bool          // claims
}

func newAgent(n *Node) (*agent, error) {
	records, err := n.readPodRecords()
	if err != nil {
		return nil, err
	}
	a := &agent{node: n, workers: map[string]*podWorker{}, records: records, removing: map[string]bool{}}
	a.ctx, a.detach = context.WithCancelCause(context.Background())
	return a, nil
}

// startAgent is called when the node has caught up with the store. Only the first call has an effect.
func (a *agent) startAgent(prefixes []netip.Prefix) {
	a.mu.Lock()
	if a.started {
		a.mu.Unlock()
		return
	}
	a.started, a.view, a.addresses = true, a.node.view.Load(), newPodAddresses(a.node, prefixes)
	keys := slices.Collect(maps.Keys(a.records))
	for key, p := range a.records { // before any new pod can take an address
		if !p.Finished() {
			a.addresses.reserveSlots(key, p.Status)
		}
	}
	for _, row := range a.view.pods.By(workload.ByNode, a.node.cfg.Name) {
		if keys = append(keys, row.Key); !row.Value.Finished() {
			a.addresses.reserveSlots(row.Key, row.Value.Status)
		}
	}
	a.mu.Unlock()
	for _, key := range keys {
		a.reconsiderPod(key)
	}
	for _, row := range a.view.claims.All() {
		_ = a.observeClaim(row.Value) // it never fails
	}
}

// reconsiderPod tells a pod's worker that its row has changed, and starts one if there is none.
func (a *agent) reconsiderPod(key string) {
	a.mu.Lock()
	w := a.workers[key]
	if w == nil && a.started && a.ctx.Err() == nil {
		w = newPodWorker(a, key, a.records[key])
		a.workers[key] = w
		delete(a.records, key)
		a.wg.Go(w.work)
	}
	a.mu.Unlock()
	if w != nil {
		w.reconsider()
	}
}

// reconsiderAllPods is called when the node has lost or regained its lease.
func (a *agent) reconsiderAllPods() {
	for _, w := range a.listWorkers() {
		w.reconsider()
	}
}

func (a *agent) listWorkers() []*podWorker {
	a.mu.Lock()
	defer a.mu.Unlock()
	return slices.Collect(maps.Values(a.workers))
}

// retireWorker ends a worker unless it has work again, and reports whether it did.
func (a *agent) retireWorker(w *podWorker) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.ctx.Err() == nil && w.hasWork() {
		return false
	}
	if delete(a.workers, w.key); w.record != nil && (w.mayRun || w.record.Finished()) {
		a.records[w.key] = w.record
	}
	return true
}

// placedHere returns a pod's row if it is placed on this node.
func (a *agent) placedHere(key string) (table.Row[*workload.Pod], bool) {
	row, ok := a.view.pods.Get(key)
	return row, ok && row.Value.Status.Node == a.node.cfg.Name
}

// closeAgent ends all runs, and waits for them. The node's context has ended, which closes their Kill.
func (a *agent) closeAgent() {
	a.mu.Lock()
	a.detach(ErrNodeClosed)
	a.mu.Unlock()
	a.wg.Wait()
}

// shutDownPods moves the pods that cannot outlive the node's program, and lets the others detach.
func (a *agent) shutDownPods(ctx context.Context) error {
	a.awaitResumedPods(ctx)
	err := a.evictPods(ctx, (*podWorker).endsWithNode)
	workers := a.listWorkers()
	a.mu.Lock()
	a.detach(ErrNodeClosed)
	a.mu.Unlock()
	var g errgroup.Group
	for _, w := range workers {
		g.Go(func() error {
			select {
			case <-w.done:
			case <-ctx.Done():
				return ctx.Err()
			}
			if w.record == nil || w.mayRun || w.record.Finished() {
				return nil
			}
			return a.writeWithinLease(ctx, func(ctx context.Context) (raftstore.Revision, error) { // it has not detached
				return a.node.Pods.Release(ctx, w.record, "node "+a.node.cfg.Name+" has shut down")
			})
		})
	}
	return errors.Join(err, g.Wait())
}

// awaitResumedPods gives the pods of an earlier program the time to reach Run. Until then they look as if they did not run.
func (a *agent) awaitResumedPods(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, a.node.timings.lease)
	defer cancel()
	for _, w := range a.listWorkers() {
		select {
		case <-w.resumed:
		case <-w.done:
		case <-ctx.Done():
		}
	}
}

func (a *agent) evictAllPods(ctx context.Context) error {
	return a.evictPods(ctx, func(*podWorker) bool { return true })
}

// evictPods stops the chosen pods in good order, and waits until they are gone.
func (a *agent) evictPods(ctx context.Context, chosen func(*podWorker) bool) error {
	var g errgroup.Group
	for _, w := range a.listWorkers() {
		row, here := a.placedHere(w.key)
		if !here || !chosen(w) {
			continue
		}
		g.Go(func() error {
			err := a.writeWithinLease(ctx, func(ctx context.Context) (raftstore.Revision, error) {
				return a.node.Pods.Evict(ctx, w.key, "node "+a.node.cfg.Name+" shuts down", raftstore.If(row.Value.PlacementFence()))
			})
			if err != nil && !errors.Is(err, raftstore.ErrConflict) {
				return err
			}
			// The majority may be lost meanwhile, as when all nodes are shut down at once.
			ctx, cancel := context.WithTimeout(ctx, row.Value.GracePeriod()+row.Value.StopDelay+2*a.node.cfg.Failover)
			defer cancel()
			select {
			case <-w.done:
				return nil
			case <-ctx.Done():
				return fmt.Errorf("cluster: stopping pod %s: %w", w.key, ctx.Err())
			}
		})
	}
	return g.Wait()
}

func (a *agent) writeWithinLease(ctx context.Context, write func(context.Context) (raftstore.Revision, error)) error {
	ctx, cancel := context.WithTimeout(ctx, 2*a.node.timings.lease)
	defer cancel()
	_, err := write(ctx)
	return err
}

// observeClaim removes the directory of a claim that was deleted. A claim that is merely missing keeps its data, since that is
// also how an emptied or restored store looks.
func (a *agent) observeClaim(c workload.Claim) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	if key := c.Key(); a.started && a.ctx.Err() == nil && !a.removing[key] && c.Status == (workload.ClaimStatus{Node: a.node.cfg.Name, Deleting: true}) {
		a.removing[key] = true
		a.wg.Go(func() { a.removeClaim(c) })
	}
	return nil
}

func (a *agent) removeClaim(c workload.Claim) {
	n, key := a.node, c.Key()
	for wait := 20 * time.Millisecond; retry.Sleep(a.ctx, wait); wait = min(2*wait, time.Second) {
		if a.view.pods.WaitRevision(a.ctx, n.Store.Revision()) != nil || a.isClaimInUse(c) {
			continue
		}
		err := os.RemoveAll(n.claimDir(key))
		if err == nil {
			_, err = n.Claims.Release(a.ctx, key, n.cfg.Name)
		}
		if err == nil {
			break
		}
		if a.ctx.Err() == nil {
			n.log.Warn("claim not removed", "claim", key, "error", err)
			retry.Sleep(a.ctx, time.Minute)
		}
	}
	_ = a.view.claims.WaitRevision(a.ctx, n.Store.Revision())
	a.mu.Lock()
	delete(a.removing, key)
	a.mu.Unlock()
	if row, ok := a.view.claims.Get(key); ok { // it has been put and deleted again meanwhile
		_ = a.observeClaim(row.Value)
	}
}

func (a *agent) isClaimInUse(c workload.Claim) bool {
	uses := func(p *workload.Pod) bool {
		return p != nil && p.Namespace == c.Namespace && slices.Contains(p.Claims, c.Name) && !p.Finished()
	}
	return slices.ContainsFunc(a.view.pods.By(workload.ByNode, a.node.cfg.Name), func(r table.Row[*workload.Pod]) bool { return uses(r.Value) }) ||
		slices.ContainsFunc(a.listWorkers(), func(w *podWorker) bool { return uses(w.currentPod()) })
}
