package agent

import (
	"bytes"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/rows/events"
	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/retry"
)

const (
	// pullRecheck is the pause of a pod whose runner keeps the backoff of pulls itself, for all pods of the node. The
	// pod's own backoff would only add to that.
	pullRecheck = 10 * time.Second
	// pullSecretCheck is how often a pod that pauses after a pull looks at the node's copy of its pull secrets.
	pullSecretCheck = time.Second
)

// runnerBacksOff reports whether a runner's error is a failed pull that the runner does not repeat for a while.
func runnerBacksOff(err error) bool { return errors.As(err, new(interface{ BacksOff() })) }

// nextPause returns the wait before a pod's or a container's next attempt.
func nextPause(backoff *retry.Backoff, runnerBacksOff bool) time.Duration {
	if runnerBacksOff {
		return pullRecheck
	}
	return backoff.Next()
}

// untilNewPullSecrets returns a sleep for pauseAfterFailure. After a failed pull, that sleep ends when the pod's pull
// secrets change.
func (a *Agent) untilNewPullSecrets(
	ctx context.Context, p *workload.Pod, reason string, sleep func(time.Duration) bool,
) func(time.Duration) bool {
	if len(p.PullSecrets) == 0 || reason != reasonPullError && reason != events.ImagePullBackOff {
		return sleep
	}

	refused := a.cfg.Files.PullConfigs(ctx, p)
	return func(d time.Duration) bool {
		for ; d > 0; d -= pullSecretCheck {
			if !sleep(min(d, pullSecretCheck)) {
				return false
			}
			if !slices.EqualFunc(refused, a.cfg.Files.PullConfigs(ctx, p), bytes.Equal) {
				return false
			}
		}
		return true
	}
}

// addNewPullConfigs puts the pull secrets that have changed since the pod was prepared before the others. Those others
// may be a Step's.
func (a *Agent) addNewPullConfigs(ctx context.Context, r *runner.Running) {
	added := slices.DeleteFunc(a.cfg.Files.PullConfigs(ctx, &r.Pod), func(config []byte) bool {
		return slices.ContainsFunc(r.PullConfigs, func(known []byte) bool { return bytes.Equal(known, config) })
	})

	if len(added) > 0 {
		r.PullConfigs = slices.Concat(added, r.PullConfigs)
	}
}
