package agent

import (
	"context"
	"errors"
	"reflect"
	"slices"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/base/cause"
	"github.com/clusterparts/clusterparts/cluster/internal/base/mirror"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/retry"
)

// A pod's status is written beside its life, never in its way: without a majority, pods still run, fail and restart.

func (rc *reconciler) currentStatus() workload.PodStatus {
	rc.mu.Lock()
	defer rc.mu.Unlock()
	return rc.status
}

// changeStatus changes what the node knows of the pod, and sees to it that the row follows.
func (rc *reconciler) changeStatus(change func(*workload.PodStatus)) {
	rc.mu.Lock()
	defer rc.mu.Unlock()
	rc.reported = false
	change(&rc.status)
	rc.status.Cause = cause.UnlessLone(rc.status.Cause, rc.status.Message)

	if !rc.reporting && rc.rowLags() {
		rc.reporting = true
		rc.agent.wg.Go(rc.reportStatus) // the reconciler has a placement, so the group is not at zero
	}
}

// CopyNodeFields copies the fields that a pod's node is the author of.
func CopyNodeFields(to *workload.PodStatus, from workload.PodStatus) {
	to.Phase, to.Addrs, to.Ports, to.Restarts, to.Exit = from.Phase, from.Addrs, from.Ports, from.Restarts, from.Exit
	to.HostAddrs = from.HostAddrs
	to.Unenforced = from.Unenforced
	to.Containers = from.Containers
	to.Debug = from.Debug
	to.Started = from.Started
	to.ImageID = from.ImageID
	to.Reason = from.Reason
	to.AwaitsStartup = from.AwaitsStartup
	to.Evicted = to.Evicted || isFailedByEviction(&from)
	to.Outcome = from.Outcome

	to.Ready, to.ReadySince = from.Ready, from.ReadySince
	if to.Stop == "" { // otherwise the message says why it stops
		to.Cause, to.Message = from.Cause, from.Message
	}

	to.Evictions, to.Unfit = from.Evictions, from.Unfit
	copyResizeReport(to, from)
	copyPauseReport(to, from)
}

func isFailedByEviction(s *workload.PodStatus) bool { return s.Evicted && s.Phase == workload.Failed }

// rowLags reports whether there is something to write. The caller holds mu.
func (rc *reconciler) rowLags() bool {
	if rc.pod == nil || rc.agent.cfg.LeaseEnd().IsZero() { // without a lease the leader's word on readiness stands
		return false
	}

	row, here := rc.agent.pods.Get(rc.key)
	if !here || row.Value.Status.Placement != rc.pod.Status.Placement || row.Value.Finished() {
		return false
	}

	stored := &row.Value.Status
	hasFinished := rc.status.Phase == workload.Succeeded || rc.status.Phase == workload.Failed
	if stored.Stop != "" && !hasFinished && (rc.run == nil || !showsStop(stored)) {
		return false // its release follows
	}

	if len(row.Value.ReadinessGates) > 0 {
		stored = new(withoutGates(*stored))
		stored.ReadySince = rc.status.ReadySince // the row's counts from when the gates opened
	}

	if rc.status.Pause != nil || rc.agent.unready.has(rc.pod) {
		return !hasNodeFields(stored, new(rc.showHalt(rc.pod, showPause(rc.status))))
	}
	return !hasNodeFields(stored, &rc.status)
}

// withoutGates returns a stored status with the readiness that the node has reported.
func withoutGates(s workload.PodStatus) workload.PodStatus {
	if s.AwaitsGates && s.ContainersReady() {
		s.Ready, s.Cause, s.Message = true, "", ""
	}
	return s
}

// hasNodeFields reports whether CopyNodeFields would change nothing. It is asked after each probe, so it avoids
// garbage.
func hasNodeFields(to, from *workload.PodStatus) bool {
	return to.Phase == from.Phase && to.Ready == from.Ready && to.ReadySince.Equal(from.ReadySince) &&
		(to.Stop != "" || to.Message == from.Message && to.Cause == from.Cause) && to.Restarts == from.Restarts &&
		to.Evictions == from.Evictions && hasResizeReport(to, from) && to.ImageID == from.ImageID &&
		slices.Equal(to.Addrs, from.Addrs) && slices.Equal(to.Unenforced, from.Unenforced) &&
		slices.Equal(to.Unfit, from.Unfit) && hasPauseReport(to, from) && slices.Equal(to.HostAddrs, from.HostAddrs) &&
		to.Started.Equal(from.Started) && to.Reason == from.Reason && reflect.DeepEqual(to.Debug, from.Debug) &&
		slices.Equal(to.Ports, from.Ports) && reflect.DeepEqual(to.Exit, from.Exit) &&
		to.AwaitsStartup == from.AwaitsStartup && (to.Evicted || !isFailedByEviction(from)) &&
		to.Outcome == from.Outcome && reflect.DeepEqual(to.Containers, from.Containers)
}

// report stores what the node knows when the row is read. What it knew before could undo a write that has overtaken
// this one.
func (rc *reconciler) report(ctx context.Context, p *workload.Pod) error {
	return rc.agent.cfg.Reports.Report(ctx, p, func(s *workload.PodStatus) {
		if status := rc.currentStatus(); status.Placement == p.Status.Placement {
			CopyNodeFields(s, rc.showHalt(p, showPause(status)))
		}
	})
}

func (rc *reconciler) reportStatus() {
	ctx := rc.agent.ctx
	backoff := retry.Backoff{First: 20 * time.Millisecond, Max: rc.agent.cfg.Timings.Lease}
	for wait := time.Duration(0); ; {
		alive := wait == 0 && ctx.Err() == nil || retry.Sleep(ctx, wait)
		rc.mu.Lock()
		p := rc.pod

		// A server drops the fields that its release does not know, so the row may lag for good.
		rc.reporting = alive && (wait > 0 || !rc.reported) && rc.rowLags()
		rc.reported = true
		lags := rc.reporting
		rc.mu.Unlock()

		if !lags {
			return
		}

		err := rc.report(ctx, p)
		if err == nil || errors.Is(err, workload.ErrMoved) {
			backoff.Reset()
			wait, err = 0, rc.agent.pods.CatchUp(ctx, 0)
		}

		if err != nil && ctx.Err() == nil {
			wait = retry.Jitter(backoff.Next())
			rc.log.Warn("the status of a pod is not stored", "pod", rc.key, "error", err)
		}
	}
}

// ListMisjudged returns the pods whose row is wrong about their readiness or its reason, with that put right.
func (a *Agent) ListMisjudged() (pods []mirror.Row[workload.Pod]) {
	for _, rc := range a.listReconcilers() {
		row, here := a.pods.Get(rc.key)
		s := showPause(rc.currentStatus())
		if !here || row.Value.Status.Placement != s.Placement {
			continue
		}

		if stored := withoutGates(row.Value.Status); stored.Ready != s.Ready || stored.Message != s.Message {
			p := *row.Value
			p.Status.AwaitsGates = s.Ready && len(p.ClosedReadinessGates()) > 0
			p.Status.Ready = s.Ready && !p.Status.AwaitsGates
			p.Status.Cause, p.Status.Message = s.Cause, s.Message
			pods = append(pods, mirror.Row[workload.Pod]{Value: p, Revision: row.Revision})
		}
	}

	return pods
}
