package agent

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"runtime/debug"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/pod/podlog"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/podrun"
	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/chans"
	"github.com/clusterparts/clusterparts/internal/retry"
)

// defaultStopDelay covers the connections that were sent to a pod just before it left its services, and are still on
// their way.
const defaultStopDelay = 100 * time.Millisecond

// runSupervisor watches one call of Config.Run. It has no goroutine until it is woken.
type runSupervisor struct {
	*reconciler
	placed  *workload.Pod
	current *podrun.Run
	output  *podlog.Handle
	woken   sync.Once
	then    func(exit *workload.Exit, refusal error)

	ctx              context.Context // that of the call
	stop             context.CancelCauseFunc
	stopProbing      context.CancelFunc
	killed           chan struct{}
	beside           sync.WaitGroup
	ended, unhealthy chan error
	resized          chan struct{} // the resizer asks for a restart
	withdrawn        chan struct{} // nil until the withdrawal begins

	stopping  bool
	stopCause error
	signalDue <-chan time.Time // nil unless the signal waits for a preStopSleep
	grace     <-chan time.Time
	failure   error // the probe that the pod was stopped for
	graceEnd  time.Time
	signalled time.Time
	imagesDue <-chan time.Time // nil unless the row may have others
	debugged  int              // how many of Pod.Debug it has begun
}

// beginRun makes the call of bindRunner once, and passes the results of endRun to then, in another goroutine. The
// caller has to wake the supervisor when the verdict changes or the agent stops.
func (rc *reconciler) beginRun(
	p *workload.Pod, r *runner.Running, call func(context.Context) error, then func(*workload.Exit, error),
) *runSupervisor {
	s := &runSupervisor{
		reconciler: rc, placed: p, output: rc.agent.cfg.Logs.Writer(p), then: then,
		killed: make(chan struct{}), ended: make(chan error, 1), unhealthy: make(chan error, 1),
		resized: make(chan struct{}, 1),
	}
	s.ctx, s.stop = context.WithCancelCause(context.Background())
	r.Kill = s.killed
	run := rc.agent.runs.Begin(s.ctx, r, s.output)
	run.OnEnforces = rc.reportUnenforced
	run.OnBypass = rc.noteBypass
	run.OnWaits = rc.say
	run.RunsOnce = rc.runsOnce(&r.Pod)
	s.current = run
	rc.noteSizeAtStart(r)
	rc.markIfPaused(run)
	rc.setRun(run)

	probing, stopProbing := context.WithCancel(context.Background())
	s.stopProbing = stopProbing
	rc.offerGroup(run, stopProbing)

	if rc.judgePlacement(p) != keepRunning { // only a leftover is to be stopped, so Run must not start one
		s.beginStop(context.Canceled)
		s.signal()
		s.obeyVerdict()
		stopProbing()
		run.StartsNothing()
	}

	if dirs := rc.agent.cfg.Dirs; p.AtMostOne && s.stopping && dirs.HasStopped(rc.key) {
		// Its replacement may run, and a function need not look at its context.
		call = func(context.Context) error { return nil }
	} else if p.AtMostOne {
		dirs.MarkStopped(rc.key, false)
	}

	needsLook := s.stopping || s.isAmended()
	s.beside.Go(func() {
		// From here, so that Run loses none of its head start.
		rc.probePod(probing, &s.beside, r, run, s.ctx.Done(), s.reportUnhealthy)
		s.ended <- call(s.ctx)
		s.wake()
	})

	s.offerRestart()
	rc.followResize()
	rc.followPause()
	if needsLook {
		s.wake()
	}

	return s
}

func (s *runSupervisor) wake() {
	s.woken.Do(func() {
		go func() { s.then(s.endRun(s.supervise())) }()
	})
}

func (s *runSupervisor) reportUnhealthy(failure error) {
	s.unhealthy <- failure
	s.wake()
}

func (s *runSupervisor) kill() {
	if !chans.IsClosed(s.killed) {
		s.stop(s.stopCause)
		close(s.killed)
	}
}

func (s *runSupervisor) withdraw() {
	if s.withdrawn == nil {
		s.withdrawn = make(chan struct{}, 1)
		delay := s.placed.StopDelay - s.agent.preStopSleep(s.placed)
		s.beside.Go(func() { s.awaitWithdrawal(s.ctx, s.placed, delay); s.withdrawn <- struct{}{} })
	}
}

// endRun takes Run's result. It returns how the pod ended by itself or for a failed probe, and nil if the node stopped
// it. If the runner refuses the pod for a guard, the pod has not run, and the error says why.
func (s *runSupervisor) endRun(err error) (exit *workload.Exit, refusal error) {
	rc, closing := s.reconciler, errors.Is(context.Cause(s.ctx), runner.ErrNodeClosed)
	s.stop(nil)
	s.stopProbing()
	s.kill()
	s.beside.Wait()

	rc.mayRun = closing && errors.Is(err, runner.ErrDetached)
	wasStopped := s.stopping && s.failure == nil
	if wasStopped {
		exit = s.describeStop(err)
	} else {
		exit = s.describeEnd(err)
	}

	s.current.End()
	rc.notePodCgroup(s.current)
	rc.noteImageID(s.current)
	rc.setRun(nil)
	if s.placed.AtMostOne {
		rc.agent.cfg.Dirs.MarkStopped(rc.key, true)
	}

	rc.attempts.isPodsFault = isPodsFault(err)
	rc.attempts.backsOff = runnerBacksOff(err)
	if wasStopped {
		if !rc.mayRun {
			rc.changeStatus(func(s *workload.PodStatus) {
				s.Ready, s.Started, s.AwaitsStartup = false, time.Time{}, false
				s.Exit = cmp.Or(exit, s.Exit)
			})
		}
		if !closing {
			rc.failIfInterrupted(s.placed)
		}
		return nil, nil
	}

	if isRefusal(err) {
		return nil, err
	}

	return exit, nil
}

// noteImageID is for a run that has ended before the status had its start. The ID is written with the exit.
func (rc *reconciler) noteImageID(ended *podrun.Run) {
	rc.mu.Lock()
	defer rc.mu.Unlock()
	rc.status.ImageID = cmp.Or(ended.Identity().ImageID, rc.status.ImageID)
}

// describeStop returns the exit of a run that the node has stopped, or nil if the status is to keep the one it has.
func (s *runSupervisor) describeStop(result error) *workload.Exit {
	isFinal := s.judgePlacement(s.placed).endsRuns()
	showsExit := isFinal || followsKubelet(s.placed) || s.current.RunsOnce
	if s.group != nil || s.mayRun || !showsExit { // a group reports for its containers
		return nil
	}

	if isFinal && s.current.IsExit(result) {
		s.output.MarkEndOfRun()
	}
	return describeStoppedRun(s.current, s.currentStatus().Started, result, isFinal)
}

// describeEnd returns the exit of a run that has ended by itself, or was stopped for a failure.
func (s *runSupervisor) describeEnd(result error) *workload.Exit {
	g := s.group
	isOwnRun := g == nil && (!isRefusal(result) || s.failure != nil) // a group sees to those of its containers
	if isOwnRun {
		s.output.MarkEndOfRun()
	}

	exit := describeRun(s.current, s.currentStatus().Started, result, s.failure)
	if isOwnRun {
		tellEnd(s.current, exit)
	}
	if g != nil && len(g.containers) == 1 && g.containers[0].record.Done {
		own := g.containers[0].record.Exit // the status lists no single container
		exit.Started, exit.TerminationMessage = own.Started, own.TerminationMessage
	}

	main, _ := s.placed.FindContainer("")
	next := decideRestart(&main, s.placed.Restart, false, exit, s.failure)
	exit.Final = new(next == stayEnded || g != nil && g.hasFinished.Load())
	return exit
}

// offerGroup lets the runner hand a pod's containers over, which ends the probes of the pod as a whole.
func (rc *reconciler) offerGroup(outer *podrun.Run, stopProbing func()) {
	if !needsGroup(outer.Pod()) {
		return
	}

	outer.Containers = func(
		ctx context.Context, r runner.Running, run func(context.Context, runner.Running) error,
	) error {
		stopProbing()
		outer.Started(nil)
		return rc.runGroups(ctx, r, outer, run)
	}
}

// bindRunner returns a copy of r, and the call of a runner with that. Any other way would keep two more copies on the
// stack. A panic becomes an error, and its stack goes to the pod's log.
func bindRunner(
	run func(context.Context, runner.Running) error, r runner.Running,
) (*runner.Running, func(context.Context) error) {
	return &r, func(ctx context.Context) (err error) {
		defer func() {
			if p := recover(); p != nil {
				err = fmt.Errorf("panic: %v", p)
				fmt.Fprintf(r.Log, "%v\n%s", err, debug.Stack())
			}
		}()
		return run(ctx, r)
	}
}

func (rc *reconciler) currentGroup() *group {
	rc.mu.Lock()
	defer rc.mu.Unlock()
	return rc.group
}

func (rc *reconciler) setRun(run *podrun.Run) {
	rc.noteRun(run)
	rc.mu.Lock()
	defer rc.mu.Unlock()
	rc.run, rc.group, rc.resizing.restart = run, nil, nil
	if !chans.IsClosed(rc.resumed) {
		close(rc.resumed)
	}
}

// supervise returns Run's result. Until then it stops the pod when the row, the lease, a probe or the node's end says
// so.
func (s *runSupervisor) supervise() error {
	detach, closed := s.agent.ctx.Done(), s.agent.open.Done()
	for s.obeyAmendments(); ; {
		select {
		case err := <-s.ended:
			return err
		case <-s.changed:
			s.obeyVerdict()
			s.obeyAmendments()
		case <-s.imagesDue:
			s.followImages()
		case <-s.resized:
			s.restartForResize()
		case <-s.withdrawn:
			s.beginStop(context.Canceled)
		case failure := <-s.unhealthy:
			if !s.stopping {
				s.failure = failure
				s.changeStatus(showFailure(failure))
				s.beginStop(failure)
			}
		case <-s.signalDue:
			s.signal()
		case <-s.grace:
			s.endGrace()
		case <-detach:
			detach = nil
			s.stopForNode()
		case <-closed:
			closed = nil
			s.stopForNode()
			s.kill()
		}
	}
}

func (s *runSupervisor) obeyVerdict() {
	switch v := s.judgePlacement(s.placed); {
	case s.mustDieNow(s.placed):
		s.beginStop(context.Canceled)
		s.kill()
	case v == stopMoved, v == overdue, v == rejected, v == halted:
		s.beginStop(context.Canceled)
	case v == stopInOrder:
		s.withdraw()
	}

	if s.stopping {
		s.limitGrace()
	}
}

func (s *runSupervisor) stopForNode() {
	if s.placed.AtMostOne || s.judgePlacement(s.placed) != keepRunning {
		s.beginStop(context.Canceled)
	} else {
		s.beginStop(runner.ErrNodeClosed)
	}
}

func (s *runSupervisor) beginStop(cause error) {
	if s.stopping {
		return
	}

	tellStop(s.current, cause)
	s.stopping, s.stopCause = true, cause
	if !probesWhileStopping(s.placed.Readiness, s.currentStatus().Ready, cause) {
		s.stopProbing()
	}
	s.limitGrace()

	sleep := s.agent.preStopSleep(s.placed)
	if sleep > 0 && s.currentGroup() == nil && !s.current.IsStarting() && !errors.Is(cause, runner.ErrNodeClosed) {
		s.signalDue = time.After(sleep)
	} else {
		s.signal()
	}
}

// awaitWithdrawal waits until no node sends new connections to a pod whose row says Stop, and then for its delay.
func (rc *reconciler) awaitWithdrawal(ctx context.Context, p *workload.Pod, delay time.Duration) {
	row, _ := rc.agent.pods.Get(rc.key)
	_ = rc.agent.cfg.WaitSettled(ctx, row.Revision, rc.key, true) // it fails only when ctx ends

	if len(p.Ports) > 0 && rc.currentStatus().Ready {
		delay = cmp.Or(delay, defaultStopDelay)
	}
	if row.Value != nil && row.Value.Status.Grace > 0 {
		delay = min(delay, row.Value.Status.Grace)
	}

	retry.Sleep(ctx, delay)
}
