package pressure

import (
	"context"
	"fmt"
	"strings"
)

// measurePIDs takes the limit of a container if that is nearer than the machine's. Each thread takes a process ID.
func measurePIDs(read func(path string) string) (total, free int64) {
	total = min(parseNumber(read("/proc/sys/kernel/pid_max")), parseNumber(read("/proc/sys/kernel/threads-max")))

	_, rest, _ := strings.Cut(read("/proc/loadavg"), "/") // as in "0.1 0.2 0.3 1/345 6789"
	threads, _, _ := strings.Cut(rest, " ")
	used := parseNumber(threads)
	if total <= 0 || used < 0 {
		return 0, 0
	}

	free = max(total-used, 0)
	for _, dir := range []string{"/sys/fs/cgroup/", "/sys/fs/cgroup/pids/"} {
		if limit := parseNumber(read(dir + "pids.max")); limit > 0 && limit < total {
			total, free = limit, min(free, max(limit-parseNumber(read(dir+"pids.current")), 0))
		}
	}

	return total, free
}

// observePIDs keeps a twentieth of the process IDs free, and at most 1,000.
func (m *Monitor) observePIDs(machine, ofPods Room) {
	l := chooseLowerLevel(
		level{size: machine.PIDs, free: machine.PIDsFree}, level{size: ofPods.PIDs, free: ofPods.PIDsFree},
		func(size int64) int64 { return min(size/20, 1000) })

	m.pids.observe(l.size, l.free, l.least, m.cfg.Hold, func() string {
		return fmt.Sprint(l.least, " process IDs free", l.where)
	})
	if m.cfg.ReportPIDs != nil {
		m.cfg.ReportPIDs(m.pids.reason)
	}
}

func (m *Monitor) findPIDCause(_ context.Context, pods []Pod) *cause {
	return m.pids.findCauseByUse(pods, "pids", Pod.processes,
		func(used int64) string { return fmt.Sprint("it had ", used, " processes and threads") })
}
