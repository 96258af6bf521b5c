package poddisk

import (
	"os"

	"github.com/clusterparts/clusterparts/cluster/internal/pod/podlog"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

// smallLog is the size in bytes up to which a log stays. It may be all that says why its pod has failed.
const smallLog = 64 << 10

// listLogsOn returns the files on a device, for each container of a pod.
func (all *Accounts) listLogsOn(p *workload.Pod, device uint64) (logs [][]podlog.File) {
	for _, c := range append(p.AllContainers(), p.Debug...) {
		if c.Name == p.MainName() {
			c.Name = ""
		}

		var files []podlog.File
		for _, log := range all.cfg.Logs.ListFiles(p.Key(), c.Name) {
			if f, exists := inspectPath(log.Path); exists && diskOf(log.Path, f) == device {
				files = append(files, log)
			}
		}

		logs = append(logs, files)
	}

	return logs
}

// RemoveRotatedLogs leaves only the end of each log of a pod that has stopped for good. It reports whether it has freed
// anything on a device.
func (all *Accounts) RemoveRotatedLogs(p *workload.Pod, device uint64) (freed bool) {
	for _, files := range all.listLogsOn(p, device) {
		for _, log := range files {
			if log.IsRotated && os.Remove(log.Path) == nil {
				freed = true
			}
		}
	}
	return freed
}

// RemoveLargeLogs is like RemoveRotatedLogs, but removes all of each log that is not small.
func (all *Accounts) RemoveLargeLogs(p *workload.Pod, device uint64) (freed bool) {
	for _, files := range all.listLogsOn(p, device) {
		var bytes int64
		for _, log := range files {
			f, _ := inspectPath(log.Path)
			bytes += f.bytes
		}
		if bytes <= smallLog {
			continue
		}

		for _, log := range files {
			freed = os.Remove(log.Path) == nil || freed
		}
	}

	return freed
}
