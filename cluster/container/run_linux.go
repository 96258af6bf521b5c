package container

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts/cluster/container/internal/cgroup"
	"github.com/clusterparts/clusterparts/cluster/container/internal/keeper"
	"github.com/clusterparts/clusterparts/cluster/container/internal/layerfs"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/internal/host/procfs"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/agent"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/podrun"
	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/chans"
	"github.com/clusterparts/clusterparts/internal/retry"
)

// errAgain means that nothing runs, and that there is no end to report.
var errAgain = errors.New("the container is to be started")

// containerRun is one call of the runner, for one container.
type containerRun struct {
	*linuxMachine
	pod   runner.Running // with only this container
	whole workload.Pod   // with all containers
	sized *sizedPod      // has whole with its present size
	id    string         // of the pod
	use   *podUse
	admit func(keeperID string) error // see keeper.Client.Start

	usersObstacle string // why the pod cannot have the user namespace that it asks for
	firstID       uint32 // of the pod's user namespace; 0 without one

	layout  layout      // of a kept layer
	layerFS *layerfs.FS // with layout.HasImage

	record       record
	deadline     keeper.Deadline  // the last that the keeper was given
	podLimitMark cgroup.LimitMark // of the pod's cgroup, before this run
}

// outcome is how the watch of a run has ended.
type outcome struct {
	keeper.Event      // the last
	seen         bool // it was running
	stopped      bool // it has not ended by itself
}

func (m *linuxMachine) runContainer(
	ctx context.Context, whole *sizedPod, r runner.Running, admit func(keeperID string) error,
) error {
	c := &containerRun{linuxMachine: m, pod: r, whole: *whole.Load(), sized: whole, admit: admit}
	c.id = podID(c.whole)

	var done func()
	c.use, _, done = m.usePod(c.id)
	defer done()
	defer c.closeKeptLayer()

	if podrun.WantsOnlyFiles(r) {
		return c.serveKeptFiles()
	}

	ctx, cancel := m.untilClose(ctx)
	defer cancel()

	if r.AtMostOne {
		r.Agent.EndsWithNode()
	}

	err := c.resume(ctx)
	if errors.Is(err, errAgain) && ctx.Err() == nil {
		if lost := c.reportLostLayer(); lost != nil {
			return lost
		}
		if c.wasInUse() || podrun.MustNotRepeat(&c.whole, &c.pod) {
			return c.explainAbsence()
		}
	}

	for started := false; errors.Is(err, errAgain); started = true {
		if started && r.AtMostOne { // either the lease comes back, or the node ends this run
			retry.Sleep(ctx, min(r.Lease/6, 100*time.Millisecond))
		}
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}
		if !r.AtMostOne || !r.Agent.GoneBy().IsZero() {
			err = c.start(ctx)
		}
	}

	if run := c.record.Ref.Run; err != nil && run != "" && strings.Contains(err.Error(), run) {
		return namelessError{err, run}
	}

	return err
}

// wasInUse reports whether the container of a pod that was handed out was running when the last node process ended. A
// quiet new start would hide from the pod's user that its processes or its files are lost.
func (c *containerRun) wasInUse() bool {
	return agent.IsHandedOut(&c.whole) && c.pod.Resumed && !c.whole.Status.Started.IsZero()
}

func (m *linuxMachine) reach(step string) {
	if keeper.AfterStep != nil {
		keeper.AfterStep("node " + step)
	}
}

// resume deals with what an earlier call has left. It does not ask Running.Resumed: a pod with AtMostOne is told to
// stop once before its node has a lease, and its exit status must survive that.
func (c *containerRun) resume(ctx context.Context) (err error) {
	var found bool
	c.record, found, err = readRecord(c.pod.StateDir)
	if err != nil {
		return waiting(fmt.Errorf("container: %w", err))
	}

	if !found {
		if err := c.removeUnrecordedRuns(); err != nil {
			return waiting(err)
		}
		return errAgain
	}

	if c.whole.KeepFiles && c.record.Placement != c.pod.Status.Placement { // the pod has been restarted since
		c.record.Over, c.record.Exit = true, nil
	}

	c.record.Over = c.record.Over || c.dir.WasStopped(c.record.Ref) // by a StopAll that was interrupted
	if _, err := os.Lstat(c.dir.Run(c.record.Ref)); err == nil && c.record.Over {
		if err := c.removeRun(c.record.Ref); err != nil {
			return waiting(fmt.Errorf("removing the container's last run: %w", err))
		}
	} else if err == nil {
		c.joinKeptLayer()
		o, err := c.supervise(ctx, false)
		if err != nil {
			return err
		}
		if result := c.conclude(o); o.seen {
			return result
		}
	} else if !c.record.Over { // Config.Dir may have been deleted under it, or be another by now
		ofEarlierRelease := c.cgroup.Child(c.record.Ref.ID())
		if err := errors.Join(c.runCgroup(c.record.Ref).Destroy(), ofEarlierRelease.Destroy()); err != nil {
			return waiting(fmt.Errorf("killing a container that the node's directory does not have: %w", err))
		}
	}

	counted := c.record.Restarts < c.pod.Status.Restarts || c.record.Restarts > c.pod.Status.Restarts && !c.pod.Resumed
	if c.record.Exit == nil || counted {
		return errAgain
	}

	c.pod.Agent.SetTerminationMessage(c.record.Output)
	if exit := c.record.Exit; exit.Code > 128 && !exit.OOMKilled && c.isKeptFromEarlierBoot() {
		return c.explainAbsence() // the signal came from the machine's shutdown
	}

	return c.record.explainExit(*c.record.Exit)
}

// start runs the container from a new bundle, on the first runtime that takes it.
func (c *containerRun) start(ctx context.Context) error {
	if err := c.checkKeeper(); err != nil {
		return waiting(err)
	}

	b, err := c.prepare(ctx)
	if err == nil && c.pod.KeepFiles {
		err = c.prepareKeptLayer(ctx, b)
	}
	if errors.Is(err, schema.ErrFilesLost) {
		return cmp.Or(c.reportLostLayer(), errAgain)
	}
	if ctx.Err() != nil {
		return context.Cause(ctx)
	} else if err != nil {
		return waiting(err)
	}

	keepsProject := c.keepInProject(b)

	var refusals []string
	isPodsFault := false
	for _, program := range b.programs {
		ref := keeper.Ref{Pod: c.id, Run: strings.ToLower(rand.Text()[:8])}
		if c.pod.KeepFiles {
			ref = keptRef(c.id)
			if err := c.clearKeptRun(); err != nil {
				return waiting(err)
			}
		}

		c.record = record{Ref: ref, Placement: c.pod.Status.Placement, Restarts: c.pod.Status.Restarts, Env: b.baseEnv}
		c.record.KeepsProject = keepsProject
		c.record.ImageID = b.imageID
		if err := c.record.write(c.pod.StateDir); err != nil {
			return waiting(fmt.Errorf("writing the container's record: %w", err))
		}

		c.reach("recorded")
		if err := c.writeBundle(b, ref, program); err != nil {
			return waiting(fmt.Errorf("writing the container's bundle: %w", err)) // the next call removes it
		}

		if err := c.makeLayer(b); err != nil {
			return waiting(fmt.Errorf("making the container's writable layer: %w", err))
		}

		c.reach("planned")
		c.podLimitMark = c.podCgroup(c.id).MarkLimit()
		o, err := c.supervise(ctx, true)
		if err != nil {
			return err
		}

		result := c.conclude(o)
		if !o.NotStarted || o.stopped || c.hasExpired() {
			return result
		}

		c.failedStarts.Add(1)
		if !o.ByRuntime {
			return waiting(errors.New(o.Error))
		}

		if c.isPodFullOfVolumes() { // no runtime could start in it
			return &exitError{137, "OOMKilled", "OOMKilled: " + c.explainOOMKill(true)}
		}

		refusals = append(refusals, hideRunName(b.env.Hide(o.Error), ref.Run))
		isPodsFault = isPodsFault || namesProgram(o.Error, b.spec.Process.Args[0])
	}

	c.pod.Identify(runner.Identity{ImageID: b.imageID})
	failure := &exitError{128, "StartError", c.blameMemoryLimit(strings.Join(refusals, "; "))}
	if isPodsFault {
		return podStartError{failure}
	}

	return failure
}

// isDebug is true of a container that must not run twice.
func (c *containerRun) isDebug() bool {
	isThis := func(other workload.Container) bool { return other.Name == c.pod.MainName() }
	return !slices.ContainsFunc(c.whole.AllContainers(), isThis)
}

func (c *containerRun) hasExpired() bool {
	return c.pod.AtMostOne && c.deadline <= keeper.DeadlineAt(time.Now())
}

// conclude removes a run that is over, and returns the runner's result.
func (c *containerRun) conclude(o outcome) error {
	c.reach("ended")
	c.record.Over = true
	if o.Exit != nil && !o.stopped && !o.Exit.Expired {
		c.record.Exit = o.Exit
	}
	if o.Exit != nil && o.Exit.OOMKilled && c.record.OOMCause == "" {
		c.record.OOMCause = c.explainOOMKill(o.Exit.BelowLimit)
	}
	if o.seen {
		c.record.Restarts = c.pod.Status.Restarts
	}

	c.record.Output = c.readMessageFile()
	c.pod.Agent.SetTerminationMessage(c.record.Output)
	noted := c.record.write(c.pod.StateDir)
	c.reach("concluded")
	if o.Exit == nil && !o.NotStarted { // it is stuck; the next call or the pod's release tries again
		return &exitError{137, "", o.Error}
	}

	err := c.removeRun(c.record.Ref)
	if noted != nil { // the disk may have been full of its files
		err = errors.Join(err, c.record.write(c.pod.StateDir))
	}
	if err != nil && c.life.Err() == nil {
		c.pod.Logger.Warn("a container that has ended is not cleared away", "pod", c.pod.Key(), "error", err)
	}

	switch {
	case o.Exit == nil:
		return errAgain
	case o.Exit.Expired && !o.stopped && c.isDebug():
		return &exitError{137, "", "it was killed by its watchdog, because the node process was stalled"}
	case o.Exit.Expired && !o.stopped:
		c.pod.Logger.Warn("a container was killed by its watchdog, because the node process was stalled or dead",
			"pod", c.pod.Key())
		return errAgain
	case o.Exit.OOMKilled:
		c.oomKill.Add(1)
	}

	return c.record.explainExit(*o.Exit)
}

// renew takes the node's latest promise, less the time that a kill needs.
func (c *containerRun) renew() {
	if c.pod.AtMostOne {
		if goneBy := c.pod.Agent.GoneBy(); !goneBy.IsZero() {
			c.deadline = keeper.DeadlineAt(goneBy.Add(-c.pod.Lease / 20))
		}
	}
}

func (c *containerRun) callKeeper(start bool) (*keeper.Call, error) {
	log, err := c.openLog()
	if err != nil && start {
		return nil, err
	}
	defer log.File.Close()

	c.renew()
	if !start {
		return c.keeper.Watch(c.life, c.record.Ref, c.deadline, log)
	}

	netNS, err := c.openNetNS()
	if err != nil {
		return nil, err
	}
	defer netNS.Close()

	return c.keeper.Start(c.life, c.record.Ref, c.deadline, log, netNS, c.admit)
}

// openNetNS returns nil for a pod on the machine's network.
func (c *containerRun) openNetNS() (*os.File, error) {
	if !hasOwnNetwork(c.pod) {
		return nil, nil
	}

	netNS, err := os.Open(c.pod.NetNS)
	if err != nil {
		return nil, fmt.Errorf("opening the pod's network namespace: %w", err)
	}

	return netNS, nil
}

// supervise follows the recorded run to its end, also through the deaths of keepers. After an error it may run on.
func (c *containerRun) supervise(ctx context.Context, start bool) (o outcome, err error) {
	c.countLayer()

	session, end := context.WithCancel(c.life) // of commands and attachments
	defer end()

	defer func() {
		if o.seen {
			c.running.Add(-1)
		}
	}()

	for pause, deaths := (retry.Backoff{First: 10 * time.Millisecond, Max: time.Second}), 0; ; deaths++ {
		call, err := c.callKeeper(start && deaths == 0)
		if err == nil {
			c.reach("called")
			err = c.follow(ctx, call, &o, func() { c.announce(session, start) })
			call.Close()
			if !errors.Is(err, keeper.ErrGone) {
				o.ByRuntime = o.ByRuntime && deaths == 0
				return o, err
			}
		} else if !o.seen || chans.IsClosed(c.pod.Kill) {
			return o, waiting(err)
		}

		c.pod.Logger.Warn("the keeper of containers is gone, and is started again", "pod", c.pod.Key(), "error", err)
		if !retry.Sleep(c.life, pause.Next()) {
			return o, context.Cause(c.life)
		}
	}
}

// follow passes the node's orders to the keeper until that has said its last.
func (c *containerRun) follow(ctx context.Context, call *keeper.Call, o *outcome, running func()) error {
	var feed <-chan time.Time
	if c.pod.AtMostOne {
		ticker := time.NewTicker(max(c.pod.Lease/6, time.Millisecond))
		defer ticker.Stop()
		feed = ticker.C
	}

	var checkLayer <-chan time.Time
	if c.layerFS != nil {
		ticker := time.NewTicker(layerCheckInterval)
		defer ticker.Stop()
		checkLayer = ticker.C
	}

	var stuck <-chan time.Time // nil before the kill
	for stop, kill := ctx.Done(), c.pod.Kill; ; {
		var order func()
		var event keeper.Event
		alive := true
		select {
		case event, alive = <-call.Events:
		case <-feed:
			c.renew()
			call.Renew(c.deadline)
		case <-checkLayer:
			if o.seen && !o.stopped && c.layerFS.HasFailed() { // it cannot be repaired while it is mounted
				c.record.HasLayerFailed = true
				checkLayer, stuck = nil, time.After(keeperPatience)
				call.Kill()
			}
		case <-stop:
			stop, order = nil, call.Stop
		case <-kill:
			kill, order, stuck = nil, call.Kill, time.After(keeperPatience)
		case <-stuck:
			event.Error = errStuck.Error()
		case <-c.life.Done():
		}

		switch {
		case detaches(ctx, c.pod):
			// Even if it has just ended: the node would not record that any more, and the next node process will.
			return runner.ErrDetached
		case c.life.Err() != nil:
			return context.Cause(c.life)
		case !alive:
			return keeper.ErrGone
		case order != nil:
			o.stopped = true
			order()
		case event.PID != 0 && !o.seen:
			o.seen = true
			c.offerExitDetection(event.PID)
			c.spareInit(ctx, event.PID)
			running()
		case event.Exit != nil || event.Error != "":
			o.Event = event
			o.stopped = o.stopped && (o.seen || event.Exit == nil)
			return nil
		}
	}
}

// offerExitDetection keeps probes from failing a container that has ended by itself. The keeper reports an exit only
// after the runtime has cleaned up, which takes seconds on a busy machine.
func (c *containerRun) offerExitDetection(pid int) {
	node, fromNode := c.pod.Agent.(interface{ DetectExitWith(func() bool) })
	if !fromNode {
		return
	}

	start := procfs.ReadStat(pid).Start // empty for a process that the node cannot see, whose probes always count
	node.DetectExitWith(func() bool {
		stat := procfs.ReadStat(pid)
		return stat.Start != start || stat.HasEnded()
	})
}

// announce tells the node that the container runs, and how to reach it until session ends.
func (c *containerRun) announce(session context.Context, started bool) {
	c.reach("running")
	c.running.Add(1)
	if started {
		c.starts.Add(1)
	}

	t := c.newTarget(session)
	if plan, found := keeper.ReadPlan(c.dir.Run(t.ref)); found {
		if _, named := c.cfg.RuntimeClasses[c.pod.RuntimeClass]; started && !named {
			c.proven.Store(&plan.Runtime)
		}
		t.group = plan.Cgroup
	}

	if !started {
		t.removeProcessFiles()
	}

	c.pod.Identify(c.identify(t.group))
	c.offerResize(t.group)
	c.pod.PauseWith(t.setPaused)
	c.pod.MeasureWith(t.measure)
	c.pod.Agent.AttachWith(t.attach)
	t.offerSession()
	c.pod.Agent.Started(t.exec)
}

func (c *containerRun) newTarget(session context.Context) *target {
	t := &target{linuxMachine: c.linuxMachine, session: session, pod: c.pod, ref: c.record.Ref, baseEnv: c.record.Env}
	t.saving = make(chan struct{}, 1)
	t.starts = make(chan struct{}, maxStarts)
	return t
}
