package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"runtime/debug"
	"strings"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/retry"
)

// defaultStopDelay covers the connections that were sent to a pod just before it left its services, and are still on their way.
const defaultStopDelay = 100 * time.Millisecond

// runSupervisor watches one call of Config.Run.
type runSupervisor struct {
	*podWorker
	placed   *workload.Pod
	stop     context.CancelCauseFunc
	kill     func()
	stopping bool
	grace    <-chan time.Time
	failure  error // the probe that the pod was stopped for
}

// runPod calls Config.Run once. It returns how the pod ended by itself or for a failed probe, and nil if the node stopped it.
func (w *podWorker) runPod(p *workload.Pod) *workload.Exit {
	ctx, stop := context.WithCancelCause(context.Background())
	kill := make(chan struct{})
	s := &runSupervisor{podWorker: w, placed: p, stop: stop, kill: sync.OnceFunc(func() { close(kill) })}
	log := w.node.openLogWriter(p)
	r := w.newRunning(ctx, p)
	r.Kill, r.Log = kill, log
	w.setRun(r.run)

	var helpers sync.WaitGroup
	helping, stopHelpers := context.WithCancel(ctx)
	ended, unhealthy, withdrawn := make(chan error, 1), make(chan error, 1), make(chan struct{}, 1)
	withdraw := sync.OnceFunc(func() {
		helpers.Go(func() { w.awaitWithdrawal(helping, p); withdrawn <- struct{}{} })
	})
	if w.judgePlacement(p) != keepRunning { // only a leftover is to be stopped, so Run must not start one
		s.beginStop(context.Canceled)
		s.obeyVerdict(withdraw)
	}
	helpers.Go(func() {
		w.probePod(helping, &helpers, r, unhealthy) // from here, so that Run has a head start
		ended <- w.node.callRun(ctx, r)
	})
	err := s.superviseRun(ended, unhealthy, withdrawn, withdraw)

	closing := errors.Is(context.Cause(ctx), ErrNodeClosed)
	stopHelpers()
	stop(nil)
	s.kill()
	helpers.Wait()
	r.run.closeListeners()
	log.Close()
	w.setRun(nil)
	if w.mayRun = closing && errors.Is(err, ErrDetached); s.stopping && s.failure == nil {
		if !w.mayRun {
			w.changeStatus(func(s *workload.PodStatus) { s.Ready = false })
		}
		return nil
	}
	return describeExit(err, s.failure)
}

// callRun turns a panic into an error. The stack goes to the pod's log.
func (n *Node) callRun(ctx context.Context, r Running) (err error) {
	defer func() {
		if p := recover(); p != nil {
			err = fmt.Errorf("panic: %v", p)
			fmt.Fprintf(r.Log, "%v\n%s", err, debug.Stack())
		}
	}()
	return n.cfg.Run(ctx, r)
}

func (w *podWorker) setRun(run *podRun) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.run = run; !isClosed(w.resumed) {
		close(w.resumed)
	}
}

// describeRun returns the part of a Running that follows from the pod alone.
func (n *Node) describeRun(ctx context.Context, p *workload.Pod) Running {
	dir := n.podDir(p.Key())
	return Running{
		Pod: *p, Store: n.Store, Fence: p.PlacementFence(), Dir: filepath.Join(dir, "work"),
		Network: &podSockets{node: n, addrs: p.Status.Addrs, base: n.cfg.PodNetwork.Network},
		run: &podRun{
			node: n, ctx: ctx, dir: dir, listens: make(chan struct{}, 1), started: make(chan struct{}), listening: map[int]bool{},
		},
	}
}

func (w *podWorker) newRunning(ctx context.Context, p *workload.Pod) Running {
	current := *p
	if row, here := w.agent.placedHere(w.key); here && row.Value.Status.Placement == p.Status.Placement {
		current.Labels, current.Annotations = row.Value.Labels, row.Value.Annotations
	}
	current.Status = w.currentStatus()
	r := w.node.describeRun(ctx, &current)
	if r.Resumed, r.Volumes = w.mayRun, w.volumesOf(p); w.link != nil {
		r.Network, r.NetNS = &podSockets{node: w.node, addrs: r.Status.Addrs, base: w.link}, w.link.Path()
	}
	return r
}

// superviseRun returns Run's result. Until then it stops the pod when the row, the lease, a probe or the node's end says so.
func (s *runSupervisor) superviseRun(ended, unhealthy <-chan error, withdrawn <-chan struct{}, withdraw func()) error {
	detach, closed := s.agent.ctx.Done(), s.node.ctx.Done()
	for {
		select {
		case err := <-ended:
			return err
		case <-s.changed:
			s.obeyVerdict(withdraw)
		case <-withdrawn:
			s.beginStop(context.Canceled)
		case failure := <-unhealthy:
			if !s.stopping {
				s.failure = failure
				s.changeStatus(func(status *workload.PodStatus) {
					status.Ready, status.Message = false, shortenMessage(failure.Error())
				})
				s.beginStop(failure)
			}
		case <-s.grace:
			s.kill()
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

func (s *runSupervisor) obeyVerdict(withdraw func()) {
	switch v := s.judgePlacement(s.placed); {
	case s.mustDieNow(s.placed):
		s.beginStop(context.Canceled)
		s.kill()
	case v == stopMoved:
		s.beginStop(context.Canceled)
	case v == stopInOrder:
		withdraw()
	}
}

func (s *runSupervisor) stopForNode() {
	if s.placed.AtMostOne || s.judgePlacement(s.placed) != keepRunning {
		s.beginStop(context.Canceled)
	} else {
		s.beginStop(ErrNodeClosed)
	}
}

func (s *runSupervisor) beginStop(cause error) {
	if !s.stopping {
		s.stopping, s.grace = true, time.After(s.placed.GracePeriod())
		s.stop(cause)
	}
}

// awaitWithdrawal waits until no node sends new connections to a pod whose row says Stop.
func (w *podWorker) awaitWithdrawal(ctx context.Context, p *workload.Pod) {
	row, _ := w.agent.placedHere(w.key)
	_ = w.node.barrier.awaitSettled(ctx, row.Revision) // it fails only when ctx ends
	delay := p.StopDelay
	if len(p.Ports) > 0 && w.currentStatus().Ready {
		delay = cmp.Or(delay, defaultStopDelay)
	}
	retry.Sleep(ctx, delay)
}

// describeExit interprets what Run returned, perhaps after a probe had failed.
func describeExit(err, probeFailure error) *workload.Exit {
	exit := &workload.Exit{Time: time.Now().UTC(), Message: "success"}
	if err = cmp.Or(err, probeFailure); err == nil {
		return exit
	}
	exit.Code, exit.Message = 1, shortenMessage(cmp.Or(probeFailure, err).Error())
	if coded := interface{ ExitCode() int }(nil); errors.As(err, &coded) && coded.ExitCode() > 0 {
		exit.Code = coded.ExitCode()
	}
	return exit
}

// shortenMessage makes a text fit for a status, which every node decodes, and which must read back as it was written.
func shortenMessage(text string) string {
	const limit = 1024
	if len(text) > limit {
		text = text[:limit] + "…"
	}
	return strings.ToValidUTF8(text, "?")
}
