package agent

import (
	"context"
	"time"

	"github.com/clusterparts/clusterparts/internal/retry"
)

// The node cannot tell a plain function from a runner that has yet to call HoldProbes. So if a busy machine delays that
// call beyond the head start, the pod is reported as ready before it runs. Calls that rely on the report wait here.

// lateStartTimeout counts from the beginning of the run. It bounds the wait for a slow pull or init container.
const lateStartTimeout = 30 * time.Second

// awaitLateStart returns when the state of a container is fit to decide a call, or with the error of ctx.
func (a *Agent) awaitLateStart(ctx context.Context, key string, placement uint64, container string) error {
	backoff := retry.Backoff{First: headStart, Max: 50 * time.Millisecond}
	for a.mayStartLate(key, placement, container) {
		if !retry.Sleep(ctx, backoff.Next()) {
			return ctx.Err()
		}
	}

	return nil
}

// mayStartLate checks the stages of a start in their order, so that it misses no run that advances meanwhile.
func (a *Agent) mayStartLate(key string, placement uint64, container string) bool {
	whole, g, err := a.findRun(key, placement, container)
	switch {
	case err != nil || time.Since(whole.Since()).Abs() > lateStartTimeout:
		return false
	case whole.MayYetHoldProbes():
		return true
	case !whole.IsReportedStarted():
		return false
	case whole.IsStarting():
		return true
	case g == nil:
		return whole.HasContainerRuns()
	}

	return g.awaitsFirstRun(container)
}

// awaitsFirstRun reports whether a container has neither started nor failed to start.
func (g *group) awaitsFirstRun(name string) bool {
	g.mu.Lock()
	defer g.mu.Unlock()

	for _, c := range g.containers {
		if c.Name == name {
			return !c.running && c.record.Exit == nil && c.status.Reason == ""
		}
	}

	return false
}
