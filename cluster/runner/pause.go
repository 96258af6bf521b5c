package runner

import "context"

// PauseFunc freezes a container's processes or lets them go on, and returns when that is done. The function must be
// idempotent. An error with errors.ErrUnsupported means that the container cannot be paused here.
type PauseFunc = func(ctx context.Context, paused bool) error

// PauseWith tells the node how to pause the container, for the rest of this run: see workload.Pods.Pause. Call
// PauseWith before [Agent.Started]. The node makes one call at a time, from other goroutines, perhaps just after Run
// has returned. A later call replaces the function. Default: Pods.Pause returns errors.ErrUnsupported.
//
// Run must still stop a paused container when its context ends, and at Kill. A container that Run detaches from stays
// paused, and the next node process says again which state it wants. That process waits a minute for PauseWith, or
// without a limit once Run has called [Agent.HoldProbes] or [RunContainers].
func (r Running) PauseWith(pause PauseFunc) {
	if agent, fromNode := r.Agent.(interface{ PauseWith(PauseFunc) }); fromNode {
		agent.PauseWith(pause)
	}
}
