package container

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/container/internal/cgroup"
	"github.com/clusterparts/clusterparts/cluster/container/internal/keeper"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/pressure"
	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/internal/validation"
)

// A run's cgroup lies in the cgroup of its pod, and the pod's cgroup in the one of all pods. The pod's cgroup lasts
// from the pod's first start until its release. So the pages that a run leaves in a memory volume go on counting
// against the pod's limit.

// bounds are the limits that follow from the machine and from Config. A limit of 0 is none.
type bounds struct {
	memory, pids int64 // of all pods together
	podPIDs      int64

	machineMemory int64 // with the reserve
}

// measureMachine returns the size of the machine, as far as the limits above the pods leave it to them. systemd gives a
// user a third of the process IDs, and a unit less, so a bound that followed from the whole machine would never hold.
func measureMachine(cfg Config) pressure.Room {
	room := pressure.Measure(cfg.Dir)
	memory, pids := chooseCgroup(cfg).Ceiling()
	room.MemoryBytes = min(room.MemoryBytes, memory)
	room.PIDs = min(room.PIDs, pids)
	return room
}

func chooseBounds(cfg Config, machine pressure.Room, controllers []string) (b bounds) {
	b.machineMemory = machine.MemoryBytes
	if slices.Contains(controllers, "memory") {
		b.memory = leaveReserve(cfg.Reserved, "memory", machine.MemoryBytes, 1<<30)
	}

	if slices.Contains(controllers, "pids") {
		b.pids = leaveReserve(cfg.Reserved, "pids", machine.PIDs, 4096)
		b.podPIDs = max(cmp.Or(cfg.PodPIDs, cmp.Or(b.pids, machine.PIDs)/2), 0)
	}

	return b
}

// leaveReserve returns what pods may have of a machine's total, or 0 if nothing is reserved.
func leaveReserve(reserved map[string]int64, resource string, total, mostByDefault int64) int64 {
	reserve, isSet := reserved[resource]
	if !isSet {
		reserve = min(total/10, mostByDefault)
	}
	if reserve == 0 || total == 0 {
		return 0
	}
	return total - reserve
}

func checkMachine(cfg Config) error { return checkReserved(cfg, measureMachine(cfg)) }

// checkReserved refuses a reserve that leaves the pods nothing.
func checkReserved(cfg Config, machine pressure.Room) error {
	errs := validation.FieldErrors{Object: "container.Config"}
	for resource, total := range map[string]int64{"memory": machine.MemoryBytes, "pids": machine.PIDs} {
		if reserve := cfg.Reserved[resource]; total > 0 && reserve >= total {
			errs.Addf("Reserved["+resource+"]", "is %d; must be less than the machine's %d", reserve, total)
		}
	}
	return errs.Err()
}

func (m *linuxMachine) allPodsCgroup() cgroup.Path { return m.cgroup.Child(keeper.PodsCgroup) }

func (m *linuxMachine) podCgroup(id string) cgroup.Path { return m.allPodsCgroup().Child(id) }

func (m *linuxMachine) runCgroup(ref keeper.Ref) cgroup.Path {
	return m.podCgroup(ref.Pod).Child(ref.ID())
}

// limitAllPods fails no start.
func (m *linuxMachine) limitAllPods() {
	if err := m.writeLimitOfAllPods(); err != nil && !m.warnedOfReserve.Swap(true) {
		m.cfg.Logger.Warn("the pods can take the node's reserve", "error", err)
	}
}

func (m *linuxMachine) writeLimitOfAllPods() error {
	// Version 2 would kill for a new, lower limit. The node evicts instead, and a later start sets the limit.
	if used, most := m.allPodsCgroup().Memory(), m.bounds.memory; most > 0 && used > most {
		return fmt.Errorf("they use %d bytes of memory, and are to have %d", used, most)
	}

	return m.allPodsCgroup().Limit(cgroup.Limits{
		Memory:  m.bounds.memory,
		MaySwap: true,
		PIDs:    m.bounds.pids,
		Weight:  -1, // like the keeper, which must get its turn beside busy pods
	})
}

// limitPod makes the pod's cgroup, or brings the cgroup to the pod's present amounts.
func (m *linuxMachine) limitPod(id string, p workload.Pod) error {
	// Each time and last, since another Runtime with the same Config.Cgroup removes that cgroup while it is empty.
	defer m.limitAllPods()

	pids := p.TotalLimit("pids")
	if most := m.bounds.podPIDs; most > 0 && (pids == 0 || pids > most) {
		pids = most
	}

	return m.podCgroup(id).Limit(cgroup.Limits{
		Memory:     p.TotalLimit("memory"),
		Millicores: p.TotalLimit("cpu"),
		PIDs:       pids,
		Weight:     cmp.Or(p.Requests["cpu"], p.TotalLimit("cpu")),
	})
}

// removePodCgroup follows the removal of the pod's runs. The kernel may take a moment to let go of their processes.
func (m *linuxMachine) removePodCgroup(ctx context.Context, id string) error {
	m.copiers.Recall(ctx, id)

	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()

	for wait := (retry.Backoff{First: time.Millisecond, Max: 50 * time.Millisecond}); ; {
		err := m.podCgroup(id).Destroy()
		if err == nil {
			return nil
		}
		if !retry.Sleep(ctx, wait.Next()) {
			return fmt.Errorf("removing the pod's cgroup: %w", err)
		}
	}
}

// enforcedLimits returns the names of the limits that the cgroups enforce, for runner.Agent.Enforces.
func (m *linuxMachine) enforcedLimits() []string {
	names := m.cgroup.Controllers()
	for _, name := range slices.Clone(names) {
		names = append(names, "sharedLimits."+name)
	}
	return names
}

func (m *linuxMachine) size() (memory int64, podsCgroup string) {
	return m.bounds.machineMemory, string(m.cgroup)
}

// room returns what the cgroup of all pods has left.
func (m *linuxMachine) room() (r cluster.Room) {
	if limit := m.bounds.memory; limit > 0 {
		r.MemoryBytes, r.MemoryFreeBytes = limit, max(limit-m.allPodsCgroup().Memory(), 0)
	}
	if limit := m.bounds.pids; limit > 0 {
		r.PIDs, r.PIDsFree = limit, max(limit-m.allPodsCgroup().Processes(), 0)
	}
	return r
}

func (m *linuxMachine) measurePod(p workload.Pod) (u runner.Usage) {
	group := m.podCgroup(podID(p))
	u.Memory, u.CPU = group.Usage()
	u.Processes = group.Processes()
	return u
}

// memoryVolumeSize returns the size of a volume's tmpfs in bytes, or 0 for the kernel's default. The end of a process
// frees nothing of a volume, so the volumes of a pod without a limit share half of what all pods may use.
func (m *linuxMachine) memoryVolumeSize(p workload.Pod, v workload.Volume) int64 {
	limit := p.TotalLimit("memory")
	if v.SizeLimit > 0 && limit > 0 {
		return min(v.SizeLimit, limit)
	}

	var count int64
	for _, other := range p.Volumes {
		if other.Memory && other.SizeLimit == 0 {
			count++
		}
	}

	return cmp.Or(v.SizeLimit, limit, m.bounds.memory/2/max(count, 1))
}

// resizeMemoryVolumes brings the volumes that the pod's containers have mounted to the pod's present limit. A volume
// does not shrink below what it holds.
func (m *linuxMachine) resizeMemoryVolumes(ctx context.Context, id string, p workload.Pod) error {
	for _, v := range p.Volumes {
		size := m.memoryVolumeSize(p, v)
		if !isEmptyDir(v) || !v.Memory || size == 0 {
			continue
		}
		if err := m.keeper.ResizeTmpfs(ctx, id, v.Name, size); err != nil {
			return fmt.Errorf("resizing the volume %s: %w", v.Name, err)
		}
	}
	return nil
}

// hasPodHitLimit reports whether the pod has run into its limit of memory since this run was started.
func (c *containerRun) hasPodHitLimit() bool {
	return c.whole.TotalLimit("memory") > 0 && c.podCgroup(c.id).HasHitLimit(c.podLimitMark)
}

// isPodFullOfVolumes reports whether the pod has hit its limit, and its memory volumes have a real part in that.
func (c *containerRun) isPodFullOfVolumes() bool {
	return c.hasPodHitLimit() && c.podCgroup(c.id).SharedMemory() > c.whole.TotalLimit("memory")/10
}

// explainOOMKill says whose memory has run out: the container's, the pod's, or the node's.
func (c *containerRun) explainOOMKill(belowOwnLimit bool) string {
	own := c.followSize()
	ofPod := c.whole.TotalLimit("memory")
	podHitLimit := c.hasPodHitLimit()

	switch {
	case c.isPodFullOfVolumes():
		return fmt.Sprintf("its pod ran out of memory, with a limit of %d bytes, of which memory volumes hold %d",
			ofPod, c.podCgroup(c.id).SharedMemory())
	case own > 0 && (!belowOwnLimit || podHitLimit && own == ofPod):
		return fmt.Sprintf("it ran out of memory, with a limit of %d bytes", own)
	case podHitLimit:
		return fmt.Sprintf("its pod ran out of memory, with a limit of %d bytes", ofPod)
	case own > 0:
		return "its machine ran out of memory, while it was within its own limit"
	}

	return "its machine ran out of memory"
}
