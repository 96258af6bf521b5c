package agent

import (
	"context"
	"fmt"
	"os"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/events"
	"github.com/clusterparts/clusterparts/cluster/internal/pressure"
	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/internal/rmtree"
)

// The node evicts for lack of room by its own decision. Killing the pod and removing its files need no store, which may
// be waiting for just that.

// eviction concerns the reconciler's present placement.
type eviction struct {
	placement uint64
	why       string
	freed     chan struct{}
	markFreed func()
}

// Evictable returns the pods whose eviction could make room. Of a finished pod only the files can go, and its log
// stays.
func (a *Agent) Evictable() (pods []pressure.Pod) {
	unmeasured := func() runner.Usage { return runner.Usage{} }
	a.mu.Lock()
	for key, p := range a.records {
		if p.Finished() && a.started {
			pods = append(pods, pressure.Pod{Pod: p, Dir: a.cfg.Dirs.Work(key), Usage: unmeasured})
		}
	}
	a.mu.Unlock()

	for _, rc := range a.listReconcilers() {
		rc.mu.Lock()
		p, run := rc.pod, rc.run
		rc.mu.Unlock()

		if p == nil || p.Finished() || rc.isEvicted(p) {
			continue
		}

		pod := pressure.Pod{Pod: p, Dir: a.cfg.Dirs.Of(rc.key), Volumes: a.cfg.Volumes(p), Usage: unmeasured}
		if run != nil {
			pod.Usage = run.Usage
		}

		pods = append(pods, pod)
	}

	return pods
}

// EvictForRoom kills one of the Evictable pods at once, and waits until its files are gone or ctx ends. why says what
// it has used.
func (a *Agent) EvictForRoom(ctx context.Context, p *workload.Pod, why string) {
	work := a.cfg.Dirs.Work(p.Key())
	a.mu.Lock()
	rc := a.reconcilers[p.Key()]
	if p.Finished() && a.records[p.Key()] == p {
		// Under the lock, since the next pod with that key gets the same directory.
		if os.Rename(work, work+".discarded") != nil { // as on a full disk
			a.removeFiles(p.Key(), work)
		}
	}
	a.mu.Unlock()

	if rc == nil || p.Finished() {
		a.removeFiles(p.Key(), work+".discarded")
		return
	}

	e := &eviction{placement: p.Status.Placement, freed: make(chan struct{})}
	e.why, e.markFreed = "node "+a.cfg.Node+" is short of room, and "+why, sync.OnceFunc(func() { close(e.freed) })
	rc.mu.Lock()

	current := rc.pod != nil && rc.pod.Status.Placement == p.Status.Placement
	if current {
		rc.eviction.Store(e)
	}
	rc.mu.Unlock()

	if !current {
		return
	}

	a.evictions.Add(1)
	rc.reconsider()
	select {
	case <-e.freed:
	case <-ctx.Done():
	}
}

// Counts returns how many pods have been restarted, and how many evicted for lack of room.
func (a *Agent) Counts() (restarts, evictions uint64) { return a.restarts.Load(), a.evictions.Load() }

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

// obeyEviction fails a pod that is never to run again, so that a Job counts it. Any other pod moves.
func (rc *reconciler) obeyEviction(p *workload.Pod) {
	e := rc.eviction.Load()
	rc.stopLeftover(p)
	if rc.mayRun || !rc.undo(p, whenStopped) { // first, since the directory may have a mount in it
		return
	}

	rc.removeVolumes()
	rc.agent.removeFiles(rc.key, rc.agent.cfg.Dirs.Work(rc.key))
	e.markFreed()
	if p.Restart != workload.Never || rc.record == nil {
		ctx, cancel := rc.whileVerdict(p, evicted)
		defer cancel()
		rc.awaitConditions(ctx)
		rc.moveAway(ctx, p, e.why, func(s *workload.PodStatus) { s.Evictions++ })
		return
	}

	rc.recordEnd(workload.Failed, &workload.Exit{
		Code:    137,
		Reason:  "Evicted",
		Message: events.Shorten("Evicted: " + e.why),
		Time:    time.Now().UTC(),
	})
}

// awaitConditions returns when the node's row has its shortage, or ctx has ended. The scheduler sees a pod without a
// node only after all earlier changes of nodes, so it does not send the pod back.
func (rc *reconciler) awaitConditions(ctx context.Context) {
	wait := retry.Backoff{First: 20 * time.Millisecond, Max: rc.agent.cfg.Timings.Lease}
	for rc.agent.cfg.WriteConditions(ctx) != nil && retry.Sleep(ctx, wait.Next()) {
		rc.log.Debug("the conditions of the node are not stored", "pod", rc.key) // the heartbeat says why
	}
}

// delayEvicted is the first step. The pod will probably do the same to this node, and must not keep all of them short
// of room.
func (rc *reconciler) delayEvicted(ctx context.Context, r *runner.Running) error {
	if r.Status.Evictions <= 0 || len(r.Status.Addrs) > 0 {
		return nil
	}

	delay := min(10*time.Second<<min(r.Status.Evictions-1, 5), 5*time.Minute)
	rc.changeStatus(func(s *workload.PodStatus) {
		s.Message = fmt.Sprintf("it waits %v, since it was evicted for using too much disk or memory (eviction %d)",
			delay, s.Evictions)
	})

	retry.Sleep(ctx, delay)
	return nil
}
