package agent

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/base/cause"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/podrun"
	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/retry"
)

// forgetRestartsAfter is the length of a run after which the backoff begins anew.
const forgetRestartsAfter = 10 * time.Minute

// restartBackoff returns the waits between a pod's runs: see workload.Pod.Backoff.
func restartBackoff(p *workload.Pod) retry.Backoff {
	if p.Backoff > 0 {
		return retry.Backoff{First: p.Backoff, Max: 10 * time.Minute}
	}
	return retry.Backoff{First: 100 * time.Millisecond, Max: 5 * time.Minute}
}

// sequel is what follows a container's exit.
type sequel int

const (
	stayEnded sequel = iota
	restartOne
	restartAll
)

// decideRestart applies a container's rules, its policy, or that of its pod. failure is what the run was stopped for,
// or nil.
func decideRestart(
	c *workload.Container, ofPod workload.Restart, isInit bool, exit *workload.Exit, failure error,
) sequel {
	if errors.Is(failure, errNewImage) || errors.Is(failure, errResized) {
		return restartOne
	}

	if exit.Cause == cause.FilesLost { // only its user may start it without them
		return stayEnded
	}

	at := slices.IndexFunc(c.RestartRules, func(rule workload.RestartRule) bool {
		return slices.Contains(rule.Codes, exit.Code) != rule.Except
	})
	policy := cmp.Or(c.Restart, ofPod)

	// A kubelet holds a failed probe against a container that exits with 0, but not a failed hook.
	hasSucceeded := exit.Code == 0 && (failure == nil || cause.Of(failure) == cause.PostStartFailed)

	switch {
	case at >= 0 && c.RestartRules[at].AllContainers:
		return restartAll
	case c.Sidecar:
		return restartOne
	case isInit && hasSucceeded:
		return stayEnded
	case at >= 0:
		return restartOne
	case policy == workload.Never, policy == workload.OnFailure && hasSucceeded:
		return stayEnded
	}
	return restartOne
}

// errRestartAll is why the containers of a group are killed, without hooks or grace, when a rule restarts them all.
var errRestartAll = errors.New("all containers of the pod are restarted")

// runGroups is behind runner.RunContainers. Each restart of all containers has a new group.
func (rc *reconciler) runGroups(
	ctx context.Context, r runner.Running, outer *podrun.Run, run func(context.Context, runner.Running) error,
) error {
	saved := loadGroupRecord(&r, outer)
	for backoff := restartBackoff(&r.Pod); ; {
		began := time.Now()
		round, endRound := context.WithCancelCause(ctx)
		g := rc.newGroup(round, r, saved, outer, run)
		g.restartAll = func() { endRound(errRestartAll) }

		rc.mu.Lock()
		rc.group = g
		rc.mu.Unlock()

		err := g.runAll(round)
		endRound(nil)
		if !errors.Is(context.Cause(round), errRestartAll) {
			return err
		}

		g.save(g.rewind)
		saved, r.Status = g.collectRecords(), rc.currentStatus()
		if time.Since(began) > forgetRestartsAfter {
			backoff.Reset()
		}
		retry.Sleep(ctx, backoff.Next())
	}
}

// rewind lets the containers that were done run again. It is called with the group's lock.
func (g *group) rewind() {
	for _, c := range g.containers {
		if c.record.Done {
			exit := *c.record.Exit
			exit.Final = new(false)
			c.record.Done = false
			c.noteEnd(&exit, nil)
		}
	}
}
