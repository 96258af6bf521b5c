package podrun

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/chans"
	"github.com/clusterparts/clusterparts/internal/retry"
)

// Probe makes one check of a probe. fallback is that of a probe that names none.
func (r *Run) Probe(
	ctx context.Context, pod *runner.Running, p *workload.Probe, fallback func(context.Context, runner.Running) error,
) error {
	wasHeld := chans.IsClosed(r.held)
	err := r.check(ctx, pod, p, fallback)
	if err != nil && !wasHeld && chans.IsClosed(r.held) { // HoldProbes came late, and the start has used up the timeout
		return r.check(ctx, pod, p, fallback)
	}

	return err
}

func (r *Run) check(
	ctx context.Context, pod *runner.Running, p *workload.Probe, fallback func(context.Context, runner.Running) error,
) error {
	if r.IsStarting() && !r.AwaitStart(ctx) {
		return ctx.Err()
	}

	ctx, cancel := context.WithTimeout(ctx, cmp.Or(p.Timeout, time.Second))
	defer cancel()

	switch {
	case p.TCP || p.HTTP != "":
		return checkPort(ctx, pod, p)
	case len(p.Command) == 0:
		return retry.CatchPanic(func() error { return fallback(ctx, *pod) })
	}

	r.AwaitStart(ctx)
	r.mu.Lock()
	exec := r.exec
	r.mu.Unlock()

	if exec == nil {
		return errors.New("an exec probe needs a runner that executes commands, and a pod that has started")
	}

	return retry.CatchPanic(func() error { return exec(ctx, runner.Exec{Command: p.Command}) })
}

// checkPort is not inlined, so that other checks do not grow a stack for its copies of the Running.
//
//go:noinline
func checkPort(ctx context.Context, pod *runner.Running, p *workload.Probe) error {
	return pod.Check(ctx, *p)
}

// DetectExitWith is for a runner that takes a while to return after its process has ended.
func (r *Run) DetectExitWith(hasExited func() bool) { r.hasExited.Store(&hasExited) }

// HasExited reports whether the run's process is known to have ended.
func (r *Run) HasExited() bool {
	hasExited := r.hasExited.Load()
	return hasExited != nil && (*hasExited)()
}

// Exec runs a command beside the pod. It ends with the run at the latest.
func (r *Run) Exec(ctx context.Context, e runner.Exec) error {
	r.mu.Lock()
	exec := r.exec
	r.mu.Unlock()
	return r.callWhileRunning(ctx, exec, e, "execute commands")
}

// Attach connects to the pod's own process.
func (r *Run) Attach(ctx context.Context, e runner.Exec) error {
	r.mu.Lock()
	attach := r.attach
	r.mu.Unlock()
	return r.callWhileRunning(ctx, attach, e, "attach to it")
}

func (r *Run) callWhileRunning(ctx context.Context, f runner.ExecFunc, e runner.Exec, what string) error {
	if f == nil {
		return fmt.Errorf("cluster: the pod's runner does not %s: %w", what, errors.ErrUnsupported)
	}

	ctx, cancel := context.WithCancel(ctx)
	var watcher sync.WaitGroup
	defer watcher.Wait()
	defer cancel()

	watcher.Go(func() {
		select {
		case <-r.closing:
			retry.Sleep(ctx, time.Second) // for the last output
			cancel()
		case <-ctx.Done():
		}
	})

	return retry.CatchPanic(func() error { return f(ctx, e) })
}

// AwaitStart reports whether the runner has said that the pod runs before ctx ended.
func (r *Run) AwaitStart(ctx context.Context) bool {
	select {
	case <-r.started:
		return true
	case <-ctx.Done():
		return false
	}
}

// DialAsNode is behind the checks of package runner.
func (r *Run) DialAsNode(ctx context.Context, addr netip.AddrPort) (net.Conn, error) {
	return r.node.Network.DialContext(ctx, "tcp", addr.String())
}
