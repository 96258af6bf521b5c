package agent

import (
	"cmp"
	"context"
	"errors"
	"sync"

	"github.com/clusterparts/clusterparts/cluster/internal/pod/podlog"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/podrun"
	"github.com/clusterparts/clusterparts/cluster/internal/rows/podevents"
	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/chans"
	"github.com/clusterparts/clusterparts/internal/retry"
)

// containerRun is one call of the runner for a container. Only the container's own goroutine changes its fields.
type containerRun struct {
	owner   *container
	running runner.Running
	run     *podrun.Run
	log     *podlog.Handle

	ctx          context.Context // that of the call
	stop         context.CancelCauseFunc
	killed       context.Context
	kill         context.CancelFunc
	stopWatching context.CancelFunc // ends the postStart hook and the probes
	beside       sync.WaitGroup
	ended        chan error
	resized      chan struct{}
	unhealthy    chan error // nil once the run is being stopped

	stopping bool
	failure  error // the probe, the new image or the resize that the run was stopped for
}

// runOnce calls the runner, with the results of runSupervisor.endRun.
func (c *container) runOnce() (*workload.Exit, error) {
	r, err := c.describe()
	if err != nil {
		return nil, err
	}

	run := c.beginRun(r)
	run.start()
	result := run.supervise()
	return run.finish(result)
}

// beginRun records that the container is live, before the runner may start it.
func (c *container) beginRun(r runner.Running) *containerRun {
	g := c.group
	cr := &containerRun{owner: c, running: r, ended: make(chan error, 1), unhealthy: make(chan error, 2)}

	cr.resized = make(chan struct{}, 1)
	cr.killed, cr.kill = context.WithCancel(context.Background())
	cr.running.Kill = cr.killed.Done()

	cr.ctx, cr.stop = context.WithCancelCause(context.Background())
	if c.ctx.Err() != nil { // only a leftover is to be stopped
		cr.stop(context.Cause(c.ctx))
	}

	cr.log = g.reconciler.agent.cfg.Logs.ContainerWriter(&g.r.Pod, c.Name)
	cr.run = g.outer.BeginContainer(cr.ctx, &cr.running, cr.log)
	if cr.ctx.Err() != nil {
		cr.run.StartsNothing()
	}

	g.reconciler.markIfPaused(cr.run)
	cr.run.OnWaits = c.say
	cr.run.OnEnforces = func(names []string) {
		c.changeStatus(func(s *workload.PodStatus) { s.Unenforced = names })
	}

	if !g.isDebug {
		g.reconciler.noteSizeAtStart(&cr.running)
	}

	g.save(func() {
		c.record.Live = true
		c.record.Image = cr.running.Image
		c.run, c.restart = cr.run, func() { chans.Signal(cr.resized) }
	})

	g.reconciler.followResize()
	g.reconciler.followPause()
	if c.wantedImage() != cr.running.Image {
		chans.Signal(c.amended)
	}

	return cr
}

// start calls the runner, and watches the run beside it.
func (cr *containerRun) start() {
	var watching context.Context
	watching, cr.stopWatching = context.WithCancel(context.Background())
	if cr.ctx.Err() != nil {
		cr.stopWatching()
	}

	unhealthy := cr.unhealthy
	cr.beside.Go(func() { cr.owner.watch(watching, &cr.beside, cr.running, cr.run, unhealthy) })

	_, call := bindRunner(cr.owner.group.run, cr.running)
	cr.beside.Go(func() { cr.ended <- call(cr.ctx) })
}

// supervise stops the run when there is a reason to, and returns the runner's result.
func (cr *containerRun) supervise() error {
	c, g := cr.owner, cr.owner.group
	stopping := c.ctx.Done()
	podKilled := g.r.Kill

	for {
		select {
		case result := <-cr.ended:
			return result
		case cr.failure = <-cr.unhealthy:
			c.changeStatus(showFailure(cr.failure))
			cr.beginStop(cr.failure)
		case <-c.amended:
			if !cr.stopping && c.wantedImage() != cr.running.Image {
				cr.failure = errNewImage
				cr.beginStop(cr.failure)
			}
		case <-cr.resized:
			if !cr.stopping {
				cr.failure = errResized
				cr.beginStop(cr.failure)
			}
		case <-stopping:
			stopping = nil
			if !cr.stopping {
				cr.beginStop(context.Cause(c.ctx))
			}
		case <-podKilled: // the group's stop may be on its way, and a runner decides by its cause whether to detach
			podKilled = nil
			cr.stopWatching()
			cr.stop(g.cause())
			cr.kill()
		}
	}
}

func (cr *containerRun) beginStop(cause error) {
	c := cr.owner
	tellStop(cr.run, cause)
	cr.stopping, cr.unhealthy = true, nil

	c.group.mu.Lock()
	isReady := c.status.Ready
	c.group.mu.Unlock()
	if !probesWhileStopping(c.Readiness, isReady, cause) {
		cr.stopWatching()
	}

	if errors.Is(cause, errRestartAll) {
		cr.stop(cause)
		cr.kill()
		return
	}

	cr.beside.Go(func() { cr.stopGracefully(cause) })
}

// stopGracefully signals the container after its preStop hook and in its turn, or when the grace period is over. It
// returns when the container is killed or has ended.
func (cr *containerRun) stopGracefully(cause error) {
	c, rc := cr.owner, cr.owner.group.reconciler
	grace, cancel := context.WithTimeout(c.group.grace, rc.gracePeriod(&cr.running.Pod, cr.failure))
	defer cancel()
	defer context.AfterFunc(cr.killed, cancel)()

	hooked := make(chan struct{})
	cr.beside.Go(func() {
		defer close(hooked)
		cr.runPreStop(cause)
	})
	await(grace, hooked)
	if cr.failure == nil && !cr.run.IsStarting() {
		await(grace, c.turn)
	}

	cr.stop(cause)
	retry.Sleep(cr.killed, rc.graceAfterSignal(&cr.running.Pod, cr.failure))
	<-grace.Done()
	cr.kill()
}

func (cr *containerRun) runPreStop(cause error) {
	c := cr.owner
	if c.PreStop == nil || cr.ctx.Err() != nil || cr.run.IsStarting() || errors.Is(cause, runner.ErrNodeClosed) {
		return
	}

	if cr.run.IsPaused() && c.group.reconciler.judgePlacement(&cr.running.Pod) == keepRunning {
		return // only this container is replaced, so the pod stays paused
	}

	err := cr.run.WhileThawed(cr.killed, func() error { return runHook(cr.killed, cr.running, cr.run, c.PreStop) })
	if err != nil && cr.killed.Err() == nil {
		log := c.group.reconciler.log
		log.Warn("a preStop hook has failed", "pod", cr.running.Key(), "container", c.Name, "error", err)
	}
	if err != nil { // also for a hook that the container's end has cut off
		cr.run.Tell(podevents.FailedPreStopHook, "PreStopHook failed")
	}
}

// finish ends all that ran beside the runner, and turns the runner's result into those of runOnce.
func (cr *containerRun) finish(result error) (*workload.Exit, error) {
	c, g := cr.owner, cr.owner.group
	stopped := cr.stopping || cr.ctx.Err() != nil
	c.detached = errors.Is(context.Cause(cr.ctx), runner.ErrNodeClosed) && errors.Is(result, runner.ErrDetached)

	cr.stopWatching()
	cr.stop(nil)
	cr.kill()
	cr.beside.Wait()

	var exit *workload.Exit
	wasStopped := stopped && cr.failure == nil
	switch {
	case c.detached:
	case wasStopped:
		exit = cr.describeStop(result)
	case !isRefusal(result):
		exit = cr.describeEnd(result)
	}

	cr.run.End()
	g.reconciler.notePodCgroup(cr.run)

	g.mu.Lock()
	c.run = nil
	c.running = c.running && c.detached
	c.record.Exit = cmp.Or(exit, c.record.Exit)
	c.status.ImageID = cmp.Or(cr.run.Identity().ImageID, c.status.ImageID)
	g.mu.Unlock()

	switch {
	case wasStopped && !errors.Is(g.cause(), errRestartAll):
		if chans.IsClosed(g.r.Kill) { // it must not start again before the group has come to stop it
			c.stop(g.cause())
		}
		return nil, nil
	case isRefusal(result):
		return nil, result
	}

	return exit, nil
}

// describeStop is as the method of runSupervisor.
func (cr *containerRun) describeStop(result error) *workload.Exit {
	c, g := cr.owner, cr.owner.group
	restartsAll := errors.Is(g.cause(), errRestartAll)
	isFinal := g.hasFinished.Load() || g.reconciler.judgePlacement(&g.r.Pod).endsRuns()
	if g.isDebug || !isFinal && !restartsAll && !followsKubelet(&g.r.Pod) {
		return nil
	}

	if (isFinal || restartsAll) && cr.run.IsExit(result) {
		cr.log.MarkEndOfRun()
	}
	return describeStoppedRun(cr.run, c.status.Started, result, isFinal)
}

// describeEnd is as the method of runSupervisor. It also begins the restart of all containers, if a rule says so.
func (cr *containerRun) describeEnd(result error) *workload.Exit {
	c, g := cr.owner, cr.owner.group
	cr.log.MarkEndOfRun()
	exit := describeRun(cr.run, c.status.Started, result, cr.failure)
	tellEnd(cr.run, exit)

	next := decideRestart(&c.Container, g.r.Restart, c.isInit, exit, cr.failure)
	exit.Final = new(next == stayEnded)
	if next == restartAll && !g.hasFinished.Load() {
		g.restartAll()
		c.stop(g.cause())
	}

	return exit
}
