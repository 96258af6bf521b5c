package agent

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/base/cause"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/podrun"
	"github.com/clusterparts/clusterparts/cluster/internal/rows/events"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/chans"
	"github.com/clusterparts/clusterparts/internal/retry"
)

// A pod has a goroutine for resizing only while there is something to do. That goroutine says whether the node could
// apply a wanted size, and brings the runs to the granted one. A run that begins takes the granted size by itself.

// resizing is the part of a reconciler for that, under the reconciler's lock.
type resizing struct {
	wake    chan struct{} // nil unless the goroutine runs
	record  *sizeRecord   // nil until it is needed
	hurried uint64        // the last generation of endBackoffs
	restart func()        // ends the pod's present run, so that the next one has the granted size
}

const (
	reasonResized = "Resized"
	// resizeTimeout bounds the calls of a runner in one attempt.
	resizeTimeout = 30 * time.Second
)

var (
	errResized = cause.Errorf(cause.PlannedRestart, "it was resized, and asks for a restart then")
	// errUnsettled is no failure: a run is starting or stopping, and is looked at again.
	errUnsettled = errors.New("a container is starting or stopping")
)

// sizedRun is the present run of a container.
type sizedRun struct {
	name       string
	run        *podrun.Run
	restart    func()
	mayRestart bool
}

// followResize is called when the pod's row has changed, or a run has begun.
func (rc *reconciler) followResize() {
	if row, here := rc.agent.pods.Get(rc.key); !here || row.Value.Status.Resize == nil {
		return
	}

	rc.mu.Lock()
	defer rc.mu.Unlock()

	if rc.resizing.wake != nil {
		chans.Signal(rc.resizing.wake)
	} else if rc.pod != nil { // so the agent's group is not at zero
		rc.resizing.wake = make(chan struct{}, 1)
		rc.agent.wg.Go(func() { rc.keepAttempting(&rc.resizing.wake, 5*time.Second, rc.attemptResize) })
	}
}

// keepAttempting calls attempt until that is done, and no signal is left in the channel. It then clears the channel's
// field under the reconciler's lock.
func (rc *reconciler) keepAttempting(field *chan struct{}, longest time.Duration, attempt func(context.Context) bool) {
	ctx, wake := rc.agent.ctx, *field
	for pause := (retry.Backoff{First: 20 * time.Millisecond, Max: longest}); ; {
		if ctx.Err() == nil && !attempt(ctx) {
			sleepUnless(ctx, pause.Next(), wake)
			continue
		}

		rc.mu.Lock()
		select {
		case <-wake:
			rc.mu.Unlock()
		default:
			*field = nil
			rc.mu.Unlock()
			return
		}
	}
}

// attemptResize reports whether nothing is left to do.
func (rc *reconciler) attemptResize(ctx context.Context) (isDone bool) {
	rc.mu.Lock()
	p, before := rc.pod, resizeReportOf(&rc.status)
	rc.mu.Unlock()

	if p == nil {
		return true
	}

	row := rc.liveRow(p)
	if row == nil || row.Finished() || row.Status.Resize == nil {
		return true
	}

	ctx, cancel := context.WithTimeout(ctx, resizeTimeout)
	defer cancel()

	report, isDone := before, true
	if r := row.Status.Resize; r.Granted != nil {
		switch err := rc.applyGrant(ctx, row, report.Applied); {
		case err == nil:
			report.Applied, report.Failure = r.Granted.Generation, ""
		case errors.Is(err, errUnsettled):
			report.Failure, isDone = "", false
		default:
			report.Failure, isDone = events.Shorten(err.Error()), false
		}
	}

	if row.Status.Resize.Pending() { // or the next grant would begin with the failure of this one
		report.Failure = ""
	}

	// Consent is never taken back, since the leader may be about to act on it.
	if r := row.Status.Resize; r.Pending() && (report.Seen != r.Wanted.Generation || report.Refusal != "") {
		switch err := rc.checkWantedSize(row); {
		case err == nil:
			report.Seen, report.Refusal = r.Wanted.Generation, ""
		case errors.Is(err, errUnsettled):
			isDone = false
		default:
			report.Seen, report.Refusal, isDone = r.Wanted.Generation, events.Shorten(err.Error()), false
		}
	}

	if report != before {
		rc.changeStatus(func(s *workload.PodStatus) {
			if s.Placement == p.Status.Placement {
				s.Resize = &workload.ResizeStatus{Report: report}
			}
		})
	}

	return isDone
}

// listSizedRuns returns the run of the whole pod, or nil, and those of its containers.
func (rc *reconciler) listSizedRuns(row *workload.Pod) (whole *podrun.Run, runs []sizedRun, _ error) {
	rc.mu.Lock()
	whole, g, restart := rc.run, rc.group, rc.resizing.restart
	rc.mu.Unlock()

	mayRestart := row.Restart != workload.Never
	switch {
	case !chans.IsClosed(rc.resumed): // it may be running, and has not been found again yet
		return nil, nil, errUnsettled
	case whole == nil:
		return nil, nil, nil
	case restart == nil, g == nil && needsGroup(row) && mayBeginGroup(whole): // it is only just beginning
		return nil, nil, errUnsettled
	case g == nil:
		return whole, []sizedRun{{row.MainName(), whole, restart, mayRestart}}, nil
	}

	g.mu.Lock()
	defer g.mu.Unlock()

	for _, c := range g.containers {
		switch {
		case c.run != nil:
			runs = append(runs, sizedRun{c.Name, c.run, c.restart, mayRestart && (!c.isInit || c.Sidecar)})
		case c.record.Live:
			return nil, nil, errUnsettled
		}
	}

	return whole, runs, nil
}

// needsRestart reports whether a resource changes for which the container asks to be restarted.
func (s sizedRun) needsRestart(has, next workload.ContainerSize) bool {
	return s.mayRestart && slices.ContainsFunc(next.RestartOnResize, func(resource string) bool {
		return has.Requests[resource] != next.Requests[resource] || has.Limits[resource] != next.Limits[resource]
	})
}

func hasSameAmounts(a, b map[string]int64) bool {
	return a["cpu"] == b["cpu"] && a["memory"] == b["memory"]
}

// mayBeginGroup reports whether the pod's runner has called RunContainers, or may still do so. That call also settles
// the run, so in the other order both checks could miss it, and the run would be taken for that of a container.
func mayBeginGroup(whole *podrun.Run) bool {
	return !whole.IsSettled() || whole.ContainerRunner() != nil
}

// checkWantedSize returns why the runs could not take the size that the pod waits for.
func (rc *reconciler) checkWantedSize(row *workload.Pod) error {
	_, runs, err := rc.listSizedRuns(row)
	r := row.Status.Resize
	for _, s := range runs {
		has, next := rc.sizes().sizeOf(s.name, r), r.Wanted.Container(s.name)
		switch {
		case hasSameAmounts(has.Limits, next.Limits), s.needsRestart(has, next), s.run.CanResize():
		case s.run.IsStarting(): // its image may take long to pull, and most runners that pull can resize
		case !s.run.IsSettled():
			return errUnsettled
		default:
			return fmt.Errorf("%w; a container that asks for a restart on a resize can be resized", podrun.ErrCannotResize)
		}
	}

	return err
}

// applyGrant makes room in the pod before its containers grow, and takes it back after they have shrunk. applied is the
// generation that has been reported.
func (rc *reconciler) applyGrant(ctx context.Context, row *workload.Pod, applied uint64) error {
	whole, runs, err := rc.listSizedRuns(row)
	if err != nil || whole == nil {
		return err
	}

	r := row.Status.Resize
	ceiling, differs := ceilingOf(*cmp.Or(r.Previous, r.Granted), *r.Granted), false
	for _, s := range runs {
		has, next := rc.sizes().sizeOf(s.name, r), r.Granted.Container(s.name)
		differs = differs || !hasSameAmounts(has.Requests, next.Requests) || !hasSameAmounts(has.Limits, next.Limits)

		// It may have a size that was granted in between.
		i := slices.IndexFunc(ceiling.Containers, func(c workload.ContainerSize) bool { return c.Name == s.name })
		if i >= 0 {
			ceiling.Containers[i].Limits = greaterLimits(ceiling.Containers[i].Limits, has.Limits)
		}
	}

	if !differs && applied >= r.Granted.Generation {
		return nil
	}

	// A pod that has been restarted as a whole has the granted size already, and must not see the old one again.
	if isRestarted := !differs && len(runs) == 1 && runs[0].run == whole; !isRestarted {
		if err := whole.ResizePod(ctx, whole.Pod().WithSize(ceiling)); err != nil {
			return fmt.Errorf("making room in the pod: %w", err)
		}
	}

	rc.endBackoffs(r.Granted.Generation)

	var failure, unsettled error
	for _, s := range runs {
		if err := rc.resizeRun(ctx, s, r, s.run == whole); errors.Is(err, errUnsettled) {
			unsettled = err
		} else if err != nil && failure == nil {
			failure = fmt.Errorf("container %s: %w", s.name, err)
		}
	}

	if err := cmp.Or(failure, unsettled); err != nil {
		return err
	}
	if err := whole.ResizePod(ctx, whole.Pod().WithSize(*r.Granted)); err != nil {
		return fmt.Errorf("giving the pod its size: %w", err)
	}

	return nil
}

// resizeRun calls the runner even if the record has the granted size, which a crash may have left behind the truth.
func (rc *reconciler) resizeRun(ctx context.Context, s sizedRun, r *workload.ResizeStatus, isWhole bool) error {
	has, next := rc.sizes().sizeOf(s.name, r), r.Granted.Container(s.name)
	if !s.run.IsSettled() {
		return errUnsettled
	}
	if s.needsRestart(has, next) {
		s.restart()
		return errUnsettled
	}

	size := workload.Size{Requests: next.Requests, SharedLimits: r.Granted.SharedLimits}
	if isWhole {
		size = *r.Granted
	} else {
		size.Containers = []workload.ContainerSize{next}
	}

	err := s.run.Resize(ctx, s.run.Pod().WithSize(size))
	if err != nil && !(errors.Is(err, podrun.ErrCannotResize) && hasSameAmounts(has.Limits, next.Limits)) {
		return err
	}

	rc.recordSize(next)
	return nil
}

// endBackoffs gives each container that waits for its restart one early try with a new size, since it may have run out
// of memory.
func (rc *reconciler) endBackoffs(generation uint64) {
	rc.mu.Lock()
	g, isNew := rc.group, rc.resizing.hurried != generation
	rc.resizing.hurried = generation
	rc.mu.Unlock()

	if g != nil && isNew {
		for _, c := range g.containers {
			chans.Signal(c.amended)
		}
	}
}

// offerRestart lets the resizer end this run.
func (s *runSupervisor) offerRestart() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.resizing.restart = func() {
		chans.Signal(s.resized)
		s.wake()
	}
}

func (s *runSupervisor) restartForResize() {
	if !s.stopping {
		s.failure = errResized
		s.changeStatus(showFailure(errResized))
		s.beginStop(errResized)
	}
}

func resizeReportOf(s *workload.PodStatus) workload.ResizeReport {
	if s.Resize == nil {
		return workload.ResizeReport{}
	}
	return s.Resize.Report
}

// copyResizeReport is the part of CopyNodeFields for a resize. It bounds the texts, which a worker may have written.
func copyResizeReport(to *workload.PodStatus, from workload.PodStatus) {
	if to.Resize == nil || from.Resize == nil {
		return
	}

	r := *to.Resize
	r.Report = from.Resize.Report
	r.Report.Refusal, r.Report.Failure = events.Shorten(r.Report.Refusal), events.Shorten(r.Report.Failure)
	to.Resize = &r
}

func hasResizeReport(to, from *workload.PodStatus) bool {
	return to.Resize == nil || from.Resize == nil || to.Resize.Report == from.Resize.Report
}
