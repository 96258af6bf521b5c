package cgroup

import (
	"errors"
	"fmt"
	"io/fs"
	"math"
	"os"
	"path"
	"runtime"
	"slices"
	"strconv"

	"github.com/clusterparts/clusterparts/internal/cgroupfs"
)

// Limits bound a cgroup and all cgroups within it. A limit of 0 is none.
type Limits struct {
	Memory     int64 // bytes
	Millicores int64
	PIDs       int64
	// Weight is the cgroup's claim to the processors against its siblings, in millicores. 0 is the least weight,
	// and a negative Weight leaves the kernel's default.
	Weight int64
	// MaySwap lets the cgroup have swapped memory beyond Memory.
	MaySwap bool
	// SingleProcessOOMKill keeps Resize from making the kernel kill all of the cgroup's processes together.
	SingleProcessOOMKill bool
}

// Limit makes the cgroup if it is missing, and sets those limits for which the machine has a controller. On version 1,
// the kernel refuses a limit of memory below the present use, and a limit of CPU below that of a child.
func (p Path) Limit(l Limits) error {
	for _, controller := range p.Controllers() {
		dir := p.in(controller)
		if !dir.Has("cgroup.procs") {
			if err := p.make(controller); err != nil {
				return fmt.Errorf("making the cgroup %s: %w", p, err)
			}
		}

		var err error
		switch controller {
		case "cpu":
			err = limitCPU(dir, l)
		case "memory":
			err = limitMemory(dir, l)
		case "pids":
			err = dir.Write("pids.max", formatLimit(min(l.PIDs, cgroupfs.MaxPIDs), "max"))
		}

		if err != nil {
			return fmt.Errorf("limiting the %s of the cgroup %s: %w", controller, p, err)
		}
	}

	return nil
}

// make makes the cgroup and its parents. The controller says in which hierarchy of version 1.
func (p Path) make(controller string) error {
	if p == "/" {
		return nil
	}

	parent := Path(path.Dir(string(p)))
	if err := parent.make(controller); err != nil {
		return err
	}

	if Unified() {
		passOnControllers(parent.in(""))
	} else if controller == "memory" {
		// Before Linux 5.11, a limit may otherwise leave out the children. Limit's own writes show other faults.
		_ = parent.in(controller).Write("memory.use_hierarchy", "1")
	}

	if err := os.Mkdir(string(p.in(controller)), 0o755); !errors.Is(err, fs.ErrExist) {
		return err
	}

	return nil
}

// passOnControllers gives the children of a cgroup of version 2 its controllers, where this process may.
func passOnControllers(dir cgroupfs.Dir) {
	enabled := dir.Words("cgroup.subtree_control")
	for _, name := range []string{"cpu", "memory", "pids"} {
		if !slices.Contains(enabled, name) && !dir.HasProcesses() {
			_ = dir.Write("cgroup.subtree_control", "+"+name) // then Controllers leaves it out, or Limit fails
		}
	}
}

func formatLimit(limit int64, none string) string {
	if limit <= 0 {
		return none
	}
	return strconv.FormatInt(limit, 10)
}

// Shares returns the weight of version 1 for a request, as Kubernetes has it.
func Shares(millicores int64) uint64 {
	const least, mostMillicores = 2, 256_000
	return uint64(max(min(millicores, mostMillicores)*1024/1000, least))
}

// weight returns the weight of version 2 for a request. The whole machine gets the greatest weight, so that hundreds
// of pods without a request weigh little against a pod with one.
func weight(millicores int64) int64 {
	const least, greatest = 1, 10_000
	machine := 1000 * int64(runtime.NumCPU())
	return max(min(millicores, machine)*greatest/machine, least)
}

func limitCPU(dir cgroupfs.Dir, l Limits) error {
	var quota int64
	if l.Millicores > 0 {
		quota = cgroupfs.CPUQuota(l.Millicores)
	}

	weightFile, weightValue := "cpu.shares", fmt.Sprint(Shares(l.Weight))
	quotaFile, quotaValue := "cpu.cfs_quota_us", formatLimit(quota, "-1") // the default period is CPUPeriod
	if Unified() {
		weightFile, weightValue = "cpu.weight", fmt.Sprint(weight(l.Weight))
		quotaFile, quotaValue = "cpu.max", fmt.Sprint(formatLimit(quota, "max"), " ", cgroupfs.CPUPeriod)
	}

	if l.Weight >= 0 {
		if err := dir.Write(weightFile, weightValue); err != nil {
			return err
		}
	}

	if quota == 0 && !dir.Has(quotaFile) { // a kernel can be built without quotas
		return nil
	}

	return dir.Write(quotaFile, quotaValue)
}

func limitMemory(dir cgroupfs.Dir, l Limits) error {
	if Unified() {
		if l.Memory > 0 && !l.MaySwap && dir.Has("memory.swap.max") {
			if err := dir.Write("memory.swap.max", "0"); err != nil {
				return err
			}
		}
		return dir.Write("memory.max", formatLimit(l.Memory, "max"))
	}

	// The limit of memory and swap together must never be the lower of the two.
	files := []string{"memory.limit_in_bytes"}
	if !l.MaySwap && dir.Has("memory.memsw.limit_in_bytes") {
		files = append(files, "memory.memsw.limit_in_bytes")
	}
	previous := dir.Sum("memory.limit_in_bytes")
	if l.Memory <= 0 || l.Memory > previous {
		slices.Reverse(files)
	}

	for _, file := range files {
		if err := dir.Write(file, formatLimit(l.Memory, "-1")); err != nil {
			return err
		}
	}

	if 0 < l.Memory && l.Memory < previous {
		forgetPeak(dir) // a peak from before would count as a hit of the new limit
	}

	return nil
}

// SharedMemory returns the bytes that the cgroup has in tmpfs mounts and other shared memory.
func (p Path) SharedMemory() int64 {
	if Unified() {
		return p.in("memory").Sum("memory.stat", "shmem")
	}
	return p.in("memory").Sum("memory.stat", "total_shmem")
}

// Processes returns how many processes and threads the cgroup has.
func (p Path) Processes() int64 { return p.in("pids").Sum("pids.current") }

// Ceiling returns the lowest limits of memory, in bytes, and of processes that the cgroup and its parents have, or
// math.MaxInt64. The cgroup may be missing.
func (p Path) Ceiling() (memory, pids int64) {
	memory, pids = math.MaxInt64, math.MaxInt64
	for ; len(p) > 1; p = Path(path.Dir(string(p))) {
		dir := p.in("memory")
		if limit := dir.Sum("memory.max") + dir.Sum("memory.limit_in_bytes"); limit > 0 { // versions 2 and 1
			memory = min(memory, limit)
		}
		if limit := p.in("pids").Sum("pids.max"); limit > 0 {
			pids = min(pids, limit)
		}
	}

	return memory, pids
}
