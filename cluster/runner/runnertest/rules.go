package runnertest

import (
	"context"
	"errors"
	"strings"
	"sync/atomic"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/pod/podrun"
	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

func checkSuccess(p *pod) {
	c := p.start()
	p.touch(fileSucceed)
	if err := c.wait(); err != nil {
		p.Errorf("the pod has succeeded, and Run returns %v; want nil", err)
	}
}

func checkFailureAndRestart(p *pod) {
	for run := 1; run <= 2; run++ {
		c := p.start()
		p.touch(fileFail)
		p.expectFailure(c.wait())
		p.expectStarts(run)
		p.remove(fileFail)
		p.row.Status.Restarts++
	}
}

func checkLog(p *pod) {
	c := p.start()
	p.awaitLog(standardOutput)
	p.awaitLog(standardError)
	p.touch(fileLastWords)
	p.touch(fileSucceed)
	_ = c.wait() // checkSuccess judges it
	if log := p.log(); !strings.Contains(log, lastWords) {
		p.Errorf("Run has returned, and the log lacks the pod's last line: %q", log)
	}
}

func checkEndedContext(p *pod) {
	for _, resumed := range []bool{false, true} {
		c := p.prepare(resumed)
		c.stop(context.Canceled)
		_ = c.begin().wait() // the node ignores it
		p.expectGone("Run was called with an ended context")
		p.expectStarts(0)
	}
}

func checkStop(p *pod) {
	c := p.start()
	c.stop(context.Canceled)
	p.awaitFile(fileStopping, "the pod is asked to stop when the context ends")
	p.awaitAlive("the pod may take its time to stop until Kill is closed")
	time.Sleep(quietTime)
	if c.hasReturned() {
		p.Fatalf("Run has returned %v, and the pod has not been given the time to stop", c.err)
	}

	p.touch(fileSucceed)
	p.expectAttached(c.wait())
}

func checkKill(p *pod) {
	c := p.start()
	c.stop(context.Canceled)
	c.kill()
	p.expectAttached(c.wait())
	p.expectGone("Run has returned after Kill")
	p.prepare(true).begin()
	p.awaitAlive("a kill is not the pod's own end, so the next call starts it")
	p.expectStarts(2)
}

func checkChildren(p *pod) {
	p.touch(fileChild)
	c := p.start()
	p.touch(fileSucceed)
	_ = c.wait() // checkSuccess judges it
	p.expectGone("the pod has started a child and ended, Run has returned")
}

func checkProbes(p *pod) {
	c := p.start()
	if err := c.probe(p.limited(), workload.Probe{}); err != nil {
		p.Errorf("the pod runs, and its probes are held: Started must follow HoldProbes: %v", err)
	}
}

func checkExecProbes(p *pod) {
	c := p.start()
	healthy := workload.Probe{Command: p.shell("[ -e " + fileHealthy + " ]"), Timeout: p.cfg.Patience}
	if c.probe(p.limited(), healthy) == nil {
		p.Error("a probe's command has failed, and the ExecFunc returns nil")
	}

	p.touch(fileHealthy)
	if err := c.probe(p.limited(), healthy); err != nil {
		p.Fatalf("a probe's command has succeeded, and the result is: %v", err)
	}

	ctx, cancel := context.WithCancel(p.limited())
	defer cancel()

	result := make(chan error, 1)
	endless := workload.Probe{
		Command: p.shell(": >" + fileProbing + "; while [ -e " + fileProbing + " ]; do sleep 0.1; done"),
		Timeout: time.Hour,
	}
	go func() { result <- c.probe(ctx, endless) }()
	p.awaitFile(fileProbing, "a probe's command is run")
	cancel()
	p.await("the ExecFunc returns when its context ends", func() bool { return len(result) > 0 })
	if <-result == nil {
		p.Error("a probe's command was cut short, and the ExecFunc returns nil")
	}

	p.awaitAlive("the pod outlives its probes")
}

// refusalSpy notes that Enforces has refused the pod.
type refusalSpy struct {
	*podrun.Run
	refused atomic.Bool
}

func (s *refusalSpy) Enforces(guards, limits []string) error {
	err := s.Run.Enforces(guards, limits)
	if err != nil {
		s.refused.Store(true)
	}
	return err
}

// A runner need not call Enforces. One that does must obey it.
func checkGuard(p *pod) {
	p.row.Security.Other = []string{"aGuardThatNobodyEnforces"}
	c := p.prepare(false)
	spy := &refusalSpy{Run: c.agent}
	c.running.Agent = spy
	c.begin()
	p.await("Run refuses or starts the pod", func() bool { return c.hasReturned() || p.shared.has(fileStarts) })
	if !spy.refused.Load() {
		return
	}

	if p.shared.has(fileStarts) {
		p.Fatal("Enforces has refused the pod, and it is started")
	}

	if _, isRefusal := errors.AsType[*runner.GuardError](c.err); !isRefusal {
		p.Errorf("Enforces has refused the pod, and Run returns %v; want that error", c.err)
	}
}

// After a reboot the node says Resumed, and nothing runs.
func checkResumeWithoutPod(p *pod) {
	p.prepare(true).begin()
	p.awaitAlive("a Resumed pod that does not run is started")
	p.expectStarts(1)
}

func checkEndsWithNode(p *pod) {
	c := p.start()
	p.await("a runner that does not detach says EndsWithNode", func() bool { return !c.agent.MayDetach() })
	p.expectAttached(c.closeNode())
	p.expectGone("Run has returned without ErrDetached")
}

func checkDetachAndResume(p *pod) {
	p.startAndDetach()
	p.touch(fileLastWords)
	p.awaitFile(fileSpoke, "a detached pod can write to its output")

	c := p.prepare(true).begin()
	if err := c.probe(p.limited(), workload.Probe{}); err != nil {
		p.Errorf("Started must also be called for a pod that is found again: %v", err)
	}

	if p.cfg.Execs {
		if err := c.probe(p.limited(), workload.Probe{Command: p.shell(":"), Timeout: p.cfg.Patience}); err != nil {
			p.Errorf("the exec probe of a pod that was found again: %v", err)
		}
	}

	p.awaitAlive("a pod that is found again runs on")
	p.awaitLog(lastWords)
	p.touch(fileFail)
	p.expectFailure(c.wait())
	p.expectStarts(1)
}

func checkEndWhileDetached(p *pod) {
	p.startAndDetach()
	p.touch(fileFail)
	p.awaitGone("the pod ends when it is told to")
	p.expectFailure(p.prepare(true).begin().wait())
	p.expectStarts(1)
}

// The node is closed as soon as it has been opened. A runner that lets select choose between the two channels soon
// takes Kill.
func checkDetachAgain(p *pod) {
	p.startAndDetach()
	for range 16 {
		c := p.prepare(true)
		c.stop(runner.ErrNodeClosed)
		c.kill()
		if err := c.begin().wait(); !errors.Is(err, runner.ErrDetached) {
			p.Fatalf("the node was closed before a Resumed call, and Run returns %v; want ErrDetached", err)
		}
	}

	p.awaitAlive("a detached pod runs on")
	p.expectStarts(1)
	p.prepare(true).begin() // the test's end stops it, so that the runner clears up
}

// The node process dies before it has noted the end, and the next one calls once before it has a lease.
func checkEndIsKept(p *pod) {
	c := p.start()
	p.touch(fileFail)
	_ = c.wait() // checkFailureAndRestart judges it
	p.reopen()
	c = p.prepare(true)
	c.stop(context.Canceled)
	_ = c.begin().wait() // the node ignores it
	p.expectFailure(p.prepare(true).begin().wait())
	p.expectStarts(1)
	p.remove(fileFail)
	p.row.Status.Restarts++
	p.prepare(true).begin()
	p.awaitAlive("a Resumed pod is started once its last end has been counted in Status.Restarts")
}

// The pod was deleted or moved while the node process was away.
func checkStopLeftover(p *pod) {
	p.startAndDetach()
	c := p.prepare(true)
	c.stop(context.Canceled)
	c.begin()
	p.awaitFile(fileStopping, "a Resumed pod whose context has ended is asked to stop")
	c.kill()
	p.expectAttached(c.wait())
	p.expectGone("Run has returned after Kill")
	p.expectStarts(1)
}

func checkAtMostOne(p *pod) {
	p.row.AtMostOne = true
	c := p.start()
	p.setLease(false)
	c.stop(context.Canceled)
	c.kill()
	p.expectAttached(c.wait())
	p.expectGone("Run has returned after Kill")
}

func checkAtMostOneRefused(p *pod) {
	p.row.AtMostOne = true
	c := p.prepare(false).begin()
	p.await("Run refuses the pod", func() bool { return c.hasReturned() || p.shared.has(fileStarts) })
	if p.shared.has(fileStarts) || c.err == nil {
		p.Error("a runner without a watchdog must refuse a pod with AtMostOne with an error")
	}
}

// The lease has run out between the node's decision and the call.
func checkNoLease(p *pod) {
	p.row.AtMostOne = true
	p.setLease(false)
	p.prepare(false).begin()
	p.expectGone("GoneBy is the zero time")
	p.expectStarts(0)
}

// On a busy machine a good runner can be too late with the next time, so the pod gets further runs.
func checkRenewal(p *pod) {
	p.row.AtMostOne = true
	p.await("a pod outlives its first GoneBy while the node has its lease", func() bool {
		c := p.start()
		starts, first := p.starts(), p.lastPromise()
		time.Sleep(time.Until(first) + quietTime)

		// A runner may start it again after the kill.
		lives := !p.isQuiet() && p.starts() == starts && p.lastPromise().After(first)
		c.stop(context.Canceled)
		c.kill()
		_ = c.wait() // checkAtMostOne judges it
		p.row.Status.Restarts++
		return lives
	})
}

// The node stalls: it neither renews its lease, nor closes Kill, nor answers.
func checkDeadline(p *pod) {
	p.row.AtMostOne = true
	c := p.start()
	promised, wake := p.stall()
	time.Sleep(time.Until(promised))
	p.awaitGone("a pod with AtMostOne is killed at GoneBy, although the node is stalled")
	wake()
	c.stop(context.Canceled)
	c.kill()
	p.expectAttached(c.wait())
	p.setLease(true)
	p.prepare(true).begin()
	p.awaitAlive("the watchdog's kill is not the pod's own end, so the next call starts it")
}
