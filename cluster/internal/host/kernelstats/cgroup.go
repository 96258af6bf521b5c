package kernelstats

import (
	"bytes"
	"path"
	"slices"
	"time"

	"github.com/clusterparts/clusterparts/cluster/nodestats"
	"github.com/clusterparts/clusterparts/internal/exposition"
)

const (
	cgroupRoot = "/sys/fs/cgroup"
	tick       = 10 * time.Millisecond // USER_HZ is 100 on all architectures that Go has

	// maxListedDescriptors is for each container. One that forks can have millions, and would hold up each scrape.
	maxListedDescriptors = 20_000
)

// cgroup is one cgroup while it is read. What its methods read is valid until the next read.
type cgroup struct {
	*Reader
	path     string
	detailed bool
}

// locate returns the path of a file. The controller says in which hierarchy of version 1.
func (c cgroup) locate(controller, file string) string {
	if c.unified {
		return c.root + cgroupRoot + c.path + "/" + file
	}
	return c.root + cgroupRoot + "/" + controller + c.path + "/" + file
}

func (c cgroup) read(controller, file string) []byte { return c.readShort(c.locate(controller, file)) }

// ReadPod returns the figures of a cgroup that has its processes in other cgroups. They are zero if the cgroup lacks
// the CPU or the memory.
func (r *Reader) ReadPod(cgroupPath string, parts nodestats.Parts) nodestats.Figures {
	if cgroupPath == "" || parts&(nodestats.Use|nodestats.Details) == 0 {
		return nodestats.Figures{}
	}

	c := cgroup{r, path.Clean("/" + cgroupPath), parts&nodestats.Details != 0}
	f := nodestats.Figures{Cgroup: c.path}

	f.Memory = c.readMemory()
	if f.Memory == nil {
		return nodestats.Figures{}
	}

	if c.detailed {
		f.Limits = c.readLimits()
	}

	f.CPU, f.Throttling = c.readCPU(f.Limits != nil && f.Limits.CPUQuota > 0)
	if f.CPU == nil {
		return nodestats.Figures{}
	}

	return f
}

// ReadContainer is ReadPod for a cgroup with processes.
func (r *Reader) ReadContainer(cgroupPath string, parts nodestats.Parts) nodestats.Figures {
	f := r.ReadPod(cgroupPath, parts)
	if f.Cgroup != "" && parts&nodestats.Details != 0 {
		c := cgroup{r, f.Cgroup, true}
		f.Tasks = c.readTasks()
		f.IO = c.readBlockIO()
	}
	return f
}

func (c cgroup) readCPU(hasLimit bool) (*nodestats.CPU, *nodestats.Throttling) {
	if c.unified {
		return c.readCPUV2(hasLimit)
	}

	nanos, isKnown := parseNumber(c.read("cpuacct", "cpuacct.usage"))
	if !isKnown {
		return nil, nil
	}

	cpu := &nodestats.CPU{Total: time.Duration(nanos)}
	if c.detailed {
		stat := c.read("cpuacct", "cpuacct.stat")
		cpu.User = time.Duration(numberAfter(stat, "user")) * tick
		cpu.System = time.Duration(numberAfter(stat, "system")) * tick
	}
	if !hasLimit {
		return cpu, nil
	}

	stat := c.read("cpu", "cpu.stat")
	return cpu, parseThrottling(stat, time.Duration(numberAfter(stat, "throttled_time")))
}

func (c cgroup) readCPUV2(hasLimit bool) (*nodestats.CPU, *nodestats.Throttling) {
	stat := c.read("", "cpu.stat")
	if stat == nil {
		return nil, nil
	}

	micros := func(key string) time.Duration { return time.Duration(numberAfter(stat, key)) * time.Microsecond }
	cpu := &nodestats.CPU{Total: micros("usage_usec"), User: micros("user_usec"), System: micros("system_usec")}
	if !hasLimit {
		return cpu, nil
	}

	return cpu, parseThrottling(stat, micros("throttled_usec"))
}

func parseThrottling(stat []byte, throttled time.Duration) *nodestats.Throttling {
	return &nodestats.Throttling{
		Periods:          uint64(numberAfter(stat, "nr_periods")),
		ThrottledPeriods: uint64(numberAfter(stat, "nr_throttled")),
		Time:             throttled,
	}
}

// choose returns the name that a file or a key has in this version.
func (c cgroup) choose(v1, v2 string) string {
	if c.unified {
		return v2
	}
	return v1
}

func (c cgroup) readMemory() *nodestats.Memory {
	usage, isKnown := parseNumber(c.read("memory", c.choose("memory.usage_in_bytes", "memory.current")))
	if !isKnown {
		return nil
	}

	// Version 1 has each key twice, and the totals come last.
	m := &nodestats.Memory{Usage: usage, WorkingSet: usage}
	for key, n := range keyedNumbers(c.read("memory", "memory.stat")) {
		switch string(key) {
		case "total_inactive_file", "inactive_file":
			m.WorkingSet = max(usage-n, 0)
		case "total_rss", "anon":
			m.RSS = n
		case "total_cache", "file":
			m.Cache = n
		case "total_mapped_file", "file_mapped":
			m.MappedFile = n
		case "total_swap":
			m.Swap = n
		case "total_pgfault", "pgfault":
			m.PageFaults = uint64(n)
		case "total_pgmajfault", "pgmajfault":
			m.MajorPageFaults = uint64(n)
		}
	}

	if !c.detailed {
		return m
	}

	m.Peak = numberIn(c.read("memory", c.choose("memory.max_usage_in_bytes", "memory.peak")))
	m.OOMKills = uint64(numberAfter(c.read("memory", c.choose("memory.oom_control", "memory.events")), "oom_kill"))
	if c.unified {
		m.Swap = numberIn(c.read("", "memory.swap.current"))
	}

	return m
}

// readMemoryLimit returns 0 if there is none.
func (c cgroup) readMemoryLimit() int64 {
	const noMemoryLimit = 1 << 62 // version 1 shows nearly the highest number

	if limit := numberIn(c.read("memory", c.choose("memory.limit_in_bytes", "memory.max"))); limit < noMemoryLimit {
		return limit
	}
	return 0
}

func (c cgroup) readLimits() *nodestats.Limits {
	l := &nodestats.Limits{Threads: numberIn(c.read("pids", "pids.max")), Memory: c.readMemoryLimit()}

	quota, period, _ := bytes.Cut(c.read("cpu", c.choose("cpu.cfs_quota_us", "cpu.max")), []byte(" "))
	l.CPUQuota = time.Duration(numberIn(quota)) * time.Microsecond
	if l.CPUQuota == 0 {
		return l
	}

	if !c.unified {
		period = c.read("cpu", "cpu.cfs_period_us")
	}

	l.CPUPeriod = time.Duration(numberIn(period)) * time.Microsecond
	return l
}

func (c cgroup) readTasks() *nodestats.Tasks {
	tasks := new(nodestats.Tasks)
	for line := range bytes.Lines(c.readLong(c.locate("memory", "cgroup.procs"))) {
		dir := c.root + "/proc/" + string(bytes.TrimSpace(line)) + "/fd"
		descriptors, _ := exposition.CountDescriptors(dir, maxListedDescriptors-tasks.Descriptors)
		tasks.Processes++
		tasks.Descriptors += descriptors
	}

	threads, isCounted := parseNumber(c.read("pids", "pids.current"))
	if !isCounted {
		threads = int64(bytes.Count(c.readLong(c.locate("memory", c.choose("tasks", "cgroup.threads"))), []byte("\n")))
	}

	tasks.Threads = threads
	return tasks
}

// blockCounts collects the devices of one cgroup.
type blockCounts struct {
	*Reader
	all []nodestats.BlockIO
}

// of returns the counts of a device such as "8:0".
func (b *blockCounts) of(device []byte) *nodestats.BlockIO {
	name := b.nameDevice(string(device))
	i := slices.IndexFunc(b.all, func(d nodestats.BlockIO) bool { return d.Device == name })
	if i < 0 {
		i = len(b.all)
		b.all = append(b.all, nodestats.BlockIO{Device: name})
	}
	return &b.all[i]
}

// readBlockIO leaves out the devices that the cgroup has not used.
func (c cgroup) readBlockIO() []nodestats.BlockIO {
	counts := blockCounts{Reader: c.Reader}
	if c.unified {
		counts.addV2(c.read("", "io.stat"))
		return counts.all
	}

	counts.addV1(c.read("blkio", "blkio.throttle.io_serviced_recursive"), false)
	if len(counts.all) > 0 {
		counts.addV1(c.read("blkio", "blkio.throttle.io_service_bytes_recursive"), true)
	}

	return counts.all
}

// addV1 reads lines such as "8:0 Read 12".
func (b *blockCounts) addV1(text []byte, isBytes bool) {
	for line := range bytes.Lines(text) {
		device, rest, _ := bytes.Cut(line, []byte(" "))
		operation, count, _ := bytes.Cut(rest, []byte(" "))

		switch n := uint64(numberIn(count)); {
		case n == 0:
		case string(operation) == "Read" && isBytes:
			b.of(device).ReadBytes = n
		case string(operation) == "Read":
			b.of(device).Reads = n
		case string(operation) == "Write" && isBytes:
			b.of(device).WriteBytes = n
		case string(operation) == "Write":
			b.of(device).Writes = n
		}
	}
}

// addV2 reads lines such as "8:0 rbytes=4096 wbytes=0 rios=1 wios=0".
func (b *blockCounts) addV2(text []byte) {
	for line := range bytes.Lines(text) {
		device, rest, _ := bytes.Cut(line, []byte(" "))
		for word := range bytes.FieldsSeq(rest) {
			key, count, _ := bytes.Cut(word, []byte("="))

			switch n := uint64(numberIn(count)); {
			case n == 0:
			case string(key) == "rbytes":
				b.of(device).ReadBytes = n
			case string(key) == "wbytes":
				b.of(device).WriteBytes = n
			case string(key) == "rios":
				b.of(device).Reads = n
			case string(key) == "wios":
				b.of(device).Writes = n
			}
		}
	}
}
