package agent

import (
	"context"
	"fmt"
	"io"

	"github.com/clusterparts/clusterparts/cluster/internal/base/cause"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/podrun"
	"github.com/clusterparts/clusterparts/cluster/session"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

// Session returns what the runner of a container offers to sessions, and a channel that is closed when the run ends.
func (a *Agent) Session(
	ctx context.Context, key string, placement uint64, container string,
) (session.Backend, <-chan struct{}, error) {
	if err := a.awaitLateStart(ctx, key, placement, container); err != nil {
		return session.Backend{}, nil, err
	}

	run, err := a.findFilesRun(key, placement, container)
	if err != nil {
		return session.Backend{}, nil, err
	}
	if run != nil {
		return a.restrictToFiles(run), run.Ended(), nil
	}

	run, err = a.findContainerRun(key, placement, container)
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

// restrictToFiles returns the backend of a container that has ended. No limit would bound a write.
func (a *Agent) restrictToFiles(run *podrun.Run) session.Backend {
	p := run.Pod()
	err := fmt.Errorf("%w: %s", schema.ErrNotRunning, p.Key())
	if p.Finished() && p.Status.Exit != nil {
		err = fmt.Errorf("%w has ended: %s", err, p.Status.Exit.Message)
	}

	all := run.SessionBackend()
	b := refuseChanges(err)
	b.ReadFile, b.CopyOut = all.ReadFile, all.CopyOut
	b.Stat, b.ReadDir = all.Stat, all.ReadDir
	b.Snapshot = all.Snapshot

	b.RemoveAll = func(ctx context.Context, path string, opts session.FileOptions) error {
		if !a.mayRemoveFiles(ctx, p.Key()) {
			return err
		}
		return all.RemoveAll(ctx, path, opts)
	}

	return b
}

// mayRemoveFiles is false during a save, whose image might still have the files. It is true after a failed attempt,
// since a save may fail until a file is gone.
func (a *Agent) mayRemoveFiles(ctx context.Context, key string) bool {
	rowAllows := func() bool {
		row, here := a.pods.Get(key)
		return here && (row.Value.Status.Stop != workload.Save || row.Value.Status.Cause == cause.SaveFailed)
	}
	if rowAllows() {
		return true
	}

	// The caller may have learned of the failure before this node.
	err := a.pods.CatchUp(ctx, 0)
	return err == nil && rowAllows()
}

// refuseChanges fails the calls that need a process, or change files.
func refuseChanges(err error) session.Backend {
	write := func(context.Context, string, io.Reader, session.WriteOptions) error { return err }
	change := func(context.Context, string, session.FileOptions) error { return err }

	return session.Backend{
		Run:      func(context.Context, session.Command, session.Streams) error { return err },
		Start:    func(context.Context, string, session.Command) error { return err },
		Attach:   func(_ context.Context, _ string, o session.AttachOptions) (int64, error) { return o.Offset, err },
		Signal:   func(context.Context, string, int) error { return err },
		Remove:   func(context.Context, string) error { return err },
		Commands: func(context.Context) ([]session.CommandStatus, error) { return nil, err },
		Describe: func(context.Context, string) (session.Command, error) { return session.Command{}, err },
		Send:     func(context.Context, string, []byte, bool) (int, error) { return 0, err },
		Resize:   func(context.Context, string, workload.TerminalSize) error { return err },

		WriteFile: write,
		CopyIn:    write,
		Mkdir:     change,
		RemoveAll: change,
		Rename:    func(context.Context, string, string, session.FileOptions) error { return err },

		Watch: func(context.Context, string, session.FileOptions, func(session.FileEvent) error) error { return err },
	}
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
