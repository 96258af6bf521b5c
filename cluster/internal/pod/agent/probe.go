package agent

import (
	"cmp"
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/base/cause"
	"github.com/clusterparts/clusterparts/cluster/internal/base/probing"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/podrun"
	"github.com/clusterparts/clusterparts/cluster/internal/rows/events"
	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/chans"
	"github.com/clusterparts/clusterparts/internal/retry"
)

// A runner has this much time to call HoldProbes before the first check. A function may never call it, so the first is
// short. One that runs images does, and a busy machine must not make a pod ready that has not been pulled.
const (
	headStart      = time.Millisecond
	imageHeadStart = 3 * time.Second
)

var defaultProbe workload.Probe

// probesWhileStopping reports whether a run's readiness probe goes on until the run has ended. A service without other
// endpoints sends to a pod that stops for as long as the pod is ready.
func probesWhileStopping(readiness *workload.Probe, isReady bool, cause error) bool {
	return readiness != nil && isReady && errors.Is(cause, context.Canceled)
}

// prober runs the probes of one run.
type prober struct {
	r            *runner.Running
	run          *podrun.Run
	changeStatus func(func(*workload.PodStatus))
	fallback     func(context.Context, runner.Running) error // of a probe that names no check
	afterStartup func()
	stopping     <-chan struct{} // ends the liveness probe alone
	pretends     bool

	hasStartedUp atomic.Bool

	began   time.Time
	serving bool // the pod has run through a restart of the node process, so it needs no time to start

	quietFor time.Duration // from began: see tellCheck
}

// probePod starts the probes. The error of a startup or liveness probe that fails goes to unhealthy.
func (rc *reconciler) probePod(
	ctx context.Context, wg *sync.WaitGroup, r *runner.Running, run *podrun.Run, stopping <-chan struct{},
	unhealthy func(error),
) {
	p := &prober{
		r:            r,
		run:          run,
		fallback:     rc.agent.cfg.Probe,
		afterStartup: func() {},
		stopping:     stopping,
		began:        time.Now(),
		pretends:     rc.agent.cfg.Pretends,
	}

	p.changeStatus = func(change func(*workload.PodStatus)) {
		rc.changeStatus(func(s *workload.PodStatus) {
			if ctx.Err() == nil { // a group may have taken over
				change(s)
			}
		})
	}

	wg.Go(func() { // a pod that is ready at once saves this write
		if r.Status.Started.IsZero() && retry.Sleep(ctx, time.Second) && (!run.IsStarting() || run.AwaitStart(ctx)) {
			p.changeStatus(p.noteStart)
		}
	})

	wg.Go(func() {
		wait := headStart
		if rc.agent.cfg.RunsImages && r.Image != "" {
			wait = imageHeadStart
		}
		if !sleepUnless(ctx, wait, run.Held()) {
			return
		}
		if run.IsStarting() && run.AwaitStart(ctx) { // the pull of an image is not the program's time to start
			p.began = time.Now()
		}

		p.probe(ctx, wg, unhealthy)
	})
}

func (p *prober) noteStart(s *workload.PodStatus) {
	p.run.TellStart()
	if s.Reason != "" { // the message says why an earlier attempt has failed
		s.Message = ""
	}
	s.Phase, s.Started, s.Reason = workload.Running, cmp.Or(s.Started, p.run.Since()), ""
	s.ImageID = cmp.Or(p.run.Identity().ImageID, s.ImageID)
	s.AwaitsStartup = p.r.Startup != nil && !p.hasStartedUp.Load()
}

// probe leaves the periodic checks to wg. They go on until ctx ends.
func (p *prober) probe(ctx context.Context, wg *sync.WaitGroup, unhealthy func(error)) {
	r, readiness := p.r, cmp.Or(p.r.Readiness, &defaultProbe)
	if p.began.IsZero() {
		p.began = time.Now()
	}

	if r.Resumed && r.Status.Ready { // Run may have found it again, or started it anew
		err := p.check(ctx, readiness)
		if err == nil && r.Liveness != nil && !r.Liveness.MissingPort {
			err = p.check(ctx, r.Liveness)
		}
		if ctx.Err() != nil {
			return
		}
		p.serving = err == nil || p.isDiscarded(err)
		p.reportReadiness(p.serving, err, 0)
	}

	if r.Startup != nil && !p.serving {
		if err := p.awaitStartup(ctx); err != nil {
			if ctx.Err() == nil {
				unhealthy(cause.Errorf(cause.StartupFailed, "Startup probe failed: %w", err))
			}
			return
		}
	}

	p.hasStartedUp.Store(true)
	p.changeStatus(func(s *workload.PodStatus) { s.AwaitsStartup = false })
	p.afterStartup()

	if r.Liveness != nil {
		wg.Go(func() { p.followLiveness(ctx, wg, unhealthy) })
	}

	p.followReadiness(ctx, wg, readiness)
}

func (p *prober) check(ctx context.Context, probe *workload.Probe) error {
	pretends := p.pretends && !probe.MissingPort // a test has to notice a mistyped port
	if pretends && probe == p.r.Readiness {
		probe = &workload.Probe{Timeout: probe.Timeout}
	} else if pretends && (probe.TCP || probe.HTTP != "" || len(probe.Command) > 0) {
		return nil
	}

	err := p.run.WhileThawed(ctx, func() error { return p.run.Probe(ctx, p.r, probe, p.fallback) })
	p.run.Probes().Count(&p.r.Pod, probe, err)
	p.tellCheck(ctx, probe, err)
	return err
}

// isDiscarded reports whether a check counts neither as a success nor as a failure. A kubelet treats a body that stalls
// or breaks off so: the pod does not become ready by it, and is not restarted for it.
func (p *prober) isDiscarded(result error) bool {
	return errors.As(result, new(*probing.BodyError)) && followsKubelet(&p.r.Pod)
}

func probePeriod(p *workload.Probe) time.Duration { return cmp.Or(p.Period, 10*time.Second) }

func probeFailures(p *workload.Probe) int { return cmp.Or(p.Failures, 3) }

func (p *prober) awaitDelay(ctx context.Context, probe *workload.Probe) bool {
	return ctx.Err() == nil && (p.serving || sleepWhileThawed(ctx, p.run, p.began, probe.Delay))
}

// pauseWhileStarting waits for an eighth of the time since from, so that a pod is found ready little later than it is.
func (p *prober) pauseWhileStarting(ctx context.Context, probe *workload.Probe, from time.Time) bool {
	return sleepUnless(ctx, min(max(time.Since(from)/8, time.Millisecond), probePeriod(probe)), p.run.Listens())
}

// sleepUnless reports whether ctx still lives.
func sleepUnless(ctx context.Context, d time.Duration, wake <-chan struct{}) bool {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.C:
	case <-wake:
	case <-ctx.Done():
	}
	return ctx.Err() == nil
}

// awaitStartup allows as much time as Failures checks would take, one per Period. A manifest's pod also gets that many
// checks, however slow they are.
func (p *prober) awaitStartup(ctx context.Context) error {
	probe := p.r.Startup
	if !p.awaitDelay(ctx, probe) {
		return ctx.Err()
	}

	from, frozenBefore := time.Now(), p.run.FrozenFor()
	for checks := 1; ; checks++ {
		err := p.check(ctx, probe)
		ran := time.Since(from) - (p.run.FrozenFor() - frozenBefore)
		isLate := ran/probePeriod(probe) >= time.Duration(probeFailures(probe))
		hasFailed := isLate && (checks >= probeFailures(probe) || !followsKubelet(&p.r.Pod)) && !p.run.HasExited()
		if err == nil || hasFailed && !p.isDiscarded(err) || !p.pauseWhileStarting(ctx, probe, from) {
			return err
		}
	}
}

func (p *prober) followLiveness(ctx context.Context, wg *sync.WaitGroup, unhealthy func(error)) {
	probe, failures := p.r.Liveness, 0
	if !p.awaitDelay(ctx, probe) {
		return
	}

	var first time.Duration
	if probe.Delay == 0 { // the process has only just been started
		first = probePeriod(probe)
	}

	newRepeater(ctx, wg, func(loop *repeater) {
		if chans.IsClosed(p.stopping) {
			loop.end()
			return
		}

		if err := p.check(ctx, probe); err == nil {
			failures = 0
		} else if !p.isDiscarded(err) && !p.run.HasExited() { // otherwise its exit code decides
			failures++
			if failures >= probeFailures(probe) && ctx.Err() == nil {
				unhealthy(cause.Errorf(cause.LivenessFailed, "Liveness probe failed: %w", err))
				loop.end()
				return
			}
		}

		loop.pause(probePeriod(probe), nil)
	}).pause(first, nil)
}

// readinessChecks is what a readiness probe remembers between two checks.
type readinessChecks struct {
	probe         *workload.Probe
	from          time.Time
	ready, passed bool
	streak        int             // of results that contradict ready
	lateHold      <-chan struct{} // nil if the probes had been held before the last check, or that does not matter
}

func (p *prober) followReadiness(ctx context.Context, wg *sync.WaitGroup, probe *workload.Probe) {
	if !p.awaitDelay(ctx, probe) {
		return
	}

	c := &readinessChecks{probe: probe, from: time.Now(), ready: p.serving, passed: p.serving}
	round := func(loop *repeater) {
		p.checkReadiness(ctx, c)
		for !c.passed && p.pauseWhileStarting(ctx, probe, c.from) {
			p.checkReadiness(ctx, c)
		}
		loop.pause(probePeriod(probe), c.lateHold)
	}

	loop := newRepeater(ctx, wg, round)
	if !p.serving {
		p.run.OnHold(loop.hurry)
	}

	round(loop)
}

func (p *prober) checkReadiness(ctx context.Context, c *readinessChecks) {
	if c.lateHold != nil && p.run.IsStarting() {
		// The head start was too short, so the checks have passed before there was a pod.
		c.ready, c.passed, c.streak = false, false, 0
		p.reportReadiness(false, nil, 0)
	}

	c.lateHold = p.run.Held()
	if p.serving || chans.IsClosed(c.lateHold) {
		c.lateHold = nil
	}

	err := p.check(ctx, c.probe)
	if ctx.Err() != nil {
		return
	}

	if p.isDiscarded(err) {
		p.reportReadiness(c.ready, err, time.Since(c.from))
		return
	}

	needed := cmp.Or(c.probe.Successes, 1)
	if c.ready {
		needed = probeFailures(c.probe)
	}

	c.streak++
	if c.ready == (err == nil) {
		c.streak = 0
	} else if c.streak >= needed {
		c.ready, c.streak = !c.ready, 0
	}

	c.passed = c.passed || err == nil
	p.reportReadiness(c.ready, err, time.Since(c.from))
}

// reportReadiness gives the reason only once, and only when the pod has had a moment to start: each message is a write.
func (p *prober) reportReadiness(ready bool, err error, waited time.Duration) {
	p.changeStatus(func(s *workload.PodStatus) {
		switch {
		case ready && !s.Ready:
			p.noteStart(s)
			s.ReadySince, s.Message = time.Now().UTC(), ""
		case !ready && err != nil && (s.Ready || s.Message == "" && waited >= time.Second):
			s.Cause, s.Message = cause.ReadinessFailed, events.Shorten("Readiness probe failed: "+err.Error())
		}
		s.Ready = ready
	})
}
