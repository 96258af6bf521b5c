package container

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/clusterparts/clusterparts/cluster/container/internal/cgroup"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

// resizePod gives the pod's cgroup and memory volumes the amounts of p, which later starts of its containers keep.
func (m *linuxMachine) resizePod(ctx context.Context, whole *sizedPod, p workload.Pod) error {
	id := podID(p)
	use, _, done := m.usePod(id)
	defer done()

	return use.inTurn(ctx, func() error {
		// Without a cgroup, no container has started yet, or an earlier release has started them.
		if m.podCgroup(id).Exists() {
			if err := m.applyPodSize(ctx, id, p); err != nil {
				return err
			}
		}

		whole.Store(&p)
		return nil
	})
}

// applyPodSize is limitPod for a pod that may have had another size. The volumes come first, so that the cgroup's limit
// tells whether they are still to be resized.
func (m *linuxMachine) applyPodSize(ctx context.Context, id string, p workload.Pod) error {
	group, limit := m.podCgroup(id), p.TotalLimit("memory")
	if group.Exists() && slices.Contains(group.Controllers(), "memory") && !group.HasMemoryLimit(limit) {
		if err := group.CheckMemoryLimit(limit); err != nil {
			return fmt.Errorf("the pod with its memory volumes: %w", err)
		}
		if err := m.resizeMemoryVolumes(ctx, id, p); err != nil {
			return err
		}
	}

	return m.limitPod(id, p)
}

// offerResize lets the node change the limits in the cgroup of a run. The runtime of a class may keep its containers
// in a sandbox, which that would not reach.
func (c *containerRun) offerResize(group cgroup.Path) {
	if _, isNamed := c.cfg.RuntimeClasses[c.pod.RuntimeClass]; isNamed {
		return
	}

	atStart, weight := c.pod.Limits, cpuWeightOf(c.pod.Pod)
	c.pod.ResizeWith(func(_ context.Context, p workload.Pod) error {
		var controllers []string
		if group != "" {
			controllers = c.cgroup.Controllers()
		}

		// The pod's status names a limit that has not been enforced from the start.
		for _, name := range []string{"cpu", "memory"} {
			if p.Limits[name] > 0 && atStart[name] == 0 && !slices.Contains(controllers, name) {
				return fmt.Errorf("the node has no cgroup that can limit its %s", name)
			}
		}

		if len(controllers) == 0 {
			return nil
		}

		limits := cgroup.Limits{Memory: p.Limits["memory"], Millicores: p.Limits["cpu"], Weight: cpuWeightOf(p)}
		limits.SingleProcessOOMKill = p.SingleProcessOOMKill
		if shared := p.SharedLimits["cpu"]; shared > 0 { // version 1 refuses a pod less than one of its containers has
			limits.Millicores = min(limits.Millicores, shared)
		}

		if err := group.Resize(limits, weight); err != nil {
			return err
		}

		weight = limits.Weight
		return nil
	})
}

func cpuWeightOf(container workload.Pod) int64 {
	return cmp.Or(container.Requests["cpu"], container.Limits["cpu"])
}

// followSize gives the run the pod's present size, and returns the container's limit of memory.
func (c *containerRun) followSize() (memoryLimit int64) {
	c.whole = *c.sized.Load()
	if own, found := c.whole.FindContainer(c.pod.MainName()); found {
		return own.Limits["memory"]
	}
	return c.pod.Limits["memory"]
}
