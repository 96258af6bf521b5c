package agent

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/base/cause"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/podrun"
	"github.com/clusterparts/clusterparts/cluster/internal/rows/events"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/atomicfile"
	"github.com/clusterparts/clusterparts/internal/chans"
	"github.com/clusterparts/clusterparts/internal/retry"
)

// As for a resize, a pod has a goroutine for pausing only while there is something to do. The reconciler's status has
// the last request that the node knows, and the readiness that the probes have found: only reports show the pause in
// Ready.

const (
	// pauseRecordFile has that request too. A node may start from rows that are older than the pause, and its probes
	// would then kill the frozen pod.
	pauseRecordFile = "pod.pause.json"
	// pauseTimeout bounds one call of a runner.
	pauseTimeout  = 30 * time.Second
	pausedMessage = "it is paused"
)

// pauseOf returns the zero request unless a status has one for its present placement.
func pauseOf(s *workload.PodStatus) workload.PauseStatus {
	if s.Pause == nil || s.Pause.Placement != s.Placement {
		return workload.PauseStatus{Placement: s.Placement}
	}
	return *s.Pause
}

// mayBeFrozen is false once a resume is done, or a pause has failed.
func mayBeFrozen(s workload.PauseStatus) bool {
	return s.Report.Paused || s.Report.Seen != s.Generation
}

// recallPause returns the status that a placement begins with.
func (rc *reconciler) recallPause(stored workload.PodStatus) workload.PodStatus {
	s, known := stored, pauseOf(&stored)
	s.Ready = s.Ready || known.Report.Paused && known.Report.WouldBeReady
	if cause.OrEarlier(s.Cause, s.Message) == cause.Paused {
		s.Cause, s.Message = "", ""
	}

	if rc.mayRun {
		var recorded workload.PauseStatus
		data, _ := os.ReadFile(rc.pauseRecord()) // most pods have none
		isValid := json.Unmarshal(data, &recorded) == nil && recorded.Placement == s.Placement
		if isValid && recorded.Generation > known.Generation {
			s.Pause = &recorded
		}
	}

	return s
}

func (rc *reconciler) pauseRecord() string {
	return filepath.Join(rc.agent.cfg.Dirs.Of(rc.key), pauseRecordFile)
}

// showPause turns what the node knows into what it reports.
func showPause(s workload.PodStatus) workload.PodStatus {
	if s.Pause == nil {
		return s
	}

	pause := pauseOf(&s)
	pause.Report.WouldBeReady = pause.Report.Paused && s.Ready
	s.Pause = &pause

	if pause.Report.Paused && s.Phase == workload.Running {
		s.Ready = false
		if s.Message == "" {
			s.Cause, s.Message = cause.Paused, pausedMessage
		}
	}

	return s
}

// markIfPaused comes before a run's first probe, and followPause after the run can be found.
func (rc *reconciler) markIfPaused(run *podrun.Run) {
	rc.mu.Lock()
	pause := pauseOf(&rc.status)
	rc.mu.Unlock()

	if mayBeFrozen(pause) {
		run.BeginPaused()
	}
}

// followPause is called when the pod's row has changed, or a run has begun.
func (rc *reconciler) followPause() {
	row, here := rc.agent.pods.Get(rc.key)
	rc.mu.Lock()
	defer rc.mu.Unlock()

	switch {
	case rc.status.Pause == nil && (!here || row.Value.Status.Pause == nil):
	case rc.wakePauser != nil:
		chans.Signal(rc.wakePauser)
	case rc.pod != nil: // so the agent's group is not at zero
		rc.wakePauser = make(chan struct{}, 1)
		rc.agent.wg.Go(func() { rc.keepAttempting(&rc.wakePauser, 250*time.Millisecond, rc.attemptPause) })
	}
}

// attemptPause reports whether nothing is left to do.
func (rc *reconciler) attemptPause(ctx context.Context) (isDone bool) {
	rc.mu.Lock()
	p, known := rc.pod, pauseOf(&rc.status)
	rc.mu.Unlock()

	if p == nil || rc.mustDieNow(p) {
		return true
	}
	if v := rc.judgePlacement(p); v == stopInOrder || v == stopMoved || v == overdue || v == halted {
		return rc.resumeRuns(ctx, p) == nil // for its hooks and sidecars
	}

	request, isCurrent := rc.findPauseRequest(ctx, p, known)
	if request != known {
		rc.notePauseRequest(request)
	}
	if request.Generation < known.Generation { // it has stood for another history
		request.Report.Seen = 0
	}

	report, isDone := rc.applyPause(ctx, p, request)
	if report != known.Report && ctx.Err() == nil {
		request.Report = report
		rc.notePause(request)
	}

	return isDone && isCurrent
}

// findPauseRequest prefers what the node knows to an older row, until the row is certain to be the present one. It
// stays older only if the cluster has been restored from a backup.
func (rc *reconciler) findPauseRequest(
	ctx context.Context, p *workload.Pod, known workload.PauseStatus,
) (request workload.PauseStatus, isCurrent bool) {
	row := rc.liveRow(p)
	if row != nil && pauseOf(&row.Status).Generation < known.Generation {
		ctx, cancel := context.WithTimeout(ctx, time.Second)
		defer cancel()

		if rc.agent.cfg.LeaseEnd().IsZero() || rc.agent.pods.CatchUp(ctx, 0) != nil {
			return known, false
		}
		row = rc.liveRow(p)
	}
	if row == nil {
		return known, false
	}

	request = pauseOf(&row.Status)
	request.Report = known.Report
	return request, true
}

func (rc *reconciler) notePauseRequest(request workload.PauseStatus) {
	data, _ := json.Marshal(request) // plain fields
	if err := atomicfile.Write(rc.pauseRecord(), data); err != nil {
		rc.log.Warn("the pause of a pod is not recorded", "pod", rc.key, "error", err)
	}

	rc.notePause(request)
}

func (rc *reconciler) notePause(pause workload.PauseStatus) {
	rc.changeStatus(func(s *workload.PodStatus) {
		if s.Placement != pause.Placement {
			return
		}
		if s.Ready && pauseOf(s).Report.Paused && !pause.Report.Paused {
			s.ReadySince = now()
		}
		s.Pause = &pause
	})
}

// applyPause brings the runs to what a request asks for, and returns the next report.
func (rc *reconciler) applyPause(
	ctx context.Context, p *workload.Pod, request workload.PauseStatus,
) (_ workload.PauseReport, isDone bool) {
	last, next := request.Report, workload.PauseReport{Seen: request.Generation}
	switch {
	case !mayBeFrozen(request): // a run may have been marked just before
		return last, rc.resumeRuns(ctx, p) == nil
	case !request.Wanted:
		err := rc.resumeRuns(ctx, p)
		if errors.Is(err, errUnsettled) {
			return last, false
		} else if err != nil {
			next.Paused, next.Failure = true, events.Shorten(err.Error())
		}
		return next, err == nil
	}

	err := rc.pauseAllRuns(ctx, p, last.Paused)
	isUnsupported := errors.Is(err, errors.ErrUnsupported)
	switch {
	case err == nil:
		next.Paused = true
		return next, true
	case errors.Is(err, errUnsettled), ctx.Err() != nil:
		return last, false
	case last.Paused && !isUnsupported: // the caller has been told that the pod is paused
		return last, false
	}

	next.Failure, next.Unsupported = events.Shorten(err.Error()), isUnsupported
	return next, rc.resumeRuns(ctx, p) == nil
}

// listAllRuns returns the runs of the pod's containers, with those of its debug containers.
func (rc *reconciler) listAllRuns(p *workload.Pod) (runs []*podrun.Run, _ error) {
	_, sized, err := rc.listSizedRuns(p)
	for _, s := range sized {
		runs = append(runs, s.run)
	}

	rc.mu.Lock()
	debug := maps.Clone(rc.debug)
	rc.mu.Unlock()

	for name, g := range debug {
		if run := g.runOf(name); run != nil {
			runs = append(runs, run)
		}
	}

	return runs, err
}

// pauseAllRuns begins a pause only when no container is starting, so that a pod is not half frozen for a whole pull.
func (rc *reconciler) pauseAllRuns(ctx context.Context, p *workload.Pod, isPaused bool) error {
	runs, err := rc.listAllRuns(p)
	settled := slices.DeleteFunc(slices.Clone(runs), func(run *podrun.Run) bool { return !run.IsSettled() })
	if len(settled) < len(runs) {
		err = errUnsettled
	}
	if err != nil && !isPaused {
		return err
	}

	for _, run := range runs { // all of them first, since one container's probe may depend on another
		run.MarkPaused(true)
	}

	for _, run := range settled {
		if err := setRunPaused(ctx, run, true); err != nil {
			return err
		}
	}

	return err
}

func (rc *reconciler) resumeRuns(ctx context.Context, p *workload.Pod) error {
	runs, err := rc.listAllRuns(p)
	for _, run := range runs {
		switch {
		case !run.IsPaused():
		case run.IsSettled():
			err = errors.Join(err, setRunPaused(ctx, run, false))
		case run.Running().Resumed: // it may be frozen, and has not been found again yet
			err = errors.Join(err, errUnsettled)
		}
	}
	if err != nil {
		return err
	}

	for _, run := range runs {
		run.MarkPaused(false)
	}

	return nil
}

func setRunPaused(ctx context.Context, run *podrun.Run, paused bool) error {
	ctx, cancel := context.WithTimeout(ctx, pauseTimeout)
	defer cancel()

	err := run.SetPaused(ctx, paused)
	isNeverFrozen := !paused && errors.Is(err, errors.ErrUnsupported)
	if err == nil || isNeverFrozen {
		return nil
	}

	return fmt.Errorf("container %s: %w", run.Pod().MainName(), err)
}

// sleepWhileThawed waits until the container has had d to run since began, and reports whether ctx still lives.
func sleepWhileThawed(ctx context.Context, run *podrun.Run, began time.Time, d time.Duration) bool {
	for d > 0 && run.WhileThawed(ctx, func() error { return nil }) == nil {
		left := d - time.Since(began) + run.FrozenFor()
		if left <= 0 || !retry.Sleep(ctx, left) {
			break
		}
	}
	return ctx.Err() == nil
}

// copyPauseReport is the part of CopyNodeFields for a pause. A worker may have written from, so it can neither make a
// request nor answer one in advance.
func copyPauseReport(to *workload.PodStatus, from workload.PodStatus) {
	if to.Pause == nil || from.Pause == nil || from.Pause.Report.Seen > to.Pause.Generation {
		return
	}

	pause := *to.Pause
	pause.Report = from.Pause.Report
	pause.Report.Failure = events.Shorten(pause.Report.Failure)
	to.Pause = &pause
}

func hasPauseReport(to, from *workload.PodStatus) bool {
	return to.Pause == nil || from.Pause == nil || to.Pause.Report == from.Pause.Report
}
