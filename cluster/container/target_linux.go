package container

import (
	"fmt"

	"github.com/clusterparts/clusterparts/cluster/runner"
)

// joinTarget lets a debug container see the processes of its target.
func (c *containerRun) joinTarget(b *bundle) error {
	if c.pod.Target == "" || c.pod.SharePID || c.pod.HostPID {
		return nil
	}

	target, found, err := readRecord(c.pod.TargetStateDir)
	if err != nil {
		return fmt.Errorf("finding its target, the container %s: %w", c.pod.Target, err)
	}
	if !found || target.Over || !c.dir.HasProcess(target.Ref) {
		return &runner.PodError{Err: fmt.Errorf("its target, the container %s, does not run", c.pod.Target)}
	}

	b.joinPIDsOf(target.Ref.Run)
	return nil
}
