package agent

import (
	"context"
	"fmt"
	"runtime/debug"
	"slices"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/base/cause"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/podrun"
	"github.com/clusterparts/clusterparts/cluster/internal/rows/events"
	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/chans"
	"github.com/clusterparts/clusterparts/internal/retry"
)

// AddStep adds a step after the others. It is called before Start.
func (a *Agent) AddStep(s runner.Step) {
	added := step{when: whenStopped}
	if s.Prepare != nil {
		added.prepare = func(rc *reconciler, ctx context.Context, r *runner.Running) error {
			return rc.prepareAdded(ctx, s, r)
		}
	}
	if s.Undo != nil || s.RemoveFiles != nil {
		added.undo = func(rc *reconciler, p *workload.Pod) error { return rc.undoAdded(s, *p) }
	}

	a.steps, a.added = append(a.steps, added), append(a.added, s)
}

// prepareAdded names the step in the pod's status only once it is slow, since each message is a write. The error of the
// last attempt says more, and stays.
func (rc *reconciler) prepareAdded(ctx context.Context, s runner.Step, r *runner.Running) error {
	if !rc.attempts.stepFailed {
		defer rc.sayIfSlow("it waits for: " + s.Name)()
	}

	err := rc.callStep(s, func() error { return s.Prepare(ctx, r) })
	if err != nil {
		return fmt.Errorf("%s: %w", s.Name, err)
	}

	return nil
}

// say gives the pod a message about a wait in which nothing has failed, or with "" takes the message away.
func (rc *reconciler) say(message string) {
	rc.changeStatus(func(s *workload.PodStatus) { s.Cause, s.Message = cause.Waiting, events.Shorten(message) })
}

// sayIfSlow gives the pod a message after a second, until done is called.
func (rc *reconciler) sayIfSlow(message string) (done func()) {
	said := make(chan struct{})
	slow := time.AfterFunc(time.Second, func() {
		defer close(said)
		rc.say(message)
	})

	return func() {
		if !slow.Stop() {
			<-said
			rc.say("")
		}
	}
}

// undoAdded gives up only when the agent stops, since removing a directory under a mount that is left would destroy
// data.
func (rc *reconciler) undoAdded(s runner.Step, p workload.Pod) (err error) {
	rc.changeStatus(func(s *workload.PodStatus) { s.Ready = false })
	p.Status = rc.currentStatus()
	fate, began := rc.judgeFiles(&p), time.Now()

	ctx, stopWatching := rc.watchForHang()
	defer func() {
		stopWatching()
		rc.gaveUp = err != nil && time.Since(began) >= min(rc.agent.cfg.Timings.Lease, hangPatience)

		select {
		case <-rc.stuck:
		default:
		}
	}()

	for wait := (retry.Backoff{First: 100 * time.Millisecond, Max: time.Minute}); ; {
		err := rc.callStep(s, func() error { return podrun.Undo(ctx, s, p, fate) })
		if err == nil || ctx.Err() != nil {
			return err
		}

		rc.log.Warn("a step is not undone for a pod", "step", s.Name, "pod", rc.key, "error", err)
		rc.explainWait(fmt.Sprintf("it waits for a step to be undone: %s: %v", s.Name, err))
		rc.releaseFromFailedDisk(&p)
		if time.Since(began) > rc.agent.cfg.Timings.Lease {
			chans.Signal(rc.stuck)
		}

		if !retry.Sleep(rc.agent.ctx, wait.Next()) {
			return err
		}
	}
}

// hangPatience is how long undoing a step may take before Shutdown leaves it to the next node process.
const hangPatience = 10 * time.Second

// watchForHang returns the context for undoing a step. It ends at Close, and after hangPatience also at Shutdown.
func (rc *reconciler) watchForHang() (_ context.Context, stop func()) {
	ctx, cancel := context.WithCancel(rc.agent.open)
	ended := make(chan struct{})
	watch := time.AfterFunc(hangPatience, func() {
		defer close(ended)
		chans.Signal(rc.stuck)

		select {
		case <-rc.agent.ctx.Done():
			cancel()
		case <-ctx.Done():
		}
	})

	return ctx, func() {
		cancel()
		if !watch.Stop() {
			<-ended
		}
	}
}

// releaseFromFailedDisk tells the store that a pod has stopped although its steps are not undone, which they may never
// be. A pod with a driver's volume has to wait, since another node would take a volume that is still mounted here.
func (rc *reconciler) releaseFromFailedDisk(p *workload.Pod) {
	cfg := &rc.agent.cfg
	if !cfg.DiskHasFailed() || rc.mayRun || rc.judgePlacement(p) != stopInOrder {
		return
	}

	dirs := cfg.Volumes(p)
	if slices.ContainsFunc(p.Claims, func(claim string) bool { return dirs[claim] == "" }) {
		return
	}

	if err := rc.agent.release(rc.agent.ctx, p, ""); err != nil { // the next attempt to undo tries again
		rc.log.Warn("the end of a pod is not stored", "pod", rc.key, "error", err)
	}
}

// callStep turns a panic into an error. The stack goes to the node's log, since the error is shown in the pod's status.
func (rc *reconciler) callStep(s runner.Step, call func() error) (err error) {
	defer func() {
		if p := recover(); p != nil {
			err = fmt.Errorf("panic: %v", p)
			rc.log.Error("a step has panicked",
				"step", s.Name, "pod", rc.key, "panic", p, "stack", string(debug.Stack()))
		}
	}()
	return call()
}

// explainWait says why nothing runs, even where the status is not the reconciler's to write: to a pod that is stopping,
// or to the next one with its key. It is tried once.
func (rc *reconciler) explainWait(why string) {
	ctx, cancel := context.WithTimeout(rc.agent.ctx, rc.agent.cfg.Timings.Lease)
	defer cancel()
	why = events.Shorten(why)
	explain := func(s *workload.PodStatus) { s.Ready, s.Cause, s.Message = false, cause.Waiting, why }
	rc.changeStatus(explain)
	if row, here := rc.agent.pods.Get(rc.key); here && row.Value.Status.Message != why {
		_ = rc.agent.cfg.Reports.Report(ctx, row.Value, explain)
	}
}
