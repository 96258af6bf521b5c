package agent

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/base/cause"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/podrun"
	"github.com/clusterparts/clusterparts/cluster/internal/rows/events"
	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/retry"
)

const (
	// settledAfter is how long a pod has to run for its evictions and unfit nodes to be forgotten.
	settledAfter = 10 * time.Minute
	// MaxUnfit limits PodStatus.Unfit.
	MaxUnfit = 8
)

// attempts is what the reconciler's own goroutine remembers of the starts of one placement.
type attempts struct {
	run          *podrun.Run // of the last one; nil if a step has failed
	isPodsFault  bool        // the last one has failed as it would on any node
	backsOff     bool        // it was a pull, which the runner does not repeat for a while
	stepFailed   bool        // and the status has its error
	failingSince time.Time   // zero if the last one started the pod
	settle       *time.Timer
	backoff      retry.Backoff
}

// moveAway asks for the pod to be rescheduled, with a note in its status. It returns when ctx ends, which the answer
// brings about.
func (rc *reconciler) moveAway(ctx context.Context, p *workload.Pod, why string, note func(*workload.PodStatus)) {
	why = events.Shorten(why)
	rc.changeStatus(func(s *workload.PodStatus) { s.Ready, s.Cause, s.Message = false, cause.Evicted, why; note(s) })
	for wait := (retry.Backoff{First: 20 * time.Millisecond, Max: rc.agent.cfg.Timings.Lease}); ctx.Err() == nil; {
		err := rc.report(ctx, p)
		if err == nil {
			err = rc.agent.cfg.Reports.Evict(ctx, p, why)
		}
		if err == nil {
			<-ctx.Done()
		} else if wait.Wait(ctx) {
			rc.log.Warn("the eviction of a pod is not stored", "pod", rc.key, "error", err)
		}
	}
}

// pauseOrMove waits before the next attempt. A pod that has not got as far as to start for a whole Failover goes to
// another node, if it can and the fault is not its own. One that is back on a node that it has left for that reason
// probably starts nowhere, so it stays longer.
func (rc *reconciler) pauseOrMove(ctx context.Context, p *workload.Pod, pause time.Duration) {
	cfg, tried := &rc.agent.cfg, &rc.attempts
	if tried.isPodsFault || tried.run != nil && !tried.run.IsStarting() || rc.mayRun || p.DeleteOnEviction ||
		p.Origin.Kind == workload.DaemonSet || len(cfg.Volumes(p)) > 0 {
		tried.failingSince = time.Time{}
		rc.pauseAttempts(ctx, p, pause)
		return
	}

	if tried.failingSince.IsZero() {
		tried.failingSince = time.Now()
	}

	patience, status := cfg.Timings.Failover, rc.currentStatus()
	if slices.Contains(status.Unfit, cfg.Node) || len(status.Unfit) >= MaxUnfit {
		patience = max(patience, settledAfter)
	}

	switch left := patience - time.Since(tried.failingSince); {
	case left > 0:
		rc.pauseAttempts(ctx, p, min(pause, left))
	case cfg.LeaseEnd().IsZero() || cfg.OthersRunPods == nil || !cfg.OthersRunPods():
		rc.pauseAttempts(ctx, p, pause)
	default:
		rc.moveAway(ctx, p, "it does not start on node "+cfg.Node+": "+status.Message, func(s *workload.PodStatus) {
			if slices.Contains(s.Unfit, cfg.Node) || len(s.Unfit) >= MaxUnfit { // a new round
				s.Unfit = nil
			}
			s.Unfit = append(slices.Clip(s.Unfit), cfg.Node)
		})
	}
}

func (rc *reconciler) pauseAttempts(ctx context.Context, p *workload.Pod, pause time.Duration) {
	sleep := func(d time.Duration) bool { return retry.Sleep(ctx, d) }
	reason := rc.currentStatus().Reason
	pauseAfterFailure(pause, reason, rc.agent.untilNewPullSecrets(ctx, p, reason, sleep), rc.changeStatus)
}

// noteRun is called when a run begins, and with nil when it has ended.
func (rc *reconciler) noteRun(run *podrun.Run) {
	if rc.attempts.settle != nil {
		rc.attempts.settle.Stop()
	}
	if run == nil {
		return
	}

	rc.attempts.run = run
	if s := rc.currentStatus(); s.Evictions > 0 || len(s.Unfit) > 0 {
		rc.attempts.settle = time.AfterFunc(settledAfter, func() {
			rc.changeStatus(func(s *workload.PodStatus) { s.Evictions, s.Unfit = 0, nil })
		})
	}
}

// leaveOldAddress is a step for pods that share the machine's addresses. A placement keeps the addresses that it has,
// so the pod needs a new one if the machine has come back with others. Of the second family a machine often has
// several, and the pod's is as good as the one that the node has chosen this time.
func (rc *reconciler) leaveOldAddress(ctx context.Context, r *runner.Running) error {
	if rc.agent.cfg.SharedAddrs == nil || len(r.Status.Addrs) == 0 {
		return nil
	}

	now := rc.agent.cfg.SharedAddrs()
	for i, addr := range r.Status.Addrs {
		knowsFamily := slices.ContainsFunc(now, func(a netip.Addr) bool { return a.Is4() == addr.Is4() })
		if !slices.Contains(now, addr) && (i == 0 || knowsFamily && !rc.agent.canBind(ctx, addr)) && ctx.Err() == nil {
			rc.moveAway(ctx, &r.Pod, fmt.Sprintf("node %s no longer has the address %v", rc.agent.cfg.Node, addr),
				func(*workload.PodStatus) {})
		}
	}

	return nil
}

func (a *Agent) canBind(ctx context.Context, addr netip.Addr) bool {
	socket, err := a.cfg.Dial.ListenPacket(ctx, "udp", netip.AddrPortFrom(addr, 0).String())
	if err == nil {
		socket.Close()
	}
	return err == nil
}
