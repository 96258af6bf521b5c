package poddisk

import (
	"os"
	"path/filepath"
	"strings"

	"github.com/clusterparts/clusterparts/cluster/workload"
)

// smallLog is the size in bytes up to which a log stays. It may be all that says why its pod has failed.
const smallLog = 64 << 10

// recordsDir in a container's directory has its log in the CRI's format, or is a link to the directory that has it.
const recordsDir = "pod.log-records"

type logFile struct {
	path      string
	isRotated bool // a later file has the end of its run
}

// listLogs returns the files of the log in a container's directory, in both formats.
func listLogs(dir string) (files []logFile) {
	entries, _ := os.ReadDir(dir) // the container may not have run
	for _, entry := range entries {
		path := filepath.Join(dir, entry.Name())
		if strings.HasPrefix(entry.Name(), "log") { // see runner.Running.StateDir
			files = append(files, logFile{path, strings.HasPrefix(entry.Name(), "log.")})
		}
		if entry.Name() != recordsDir {
			continue
		}

		records, _ := os.ReadDir(path) // somebody may have cleared /var/log
		for _, record := range records {
			files = append(files, logFile{filepath.Join(path, record.Name()), strings.Contains(record.Name(), ".log.")})
		}
	}

	return files
}

// listLogsOn returns the files on a device, for each container of a pod.
func (all *Accounts) listLogsOn(p *workload.Pod, device uint64) (logs [][]logFile) {
	for _, c := range append(p.AllContainers(), p.Debug...) {
		if c.Name == p.MainName() {
			c.Name = ""
		}

		var files []logFile
		for _, log := range listLogs(all.cfg.Logs.Dir(p.Key(), c.Name)) {
			if f, exists := inspectPath(log.path); exists && f.id.device == device {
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
			if log.isRotated && os.Remove(log.path) == nil {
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
			f, _ := inspectPath(log.path)
			bytes += f.bytes
		}
		if bytes <= smallLog {
			continue
		}

		for _, log := range files {
			freed = os.Remove(log.path) == nil || freed
		}
	}

	return freed
}
