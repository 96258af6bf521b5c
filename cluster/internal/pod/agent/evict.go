package agent

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/base/cause"
	"github.com/clusterparts/clusterparts/cluster/internal/base/evictions"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/pressure"
	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/internal/rmtree"
)

// The node evicts for lack of room, and for a limit on disk, by its own decision. Killing the pod and removing its
// files need no store, which may be waiting for just that.

// eviction concerns the reconciler's present placement.
type eviction struct {
	placement  uint64
	why        evictions.Reason
	isForLimit bool // the pod is over a limit of its own, whatever room the node has
	freed      chan struct{}
	markFreed  func()
}

// Evictable returns the pods whose eviction could make room.
func (a *Agent) Evictable() (pods []pressure.Pod) {
	unmeasured := func() runner.Usage { return runner.Usage{} }
	for _, rc := range a.listReconcilers() {
		rc.mu.Lock()
		p, run := rc.pod, rc.run
		rc.mu.Unlock()

		if p == nil || p.Finished() || rc.isEvicted(p) {
			continue
		}

		pod := pressure.Pod{
			Pod:     rc.withGrantedSize(p),
			Account: a.disk.Find(rc.key),
			Usage:   unmeasured,
		}
		if run != nil {
			pod.Usage = run.Usage
		}

		pods = append(pods, pod)
	}

	return pods
}

// EvictForRoom kills one of the Evictable pods at once, and waits until its files are gone or ctx ends. why says what
// it has used.
func (a *Agent) EvictForRoom(ctx context.Context, p *workload.Pod, why evictions.Reason) {
	why.Message = "node " + a.cfg.Node + " is short of room, and " + why.Message
	e := newEviction(p.Status.Placement, why)
	if !a.beginEviction(p.Key(), e) {
		return
	}

	select {
	case <-e.freed:
	case <-ctx.Done():
	}
}

// evictForLimit kills a pod that is over a limit on disk.
func (a *Agent) evictForLimit(key string, placement uint64, why evictions.Reason) {
	e := newEviction(placement, why)
	e.isForLimit = true
	if a.beginEviction(key, e) {
		a.cfg.Logger.Warn("pod is evicted", "pod", key, "reason", why.Message)
	}
}

func newEviction(placement uint64, why evictions.Reason) *eviction {
	e := &eviction{placement: placement, why: why, freed: make(chan struct{})}
	e.markFreed = sync.OnceFunc(func() { close(e.freed) })
	return e
}

// beginEviction reports whether the placement is the present one, and had not been evicted yet.
func (a *Agent) beginEviction(key string, e *eviction) bool {
	a.mu.Lock()
	rc := a.reconcilers[key]
	a.mu.Unlock()

	if rc == nil {
		return false
	}

	rc.mu.Lock()
	isNew := rc.pod != nil && rc.pod.Status.Placement == e.placement && !rc.pod.Finished() && !rc.isEvicted(rc.pod)
	if isNew {
		rc.eviction.Store(e)
	}
	rc.mu.Unlock()

	if isNew {
		a.evictions[e.why.Signal].Add(1)
		rc.reconsider()
	}

	return isNew
}

// Counts returns how many pods have been restarted, and how many evicted for lack of room or for a limit on disk.
func (a *Agent) Counts() (restarts, evicted uint64) { return a.restarts.Load(), a.evictions.Total() }

// Evictions returns the counts by signal.
func (a *Agent) Evictions() *evictions.Counts { return &a.evictions }

func (a *Agent) removeFiles(key, dir string) {
	if err := rmtree.Remove(dir); err != nil {
		a.cfg.Logger.Warn("the files of a pod are not removed", "pod", key, "error", err)
	}
}

// removeVolumes frees the pod's own volumes, such as an emptyDir. The pod must have stopped for good, and its steps be
// undone. Claims and paths of the machine lie elsewhere.
func (rc *reconciler) removeVolumes() {
	rc.agent.removeFiles(rc.key, rc.agent.cfg.Dirs.Volumes(rc.key))
}

func (rc *reconciler) isEvicted(p *workload.Pod) bool {
	e := rc.eviction.Load()
	return e != nil && e.placement == p.Status.Placement
}

// forgetEviction is called between two placements.
func (rc *reconciler) forgetEviction() {
	if e := rc.eviction.Swap(nil); e != nil {
		e.markFreed()
	}
}

// failsPod is true of a pod that is never to run again, so that a Job counts it. A pod that is over its limit would be
// so on any node, so it fails too, unless its set has to keep it running. So does a pod that Kubernetes would
// keep as Evicted, and one that keeps its files. Any other pod moves.
func (e *eviction) failsPod(p *workload.Pod, hasBegun bool) bool {
	if endsWithPlacement(p) || p.KeepFiles {
		return true
	}
	return hasBegun && (p.Restart == workload.Never || e.isForLimit && !isKeptRunning(p))
}

func (rc *reconciler) obeyEviction(p *workload.Pod) {
	e := rc.eviction.Load()
	rc.stopLeftover(p)
	if rc.mayRun || !rc.undo(p, whenStopped) { // first, since the directory may have a mount in it
		return
	}

	if !p.KeepFiles {
		rc.removeVolumes()
		rc.agent.removeFiles(rc.key, rc.agent.cfg.Dirs.Work(rc.key))
	}

	e.markFreed()
	if !e.failsPod(p, rc.record != nil) {
		ctx, cancel := rc.whileVerdict(p, evicted)
		defer cancel()
		rc.awaitConditions(ctx)
		rc.moveAway(ctx, p, e.why.Message, func(s *workload.PodStatus) { s.Evictions++ })
		return
	}

	rc.changeStatus(func(s *workload.PodStatus) { s.Evicted = !e.isForLimit }) // a limit is no disruption
	rc.failStopped(p, cause.Evicted, "Evicted", "Evicted: "+e.why.Message)
}

// awaitConditions returns when the node's row has its shortage, or ctx has ended. The scheduler sees a pod without a
// node only after all earlier changes of nodes, so it does not send the pod back.
func (rc *reconciler) awaitConditions(ctx context.Context) {
	wait := retry.Backoff{First: 20 * time.Millisecond, Max: rc.agent.cfg.Timings.Lease}
	for rc.agent.cfg.WriteConditions(ctx) != nil && wait.Wait(ctx) {
		rc.log.Debug("the conditions of the node are not stored", "pod", rc.key) // the heartbeat says why
	}
}

// delayEvicted is the first step. The pod will probably do the same to this node, and must not keep all of them short
// of room.
func (rc *reconciler) delayEvicted(ctx context.Context, r *runner.Running) error {
	if r.Status.Evictions <= 0 || len(r.Status.Addrs) > 0 {
		return nil
	}

	delay := 10 * time.Second
	if !pressure.IsCritical(&r.Pod) { // other pods may need a critical one
		delay = min(delay<<min(r.Status.Evictions-1, 5), 5*time.Minute)
	}

	rc.changeStatus(func(s *workload.PodStatus) {
		s.Cause = cause.Waiting
		s.Message = fmt.Sprintf("it waits %v, since it was evicted for using too much disk or memory (eviction %d)",
			delay, s.Evictions)
	})

	retry.Sleep(ctx, delay)
	return nil
}
