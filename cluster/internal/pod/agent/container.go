package agent

import (
	"cmp"
	"context"
	"os"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/base/cause"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/podrun"
	"github.com/clusterparts/clusterparts/cluster/internal/rows/events"
	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

// container takes one container of a group through its runs.
type container struct {
	workload.Container
	group  *group
	isInit bool

	begin   func()          // starts its goroutine, the first time
	ctx     context.Context // ends when it is to stop for good
	stop    context.CancelCauseFunc
	up      chan struct{} // closed once it has passed PostStart and, if it is a sidecar, Startup; or has ended
	markUp  func()
	turn    chan struct{} // closed when it may have the signal to stop for good
	ended   chan struct{}
	amended chan struct{} // the row may have another image for it

	// Only its own goroutine uses these, until ended is closed.
	resumes  bool // it was running when the last node process ended
	detached bool

	// These are under the group's lock. Only its own run changes them.
	record  containerRecord
	status  workload.PodStatus // what a prober and a runner report: Ready, Message, Reason and Unenforced
	running bool
	run     *podrun.Run
	restart func() // ends run, for a resize
}

func now() time.Time { return time.Now().UTC() }

func newContainer(g *group, spec workload.Container, isInit bool, record containerRecord) *container {
	if g.reconciler.agent.cfg.Pretends {
		spec.PostStart, spec.PreStop = nil, nil
	}

	record.Done = record.Done && record.Exit != nil
	c := &container{
		Container: spec,
		group:     g,
		isInit:    isInit,
		record:    record,
		up:        make(chan struct{}),
		turn:      make(chan struct{}),
		ended:     make(chan struct{}),
	}

	c.amended = make(chan struct{}, 1)
	c.ctx, c.stop = context.WithCancelCause(context.Background())
	c.begin, c.markUp = sync.OnceFunc(func() { go c.keepRunning() }), sync.OnceFunc(func() { close(c.up) })
	return c
}

func (c *container) stopAndWait(cause error) {
	c.stop(cause)
	close(c.turn)
	c.begin()
	<-c.ended
}

func (c *container) currentRun() *podrun.Run {
	c.group.mu.Lock()
	defer c.group.mu.Unlock()
	return c.run
}

func (c *container) changeStatus(change func(*workload.PodStatus)) {
	c.group.update(func() { change(&c.status) })
}

func (c *container) say(message string) {
	c.changeStatus(func(s *workload.PodStatus) { s.Cause, s.Message = cause.Waiting, events.Shorten(message) })
}

// keepRunning runs the container again and again, as the pod's Restart says.
func (c *container) keepRunning() {
	defer close(c.ended)
	defer c.markUp()

	g, runOnce := c.group, c.runOnce
	if g.isDebug {
		runOnce = c.runDebugOnce
	}

	for backoff := restartBackoff(&g.r.Pod); !c.record.Done && (c.ctx.Err() == nil || c.record.Live); {
		began := time.Now()
		exit, err := runOnce()
		if c.detached {
			return
		}

		g.save(func() { c.noteEnd(exit, err) })
		if err != nil && !g.isDebug {
			g.reconciler.noteRejection(&g.r.Pod, err)
		}

		if time.Since(began) > forgetRestartsAfter {
			backoff.Reset()
		}
		if !c.record.Done {
			c.pauseRuns(nextPause(&backoff, runnerBacksOff(err)))
		}
	}
}

// pauseRuns ends early if the container is to stop, or has got another image.
func (c *container) pauseRuns(pause time.Duration) {
	c.group.mu.Lock()
	reason := c.status.Reason
	c.group.mu.Unlock()

	if c.Name == c.group.r.MainName() {
		withdraw := c.group.reconciler.offerFiles(&c.group.r.Pod)
		defer withdraw()
	}

	sleep := func(d time.Duration) bool {
		began := time.Now()
		return sleepUnless(c.ctx, d, c.amended) && time.Since(began) >= d
	}
	sleep = c.group.reconciler.agent.untilNewPullSecrets(c.ctx, &c.group.r.Pod, reason, sleep)
	pauseAfterFailure(pause, reason, sleep, c.changeStatus)
}

// noteEnd is called with the group's lock. Without an exit the container was stopped, or could not start for err.
func (c *container) noteEnd(exit *workload.Exit, err error) {
	c.record.Live, c.record.Hooked, c.status.Ready, c.status.Message = false, false, false, ""
	c.status.Started, c.status.Reason = time.Time{}, ""
	switch {
	case err != nil:
		o := describeObstacle(err, c.record.Image)
		c.status.Cause, c.status.Message, c.status.Reason = o.code, o.message, o.reason
		c.group.reconciler.tellObstacle(c.Name, o)
	case exit == nil:
	case isFinal(exit):
		c.record.Exit, c.record.Done = exit, true
	default:
		c.group.reconciler.agent.restarts.Add(1)
		c.record.Exit, c.record.Restarts = exit, c.record.Restarts+1
		c.status.Cause, c.status.Message = describeRestart(exit)
		c.group.reconciler.tellRestart(&c.group.r.Pod, c.Name, exit, c.record.Restarts)
	}
}

// describe returns what the runner is to get, once the container's variables are there or it is to stop.
func (c *container) describe() (r runner.Running, err error) {
	rc := c.group.reconciler
	r = c.group.r
	r.Pod, r.Resumed = r.Only(c.Container), c.record.Live
	if grant := rc.findGrant(&r.Pod); grant != nil && !c.group.isDebug {
		r.Pod = r.Only(c.WithSize(rc.sizeForRun(grant, c.Name, r.Resumed)))
	}

	r.Image = c.wantedImage()
	if r.Resumed {
		r.Image = cmp.Or(c.record.Image, r.Image)
	}

	r.Status.Restarts = c.record.Restarts
	r.Status.Ready = c.status.Ready
	r.Status.Reason = c.status.Reason
	rc.agent.addNewPullConfigs(c.ctx, &r)

	r.Status.Exit = c.record.Exit
	r.Status.Containers = nil

	r.Target = c.Target
	if c.Target == c.group.r.MainName() {
		r.TargetStateDir = r.StateDir
	} else if c.Target != "" {
		r.TargetStateDir = rc.agent.cfg.Logs.Dir(rc.key, c.Target)
	}

	if c.Name != c.group.r.MainName() {
		r.StateDir = rc.agent.cfg.Logs.Dir(rc.key, c.Name)
		err = os.MkdirAll(r.StateDir, 0o755)
	}

	if err == nil {
		err = rc.awaitSources(c.ctx, c.Name, c.changeStatus, func(ctx context.Context) error {
			return rc.agent.cfg.Files.SetVariables(ctx, &r)
		})
	}
	if c.ctx.Err() != nil {
		err = nil
	}

	return r, err
}

// watch follows the start of a run with its hook and its probes.
func (c *container) watch(
	ctx context.Context, wg *sync.WaitGroup, r runner.Running, run *podrun.Run, unhealthy chan<- error,
) {
	g := c.group
	if !run.AwaitStart(ctx) {
		return
	}

	hooked := false
	g.update(func() {
		c.running, c.status.Message, hooked = true, "", c.record.Hooked
		c.status.Started, c.status.Reason = cmp.Or(c.status.Started, run.Since()), ""
		c.status.ImageID = run.Identity().ImageID
		c.status.AwaitsStartup = !c.status.Ready && (c.Startup != nil || c.PostStart != nil && !hooked)
	})

	if c.PostStart != nil && !hooked {
		if err := run.WhileThawed(ctx, func() error { return runHook(ctx, r, run, c.PostStart) }); err != nil {
			if ctx.Err() == nil {
				unhealthy <- cause.Errorf(cause.PostStartFailed, "PostStartHook failed: %w", err)
			}
			return
		}
		g.save(func() { c.record.Hooked = true })
	}

	if c.isInit && !c.Sidecar {
		return
	}
	if !c.Sidecar {
		c.markUp()
	}

	p := &prober{
		r:            new(r),
		run:          run,
		changeStatus: c.changeStatus,
		afterStartup: c.markUp,
		stopping:     c.ctx.Done(),
		fallback:     g.reconciler.agent.cfg.Probe,
	}

	p.pretends = g.reconciler.agent.cfg.Pretends
	p.r.Init, p.r.Containers = g.r.Init, g.r.Containers
	if c.Name != g.r.MainName() { // the node's probe leaves out their ports
		p.fallback = func(context.Context, runner.Running) error { return nil }
	}

	p.probe(ctx, wg, func(err error) { unhealthy <- err })
}
