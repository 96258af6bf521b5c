package nodestats

import (
	"cmp"
	"time"

	"github.com/clusterparts/clusterparts/internal/exposition"
)

// This file has /metrics/cadvisor. As in cAdvisor, a "container" is also a pod, which lacks the label container, and
// the machine, which has the id "/". Labels without a value are left out, which means the same to Prometheus.

// maxImageBytes is more than a valid name has. A runner may accept any text, which each series would repeat.
const maxImageBytes = 512

// group is one such container.
type group struct {
	*Figures
	labels     exposition.Labels
	started    time.Time
	interfaces []Interface
	layer      *Files
}

func listGroups(s *Summary) []group {
	m := &s.Machine
	groups := []group{{Figures: &m.Figures, labels: `id="/"`, started: m.Booted, interfaces: m.Interfaces}}

	for i := range s.Pods {
		p := &s.Pods[i]
		if len(p.Containers) == 0 && p.CPU == nil {
			continue
		}

		// Dashboards leave out the series without an id.
		id := cmp.Or(p.Cgroup, "/pod"+p.UID)
		labels := exposition.NewLabels("id", id, "namespace", p.Namespace, "pod", p.Name)
		groups = append(groups, group{Figures: &p.Figures, labels: labels, started: p.Placed, interfaces: p.Interfaces})

		for j := range p.Containers {
			c := &p.Containers[j]

			// They tell a container from a pod by its image, so a process gets one too.
			image := cmp.Or(c.Image[:min(len(c.Image), maxImageBytes)], "none")
			labels := exposition.NewLabels("container", c.Name, "id", cmp.Or(c.Cgroup, id+"/"+c.Name),
				"image", image, "name", c.ID, "namespace", p.Namespace, "pod", p.Name)
			groups = append(groups, group{Figures: &c.Figures, labels: labels, started: c.Started, layer: c.Layer})
		}
	}

	return groups
}

// metric is one number of a part of the figures.
type metric[Part any] struct {
	name  string
	kind  exposition.Kind
	help  string
	value func(*Part) float64
}

// labelled is a part of the figures with the labels of its series.
type labelled[Part any] struct {
	labels exposition.Labels
	part   *Part
}

func writeMetrics[Part any](t *exposition.Text, metrics []metric[Part], series []labelled[Part]) {
	for _, m := range metrics {
		t.Begin(m.name, m.kind, m.help)
		for _, s := range series {
			if s.part != nil {
				t.Add(s.labels, m.value(s.part))
			}
		}
	}
}

func pickParts[Part any](groups []group, pick func(*group) *Part) []labelled[Part] {
	series := make([]labelled[Part], len(groups))
	for i := range groups {
		series[i] = labelled[Part]{groups[i].labels, pick(&groups[i])}
	}
	return series
}

const counter, gauge = exposition.Counter, exposition.Gauge

func writeContainerMetrics(t *exposition.Text, s *Summary) {
	groups := listGroups(s)

	writeCPU(t, groups)
	writeMemory(t, groups)
	writeLimits(t, groups)
	writeTasks(t, groups)
	writeBlockIO(t, groups)
	writeFilesystems(t, groups, s.Machine.Disk)
	writeInterfaces(t, groups)
	writeTimes(t, groups, s.Time)

	t.Single("container_scrape_error", gauge, "1 if the figures could not be read.", "", 0)
	t.Single("machine_cpu_cores", gauge, "Logical processors.", "", float64(s.Machine.Cores))
	if s.Machine.MemoryBytes > 0 {
		t.Single("machine_memory_bytes", gauge, "Memory of the machine.", "", float64(s.Machine.MemoryBytes))
	}
}

func writeCPU(t *exposition.Text, groups []group) {
	t.Begin("container_cpu_usage_seconds_total", counter, "Processor time.")
	for _, g := range groups {
		if g.CPU != nil {
			t.Add(g.labels+`,cpu="total"`, g.CPU.Total.Seconds())
		}
	}

	writeMetrics(t, []metric[CPU]{
		{"container_cpu_user_seconds_total", counter, "Processor time outside the kernel.", func(c *CPU) float64 { return c.User.Seconds() }},
		{"container_cpu_system_seconds_total", counter, "Processor time in the kernel.", func(c *CPU) float64 { return c.System.Seconds() }},
	}, pickParts(groups, func(g *group) *CPU { return ifFromCgroup(g, g.CPU) }))

	writeMetrics(t, []metric[Throttling]{
		{"container_cpu_cfs_periods_total", counter, "Periods of the limit in which a process wanted to run.", func(c *Throttling) float64 { return float64(c.Periods) }},
		{"container_cpu_cfs_throttled_periods_total", counter, "Periods in which the limit was reached.", func(c *Throttling) float64 { return float64(c.ThrottledPeriods) }},
		{"container_cpu_cfs_throttled_seconds_total", counter, "Time for which the limit held processes up.", func(c *Throttling) float64 { return c.Time.Seconds() }},
	}, pickParts(groups, func(g *group) *Throttling { return g.Throttling }))
}

// ifFromCgroup is for the numbers that a runner's own measurement lacks. They must not seem to be 0.
func ifFromCgroup[Part any](g *group, part *Part) *Part {
	if g.Cgroup == "" {
		return nil
	}
	return part
}

func writeMemory(t *exposition.Text, groups []group) {
	writeMetrics(t, []metric[Memory]{
		{"container_memory_usage_bytes", gauge, "Memory, with cached files.", func(m *Memory) float64 { return float64(m.Usage) }},
		{"container_memory_working_set_bytes", gauge, "Memory, without the cached files that were not used lately.", func(m *Memory) float64 { return float64(m.WorkingSet) }},
		{"container_memory_rss", gauge, "Bytes of anonymous memory.", func(m *Memory) float64 { return float64(m.RSS) }},
	}, pickParts(groups, func(g *group) *Memory { return g.Memory }))

	detailed := pickParts(groups, func(g *group) *Memory { return ifFromCgroup(g, g.Memory) })
	writeMetrics(t, []metric[Memory]{
		{"container_memory_cache", gauge, "Bytes of cached files.", func(m *Memory) float64 { return float64(m.Cache) }},
		{"container_memory_mapped_file", gauge, "Bytes of mapped files.", func(m *Memory) float64 { return float64(m.MappedFile) }},
		{"container_memory_swap", gauge, "Bytes in swap.", func(m *Memory) float64 { return float64(m.Swap) }},
		{"container_oom_events_total", counter, "Processes that were killed for lack of memory.", func(m *Memory) float64 { return float64(m.OOMKills) }},
	}, detailed)

	t.Begin("container_memory_max_usage_bytes", gauge, "The most memory that was used.")
	for _, s := range detailed {
		if s.part != nil && s.part.Peak > 0 {
			t.Add(s.labels, float64(s.part.Peak))
		}
	}

	t.Begin("container_memory_failures_total", counter, "Page faults.")
	for _, s := range detailed {
		if s.part != nil {
			t.Add(s.labels+`,failure_type="pgfault",scope="container"`, float64(s.part.PageFaults))
			t.Add(s.labels+`,failure_type="pgmajfault",scope="container"`, float64(s.part.MajorPageFaults))
		}
	}
}

func writeLimits(t *exposition.Text, groups []group) {
	writeMetrics(t, []metric[Limits]{
		{"container_spec_memory_limit_bytes", gauge, "Limit on memory, or 0.", func(l *Limits) float64 { return float64(l.Memory) }},
		{"container_threads_max", gauge, "Limit on threads, or 0.", func(l *Limits) float64 { return float64(l.Threads) }},
	}, pickParts(groups, func(g *group) *Limits { return g.Limits }))

	writeMetrics(t, []metric[Limits]{
		{"container_spec_cpu_quota", gauge, "Microseconds of processor time in each period.", func(l *Limits) float64 { return float64(l.CPUQuota.Microseconds()) }},
		{"container_spec_cpu_period", gauge, "Microseconds of a period.", func(l *Limits) float64 { return float64(l.CPUPeriod.Microseconds()) }},
	}, pickParts(groups, func(g *group) *Limits {
		if g.Limits == nil || g.Limits.CPUQuota == 0 {
			return nil
		}
		return g.Limits
	}))
}

func writeTasks(t *exposition.Text, groups []group) {
	tasks := pickParts(groups, func(g *group) *Tasks { return g.Tasks })
	writeMetrics(t, []metric[Tasks]{
		{"container_threads", gauge, "Threads.", func(n *Tasks) float64 { return float64(n.Threads) }},
	}, tasks)

	writeMetrics(t, []metric[Tasks]{
		{"container_processes", gauge, "Processes.", func(n *Tasks) float64 { return float64(n.Processes) }},
		{"container_file_descriptors", gauge, "Open descriptors.", func(n *Tasks) float64 { return float64(n.Descriptors) }},
	}, tasks[1:]) // those of the machine are not counted
}

func writeBlockIO(t *exposition.Text, groups []group) {
	var series []labelled[BlockIO]
	for _, g := range groups {
		for i := range g.IO {
			series = append(series, labelled[BlockIO]{g.labels.With("device", g.IO[i].Device), &g.IO[i]})
		}
	}

	writeMetrics(t, []metric[BlockIO]{
		{"container_fs_reads_total", counter, "Reads from a block device.", func(d *BlockIO) float64 { return float64(d.Reads) }},
		{"container_fs_writes_total", counter, "Writes to a block device.", func(d *BlockIO) float64 { return float64(d.Writes) }},
		{"container_fs_reads_bytes_total", counter, "Bytes read from a block device.", func(d *BlockIO) float64 { return float64(d.ReadBytes) }},
		{"container_fs_writes_bytes_total", counter, "Bytes written to a block device.", func(d *BlockIO) float64 { return float64(d.WriteBytes) }},
	}, series)
}

// writeFilesystems shows the node's disk as the machine's, and each writable layer as a part of that disk.
func writeFilesystems(t *exposition.Text, groups []group, disk *Filesystem) {
	if disk == nil {
		return
	}

	device := "," + exposition.NewLabels("device", cmp.Or(disk.Device, "none"))
	series := []labelled[Filesystem]{{groups[0].labels + device, disk}}
	for _, g := range groups {
		if g.layer != nil {
			layer := *disk
			layer.Used = g.layer.Bytes
			series = append(series, labelled[Filesystem]{g.labels + device, &layer})
		}
	}

	writeMetrics(t, []metric[Filesystem]{
		{"container_fs_usage_bytes", gauge, "Bytes of the writable layer, or of the machine's disk.", func(f *Filesystem) float64 { return float64(f.Used) }},
		{"container_fs_limit_bytes", gauge, "Size of the disk.", func(f *Filesystem) float64 { return float64(f.Capacity) }},
	}, series)

	writeMetrics(t, []metric[Filesystem]{
		{"container_fs_inodes_total", gauge, "Inodes of the disk.", func(f *Filesystem) float64 { return float64(f.Inodes) }},
		{"container_fs_inodes_free", gauge, "Free inodes of the disk.", func(f *Filesystem) float64 { return float64(f.FreeInodes) }},
	}, series[:1])
}

func writeInterfaces(t *exposition.Text, groups []group) {
	var series []labelled[Interface]
	for _, g := range groups {
		for i := range g.interfaces {
			link := &g.interfaces[i]
			series = append(series, labelled[Interface]{g.labels.With("interface", link.Name), link})
		}
	}

	writeMetrics(t, []metric[Interface]{
		{"container_network_receive_bytes_total", counter, "Bytes received.", func(i *Interface) float64 { return float64(i.Received.Bytes) }},
		{"container_network_receive_packets_total", counter, "Packets received.", func(i *Interface) float64 { return float64(i.Received.Packets) }},
		{"container_network_receive_errors_total", counter, "Errors in receiving.", func(i *Interface) float64 { return float64(i.Received.Errors) }},
		{"container_network_receive_packets_dropped_total", counter, "Packets dropped in receiving.", func(i *Interface) float64 { return float64(i.Received.Dropped) }},
		{"container_network_transmit_bytes_total", counter, "Bytes sent.", func(i *Interface) float64 { return float64(i.Sent.Bytes) }},
		{"container_network_transmit_packets_total", counter, "Packets sent.", func(i *Interface) float64 { return float64(i.Sent.Packets) }},
		{"container_network_transmit_errors_total", counter, "Errors in sending.", func(i *Interface) float64 { return float64(i.Sent.Errors) }},
		{"container_network_transmit_packets_dropped_total", counter, "Packets dropped in sending.", func(i *Interface) float64 { return float64(i.Sent.Dropped) }},
	}, series)
}

func writeTimes(t *exposition.Text, groups []group, now time.Time) {
	t.Begin("container_start_time_seconds", gauge, "Start, in seconds since 1970.")
	for _, g := range groups {
		if !g.started.IsZero() {
			t.Add(g.labels, float64(g.started.Unix()))
		}
	}

	t.Begin("container_last_seen", gauge, "Time of this scrape, in seconds since 1970.")
	for _, g := range groups {
		t.Add(g.labels, float64(now.Unix()))
	}
}
