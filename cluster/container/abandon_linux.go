package container

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/clusterparts/clusterparts/cluster/container/internal/keeper"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/poddir"
	"github.com/clusterparts/clusterparts/internal/retry"
)

// keeperPatience is how long a call waits for the keeper once its container is to be killed. The keeper needs longer
// only if a mount or the runtime hangs, and the node must be able to close even then.
const keeperPatience = 10 * time.Second

var errStuck = errors.New("it has not ended after its kill; one of its mounts, or the OCI runtime, may hang")

// removeRun leaves a run that is stuck to the next call, or to the pod's release.
func (c *containerRun) removeRun(ref keeper.Ref) error {
	ctx, cancel := context.WithCancelCause(c.life)
	defer cancel(nil)

	go func() {
		select {
		case <-c.pod.Kill:
			retry.Sleep(ctx, keeperPatience)
			cancel(errStuck)
		case <-ctx.Done():
		}
	}()

	return c.keeper.Remove(ctx, ref)
}

// removeUnrecordedRuns is for a container without a record, which may have been damaged. Its last run must not go on
// beside the next.
func (c *containerRun) removeUnrecordedRuns() error {
	runs, _ := c.dir.ListRuns(c.id) // first, since a record precedes its run
	if len(runs) == 0 || c.whole.KeepFiles {
		return nil
	}

	dirs, parent := []string{c.pod.PodStateDir}, filepath.Join(c.pod.PodStateDir, poddir.ContainersDir)
	others, _ := os.ReadDir(parent) // there may be none
	for _, entry := range others {
		dirs = append(dirs, filepath.Join(parent, entry.Name()))
	}

	isRecorded := map[keeper.Ref]bool{}
	for _, dir := range dirs {
		last, _, err := readRecord(dir)
		if err != nil {
			return err
		}
		isRecorded[last.Ref] = true
	}

	for _, ref := range runs {
		isOfPod := ref.Run == pauseName // it never has a record, and its end would kill all containers
		if isRecorded[ref] || isOfPod || !c.dir.HasProcess(ref) {
			continue
		}
		if err := c.removeRun(ref); err != nil {
			return fmt.Errorf("removing a run that has lost its record: %w", err)
		}
	}

	return nil
}
