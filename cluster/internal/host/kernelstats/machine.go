package kernelstats

import (
	"bytes"
	"cmp"
	"os"
	"path"
	"runtime"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts/cluster/nodestats"
)

// ReadMachine returns all but the machine's interfaces and its disk. If podsCgroup or one of its parents has a limit
// below the machine's memory, the lowest such limit is the machine's size, and the memory is that of its cgroup.
func (r *Reader) ReadMachine(podsCgroup string, parts nodestats.Parts) nodestats.Machine {
	m := nodestats.Machine{Cores: runtime.NumCPU()}
	if parts&(nodestats.Use|nodestats.Details) == 0 {
		return m
	}

	// The root of the cgroups comes first, since it is the only truth about a machine that is a container.
	root := cgroup{r, "", parts&nodestats.Details != 0}
	m.CPU, _ = root.readCPU(false)
	m.Memory = root.readMemory()

	stat := r.readLong(r.root + "/proc/stat")
	if stat == nil {
		return m
	}

	m.Cgroup = "/"
	m.Booted = time.Unix(numberAfter(stat, "btime"), 0).UTC()
	m.CPU = cmp.Or(m.CPU, parseMachineCPU(stat))

	meminfo := r.readShort(r.root + "/proc/meminfo")
	m.MemoryBytes = numberAfter(meminfo, "MemTotal:") << 10
	if m.Memory == nil {
		m.Memory = parseMachineMemory(meminfo)
		r.addMachineFaults(m.Memory)
	}

	root.narrowMemory(&m, podsCgroup)

	if root.detailed {
		m.IO = root.readBlockIO()
		m.Tasks, m.Limits = r.readMachineTasks()
	}

	return m
}

// narrowMemory also looks at the root, which has a limit on a machine that is a container. Of equal limits it takes the
// outermost, whose cgroup counts most.
func (c cgroup) narrowMemory(m *nodestats.Machine, podsCgroup string) {
	whole := m.MemoryBytes
	for c.path = path.Clean("/" + podsCgroup); ; c.path = path.Dir(c.path) {
		if limit := c.readMemoryLimit(); limit > 0 && limit < whole && limit <= m.MemoryBytes {
			m.MemoryBytes = limit
			m.Memory = cmp.Or(c.readMemory(), m.Memory)
		}
		if c.path == "/" {
			return
		}
	}
}

func parseMachineCPU(stat []byte) *nodestats.CPU {
	const user, nice, system, interrupts, softInterrupts = 1, 2, 3, 6, 7

	line, _, _ := bytes.Cut(stat, []byte("\n"))
	words := bytes.Fields(line)
	if len(words) <= softInterrupts {
		return nil
	}

	ticks := func(i int) time.Duration { return time.Duration(numberIn(words[i])) * tick }
	cpu := &nodestats.CPU{
		User:   ticks(user) + ticks(nice),
		System: ticks(system) + ticks(interrupts) + ticks(softInterrupts),
	}

	cpu.Total = cpu.User + cpu.System
	return cpu
}

// parseMachineMemory is for the true root of version 2, which does not count its memory. The usage is what
// version 1 and a kubelet show. All that is not free would include the kernel's caches of names, which it can drop.
func parseMachineMemory(meminfo []byte) *nodestats.Memory {
	amount := func(key string) int64 { return numberAfter(meminfo, key+":") << 10 }

	anonymous, files := amount("AnonPages"), amount("Cached")+amount("Buffers")
	usage := anonymous + files
	return &nodestats.Memory{
		Usage:      usage,
		WorkingSet: max(usage-amount("Inactive(file)"), 0),
		RSS:        anonymous,
		Cache:      files,
		MappedFile: amount("Mapped"),
		Swap:       max(amount("SwapTotal")-amount("SwapFree"), 0),
	}
}

func (r *Reader) addMachineFaults(m *nodestats.Memory) {
	vmstat := r.readLong(r.root + "/proc/vmstat")
	m.PageFaults = uint64(numberAfter(vmstat, "pgfault"))
	m.MajorPageFaults = uint64(numberAfter(vmstat, "pgmajfault"))
	m.OOMKills = uint64(numberAfter(vmstat, "oom_kill"))
}

func (r *Reader) readMachineTasks() (*nodestats.Tasks, *nodestats.Limits) {
	_, all, isKnown := bytes.Cut(r.readShort(r.root+"/proc/loadavg"), []byte("/")) // "0.1 0.2 0.3 RUNNING/ALL PID"
	if !isKnown {
		return nil, nil
	}

	tasks := &nodestats.Tasks{Threads: numberIn(all)}
	pids := numberIn(r.readShort(r.root + "/proc/sys/kernel/pid_max"))
	threads := numberIn(r.readShort(r.root + "/proc/sys/kernel/threads-max"))
	return tasks, &nodestats.Limits{Threads: min(pids, cmp.Or(threads, pids))}
}

// nameDevice turns "8:0" into "/dev/sda". It leaves the numbers of what is no block device.
func (r *Reader) nameDevice(numbers string) string {
	name, isKnown := r.devices[numbers]
	if isKnown {
		return name
	}

	name = numbers
	if target, err := os.Readlink(r.root + "/sys/dev/block/" + numbers); err == nil {
		name = "/dev/" + path.Base(target)
	}

	r.devices[numbers] = name
	return name
}

// ParseInterfaces reads the text of /proc/net/dev.
func ParseInterfaces(text []byte) (all []nodestats.Interface) {
	const received, sent = 0, 8 // the first of the columns bytes, packets, errors and dropped

	for line := range strings.Lines(string(text)) {
		name, rest, _ := strings.Cut(line, ":")
		words := strings.Fields(rest)
		if len(words) < sent+4 {
			continue
		}

		column := func(i int) uint64 { return uint64(numberIn([]byte(words[i]))) }
		traffic := func(first int) nodestats.Traffic {
			return nodestats.Traffic{
				Bytes:   column(first),
				Packets: column(first + 1),
				Errors:  column(first + 2),
				Dropped: column(first + 3),
			}
		}

		name = strings.TrimSpace(name)
		all = append(all, nodestats.Interface{Name: name, Received: traffic(received), Sent: traffic(sent)})
	}

	return all
}
