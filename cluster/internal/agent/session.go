package agent

import (
	"context"

	"github.com/clusterparts/clusterparts/cluster/session"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

// Session returns what the runner of a container offers to sessions, and a channel that is closed when the run ends.
func (a *Agent) Session(key string, placement uint64, container string) (session.Backend, <-chan struct{}, error) {
	run, err := a.findContainerRun(key, placement, container)
	if err != nil {
		return session.Backend{}, nil, err
	}

	backend := run.SessionBackend()
	if run.IsPaused() {
		refuseCommands(&backend)
	}

	return backend, run.Ended(), nil
}

// refuseCommands replaces the calls that would hang in a frozen container.
func refuseCommands(b *session.Backend) {
	b.Run = func(context.Context, session.Command, session.Streams) error { return session.ErrPaused }
	b.Start = func(context.Context, string, session.Command) error { return session.ErrPaused }
	b.Send = func(context.Context, string, []byte, bool) (int, error) { return 0, session.ErrPaused }
	b.Resize = func(context.Context, string, workload.TerminalSize) error { return session.ErrPaused }
	b.Signal = func(context.Context, string, int) error { return session.ErrPaused }
	b.Remove = func(context.Context, string) error { return session.ErrPaused }
}

// followTake is called when the pod's row has changed.
func (rc *reconciler) followTake() {
	row, here := rc.agent.pods.Get(rc.key)
	if !here || row.Value.Status.Taken == nil {
		return
	}

	rc.mu.Lock()
	defer rc.mu.Unlock()

	if rc.run == nil || rc.pod == nil { // otherwise the agent's group is not at zero
		return
	}
	if prepare := rc.run.ClaimOnTake(); prepare != nil {
		rc.agent.wg.Go(prepare)
	}
}
