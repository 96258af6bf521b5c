package process

import (
	"context"
	"fmt"
	"slices"

	"github.com/clusterparts/clusterparts/cluster/workload"
)

// offerResize lets the node change the limits in the process's cgroup.
func (s *processRun) offerResize(p *process) {
	c, atStart := p.cgroup, s.pod.Limits
	s.pod.ResizeWith(func(_ context.Context, pod workload.Pod) error {
		var controllers []string
		if c != "" && !c.isPlain() {
			controllers = c.dir().Words("cgroup.controllers")
		}

		// The pod's status names a limit that has not been enforced from the start.
		for _, name := range []string{"cpu", "memory"} {
			if pod.Limits[name] > 0 && atStart[name] == 0 && !slices.Contains(controllers, name) {
				return fmt.Errorf("the process has no cgroup that can limit its %s; the limit applies from its next start", name)
			}
		}

		if limit := pod.Limits["memory"]; limit > 0 && slices.Contains(controllers, "memory") {
			used := c.dir().Sum("memory.current") - c.dir().Sum("memory.stat", "active_file", "inactive_file")
			if present := c.dir().Sum("memory.max"); (present == 0 || limit < present) && used >= limit {
				return fmt.Errorf("it uses more memory than the new limit of %d bytes", limit)
			}
		}

		if err := c.applyLimits(pod.Limits, pod.Requests, controllers); err != nil {
			return fmt.Errorf("setting its limits: %w", err)
		}

		p.resizedMemory.Store(pod.Limits["memory"])
		return nil
	})
}
