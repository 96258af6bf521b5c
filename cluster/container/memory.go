package container

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/atomicfile"
)

// keeperFile, in the node's directory of a pod, names the keeper under which its init containers have filled its memory
// volumes.
const keeperFile = "containers.keeper"

var errMemoryLost = errors.New("the pod's memory volumes were lost with the keeper, so its init containers run again")

// initRepeater is the Agent of a node.
type initRepeater interface{ RepeatInit() }

// checkMemory is called before a keeper starts a container of the pod. It returns errMemoryLost if the container would
// miss what an init container has left in a memory volume. The file changes only when that one starts again, so no
// crash can hide the loss.
func checkMemory(pod runner.Running, container, keeperID string) error {
	filler := slices.IndexFunc(pod.Init, func(c workload.Container) bool {
		return !c.Sidecar && mountsMemory(c, pod.Pod.Volumes)
	})

	if _, repeats := pod.Agent.(initRepeater); filler < 0 || !repeats {
		return nil
	}

	file := filepath.Join(pod.PodStateDir, keeperFile)
	switch own := slices.IndexFunc(pod.AllContainers(), func(c workload.Container) bool {
		return c.Name == container
	}); {
	case own < filler:
		return nil
	case own == filler:
		if err := atomicfile.Write(file, []byte(keeperID)); err != nil {
			return fmt.Errorf("recording which keeper has the pod's memory volumes: %w", err)
		}
		return nil
	}

	noted, err := os.ReadFile(file)
	switch {
	case errors.Is(err, fs.ErrNotExist): // an earlier version has started the pod
		return nil
	case err != nil:
		return fmt.Errorf("reading which keeper has the pod's memory volumes: %w", err)
	case string(noted) != keeperID:
		return errMemoryLost
	}

	return nil
}

func mountsMemory(c workload.Container, volumes []workload.Volume) bool {
	return slices.ContainsFunc(volumes, func(v workload.Volume) bool {
		return v.Memory && slices.ContainsFunc(c.Mounts, func(m workload.Mount) bool { return m.Volume == v.Name })
	})
}

// runUntilMemoryIsLost runs the pod's containers, and stops them all if one returns errMemoryLost.
func (rt *Runtime) runUntilMemoryIsLost(
	ctx context.Context, pod runner.Running, whole *sizedPod,
) (lost bool, err error) {
	ctx, stop := context.WithCancelCause(ctx)
	defer stop(nil)

	err = runner.RunContainers(ctx, pod, func(ctx context.Context, r runner.Running) error {
		admit := func(keeperID string) error { return checkMemory(pod, r.MainName(), keeperID) }
		err := rt.runContainer(ctx, whole, r, admit)
		if errors.Is(err, errMemoryLost) {
			stop(errMemoryLost)
		}
		return err
	})

	return errors.Is(context.Cause(ctx), errMemoryLost), err
}
