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

// eviction concerns the worker's present placement.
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

	for _, w := range a.listWorkers() {
		w.mu.Lock()
		p, run := w.pod, w.run
		w.mu.Unlock()

		if p == nil || p.Finished() || w.isEvicted(p) {
			continue
		}

		pod := pressure.Pod{Pod: p, Dir: a.cfg.Dirs.Of(w.key), Volumes: a.cfg.Volumes(p), Usage: unmeasured}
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
	w := a.workers[p.Key()]
	if p.Finished() && a.records[p.Key()] == p {
		// Under the lock, since the next pod with that key gets the same directory.
		if os.Rename(work, work+".discarded") != nil { // as on a full disk
			a.removeFiles(p.Key(), work)
		}
	}
	a.mu.Unlock()

	if w == nil || p.Finished() {
		a.removeFiles(p.Key(), work+".discarded")
		return
	}

	e := &eviction{placement: p.Status.Placement, freed: make(chan struct{})}
	e.why, e.markFreed = "node "+a.cfg.Node+" is short of room, and "+why, sync.OnceFunc(func() { close(e.freed) })
	w.mu.Lock()

	current := w.pod != nil && w.pod.Status.Placement == p.Status.Placement
	if current {
		w.eviction.Store(e)
	}
	w.mu.Unlock()

	if !current {
		return
	}

	a.evictions.Add(1)
	w.reconsider()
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

func (w *worker) isEvicted(p *workload.Pod) bool {
	e := w.eviction.Load()
	return e != nil && e.placement == p.Status.Placement
}

// forgetEviction is called between two placements.
func (w *worker) forgetEviction() {
	if e := w.eviction.Swap(nil); e != nil {
		e.markFreed()
	}
}

// obeyEviction fails a pod that is never to run again, so that a Job counts it. Any other pod moves.
func (w *worker) obeyEviction(p *workload.Pod) {
	e := w.eviction.Load()
	w.stopLeftover(p)
	if w.mayRun || !w.undo(p, whenStopped) { // first, since the directory may have a mount in it
		return
	}

	w.agent.removeFiles(w.key, w.agent.cfg.Dirs.Work(w.key))
	e.markFreed()
	if p.Restart != workload.Never || w.record == nil {
		ctx, cancel := w.whileVerdict(p, evicted)
		defer cancel()
		w.awaitConditions(ctx)
		w.moveAway(ctx, p, e.why, func(s *workload.PodStatus) { s.Evictions++ })
		return
	}

	w.recordEnd(workload.Failed, &workload.Exit{
		Code:    137,
		Reason:  "Evicted",
		Message: events.Shorten("Evicted: " + e.why),
		Time:    time.Now().UTC(),
	})
}

// awaitConditions returns when the node's row has its shortage, or ctx has ended. The scheduler sees a pod without a
// node only after all earlier changes of nodes, so it does not send the pod back.
func (w *worker) awaitConditions(ctx context.Context) {
	wait := retry.Backoff{First: 20 * time.Millisecond, Max: w.agent.cfg.Timings.Lease}
	for w.agent.cfg.WriteConditions(ctx) != nil && retry.Sleep(ctx, wait.Next()) {
		w.log.Debug("the conditions of the node are not stored", "pod", w.key) // the heartbeat says why
	}
}

// delayEvicted is the first step. The pod will probably do the same to this node, and must not keep all of them short
// of room.
func (w *worker) delayEvicted(ctx context.Context, r *runner.Running) error {
	if r.Status.Evictions <= 0 || len(r.Status.Addrs) > 0 {
		return nil
	}

	delay := min(10*time.Second<<min(r.Status.Evictions-1, 5), 5*time.Minute)
	w.changeStatus(func(s *workload.PodStatus) {
		s.Message = fmt.Sprintf("it waits %v, since it was evicted for using too much disk or memory (eviction %d)",
			delay, s.Evictions)
	})

	retry.Sleep(ctx, delay)
	return nil
}
