package podrun

import (
	"context"

	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/cluster/session"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

// What the node and our own runners tell each other about a pod with workload.Pod.KeepFiles. The runner first calls
// poddir.MarkKept. While such a pod does not run, the node calls the runner once more, only for the files. The context
// of that call has ended, so a runner that knows nothing of this starts nothing.

// WantsOnlyFiles reports whether r is such a call. A runner that has the files then calls ServeFiles.
func WantsOnlyFiles(r runner.Running) bool {
	run, fromNode := r.Agent.(*Run)
	return fromNode && run.OnlyFiles
}

// ServeFiles offers a backend to sessions, until the node has no more use for the backend, or ctx ends. The node lets
// only those calls through that read, save or remove files.
func ServeFiles(ctx context.Context, r runner.Running, backend session.Backend) {
	r.SessionWith(backend)
	r.Agent.Started(nil)

	select {
	case <-r.Kill:
	case <-ctx.Done():
	}
}

// Fate is what becomes of the files of a pod that has stopped.
type Fate int

// The fates of files.
const (
	RemoveFiles   Fate = iota
	KeepFiles          // the step is undone once more when they are to go
	SetFilesAside      // with poddir.SetAside
)

// Undo undoes a step for a pod that has stopped.
func Undo(ctx context.Context, s runner.Step, p workload.Pod, fate Fate) error {
	if s.Undo != nil {
		if err := s.Undo(ctx, p); err != nil {
			return err
		}
	}

	if s.RemoveFiles == nil || fate == KeepFiles {
		return nil
	}
	return s.RemoveFiles(ctx, p, runner.Removal{SetAside: fate == SetFilesAside})
}
