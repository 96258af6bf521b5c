package testcluster

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"slices"

	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

// RunContainer is one run of a container. completes reports whether the container is meant to exit.
type RunContainer func(ctx context.Context, r runner.Running, completes bool) error

func (run RunContainer) runPod(ctx context.Context, pod runner.Running) error {
	return runner.RunContainers(ctx, pod, func(ctx context.Context, r runner.Running) error {
		// A container whose variables cannot be resolved does not start.
		if _, err := r.Environ(nil); err != nil || ctx.Err() != nil {
			return err
		}

		completes := cmp.Or(pod.Restart, workload.Always) != workload.Always
		if i := slices.IndexFunc(pod.Init, func(c workload.Container) bool { return c.Name == r.Container }); i >= 0 {
			completes = !pod.Init[i].Sidecar
		}

		r.Agent.Started(nil)
		if run != nil {
			return run(ctx, r, completes)
		}

		Pretend(ctx, r.Log, r.Image, completes)
		return nil
	})
}

// Pretend returns at once for a container that completes, and otherwise when ctx ends.
func Pretend(ctx context.Context, log io.Writer, image string, completes bool) {
	fmt.Fprintln(log, "pretending to run", image)
	if !completes {
		<-ctx.Done()
	}
}
