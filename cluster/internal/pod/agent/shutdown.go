package agent

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/clusterparts/clusterparts/cluster/internal/pod/podrun"
	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/retry"
)

// Close ends all runs at once, and waits for them.
func (a *Agent) Close() {
	a.mu.Lock()
	a.detach(runner.ErrNodeClosed)
	a.close()
	a.mu.Unlock()
	a.wg.Wait()
	a.disk.Close()
}

// Shutdown moves the pods that cannot outlive the node process, and lets the others detach.
func (a *Agent) Shutdown(ctx context.Context) error {
	a.awaitResumedPods(ctx)
	err := a.evictPods(ctx, (*reconciler).endsWithNode, false)
	reconcilers := a.listReconcilers()
	a.mu.Lock()
	a.detach(runner.ErrNodeClosed)
	a.mu.Unlock()

	var g errgroup.Group
	for _, rc := range reconcilers {
		g.Go(func() error {
			select {
			case <-rc.done:
			case <-ctx.Done():
				return ctx.Err()
			}

			if rc.gaveUp {
				return errNotUndone(rc.key)
			}
			if rc.record == nil || rc.mayRun || rc.record.Finished() || a.halted.has(rc.record) {
				return nil
			}
			if a.keepsWhileIdle(rc.record) {
				return nil
			}
			if !rc.undo(rc.record, whenStopped) { // it has not detached
				return errNotUndone(rc.key)
			}

			return a.tellCluster(ctx, func(ctx context.Context) error {
				return a.release(ctx, rc.record, "node "+a.cfg.Node+" has shut down")
			})
		})
	}

	return errors.Join(err, g.Wait())
}

// GiveUpOnCluster tells Shutdown that no write will succeed any more. Pods that are already stopping keep their grace
// periods. Their rows stay as they are, for the next node process.
func (a *Agent) GiveUpOnCluster() { a.giveUp() }

// tellCluster makes a write of a shutdown. One that GiveUpOnCluster has ended is no failure.
func (a *Agent) tellCluster(ctx context.Context, write func(context.Context) error) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(a.heard, cancel)()

	if err := write(ctx); a.heard.Err() == nil {
		return err
	}
	return nil
}

func errNotUndone(pod string) error {
	return fmt.Errorf("cluster: pod %s stays on the node, since a step is not undone", pod)
}

// keepsWhileIdle reports whether a pod waits for the next node process even if none of its containers runs, as during a
// pull or a backoff. An eviction would delete it, which a Job counts as a failure.
func (a *Agent) keepsWhileIdle(p *workload.Pod) bool {
	return p.KeepFiles || a.cfg.RunsImages && endsWithPlacement(p) && !p.AtMostOne
}

// awaitResumedPods gives the pods of an earlier node process the time to reach Run. Only then is it known which of them
// end with the node.
func (a *Agent) awaitResumedPods(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, a.cfg.Timings.Lease)
	defer cancel()
	for _, rc := range a.listReconcilers() {
		select {
		case <-rc.resumed:
		case <-rc.done:
		case <-ctx.Done():
		}
	}
}

// EvictAll stops all pods in good order, and waits until they are gone.
func (a *Agent) EvictAll(ctx context.Context) error {
	return a.evictPods(ctx, func(*reconciler) bool { return true }, true)
}

// evictPods stops the chosen pods in good order, and waits until they are gone. Without awaitsStuck, it gives up on
// a pod whose steps are not undone, which the next node process can go on with.
func (a *Agent) evictPods(ctx context.Context, chosen func(*reconciler) bool, awaitsStuck bool) error {
	var g errgroup.Group
	for _, rc := range a.listReconcilers() {
		row, here := a.pods.Get(rc.key)
		if !here || !chosen(rc) || row.Value.Finished() && rc.keepsFiles(row.Value) {
			continue
		}

		g.Go(func() error {
			writing, stop := context.WithTimeout(ctx, 2*a.cfg.Timings.Lease)
			defer stop()

			err := a.tellCluster(retry.HideDeadline(writing), func(ctx context.Context) error {
				return a.cfg.Reports.Evict(ctx, row.Value, "node "+a.cfg.Node+" shuts down")
			})
			if err != nil {
				return err
			}

			// The majority may be lost meanwhile, as when all nodes are shut down at once.
			ctx, cancel := context.WithTimeout(ctx,
				row.Value.GracePeriod()+MinGrace+row.Value.StopDelay+2*a.cfg.Timings.Failover)
			defer cancel()

			stuck := rc.stuck
			if awaitsStuck {
				stuck = nil
			}

			select {
			case <-stuck: // it may yet end, or else Shutdown reports it
				return nil
			case <-rc.done:
				return nil
			case <-rc.holding:
				return nil
			case <-a.heard.Done():
				return rc.awaitStoppingRun(ctx)
			case <-ctx.Done():
				return fmt.Errorf("cluster: stopping pod %s: %w", rc.key, ctx.Err())
			}
		})
	}

	return g.Wait()
}

// awaitStoppingRun waits until the pod's run has ended, if the pod has been told to stop.
func (rc *reconciler) awaitStoppingRun(ctx context.Context) error {
	isStopping := func(p *workload.Pod) bool { return rc.judgePlacement(p).endsRuns() }
	for rc.runsPod(isStopping) {
		if !retry.Sleep(ctx, 20*time.Millisecond) {
			return fmt.Errorf("cluster: stopping pod %s: %w", rc.key, ctx.Err())
		}
	}
	return nil
}

// release gives up where the cluster has no majority.
func (a *Agent) release(ctx context.Context, p *workload.Pod, why string) error {
	ctx, cancel := context.WithTimeout(ctx, 2*a.cfg.Timings.Lease)
	defer cancel()
	_, err := a.cfg.Reports.Release(retry.HideDeadline(ctx), p, why)
	return err
}

// Clear ends the pods that a closed agent has left running and undoes the added steps of all, as the end of the machine
// would. After an error a pod's directory may have a mount in it.
func (a *Agent) Clear() error {
	killed := a.killDetached()
	if len(killed)+len(a.added) == 0 {
		return nil
	}

	records, err := a.cfg.Dirs.Load(a.cfg.Logger)
	for key, p := range records {
		fate := podrun.RemoveFiles
		if p.KeepFiles {
			fate = podrun.KeepFiles
		}

		var undoErr error
		for _, s := range slices.Backward(a.added) {
			if undoErr == nil {
				undoErr = retry.CatchPanic(func() error { return podrun.Undo(context.Background(), s, *p, fate) })
			}
		}

		if undoErr != nil {
			err = errors.Join(err, fmt.Errorf("cluster: undoing a step of pod %s: %w", key, undoErr))
		} else if killed[key] != nil && !p.Finished() && !p.KeepFiles {
			_ = a.cfg.Dirs.Remove(key) // if it stays, the next node finds the pod gone
		}
	}

	return err
}

func (a *Agent) killDetached() map[string]*workload.Pod {
	a.mu.Lock()
	records := a.records
	a.records = nil
	a.mu.Unlock()

	ctx, cancel := context.WithCancel(context.Background())
	cancel()

	var wg sync.WaitGroup
	for _, p := range records {
		if p.Finished() {
			continue
		}

		wg.Go(func() {
			r, call := bindRunner(a.cfg.Run, *a.describe(p))
			r.Resumed, r.Kill = true, ctx.Done()
			run := a.runs.Begin(ctx, r, a.cfg.Logs.Writer(p))
			newReconciler(a, p.Key(), p).offerGroup(run, func() {})
			_ = call(ctx) // it can only say how the pod ended
			run.End()
			a.cfg.Files.Release(p)
		})
	}

	wg.Wait()
	return records
}
