package poddisk

import (
	"os"
	"path/filepath"
	"strings"

	"github.com/clusterparts/clusterparts/cluster/workload"
)

// smallLog is the size in bytes up to which a log stays. It may be all that says why its pod has failed.
const smallLog = 64 << 10

// listLogs returns the files of the log in a container's directory: see runner.Running.StateDir.
func listLogs(dir string) (files []string) {
	entries, _ := os.ReadDir(dir) // the container may not have run
	for _, entry := range entries {
		if strings.HasPrefix(entry.Name(), "log") {
			files = append(files, filepath.Join(dir, entry.Name()))
		}
	}
	return files
}

func (all *Accounts) listLogDirs(p *workload.Pod) []string {
	dirs := []string{all.cfg.Logs.Dir(p.Key(), "")}
	for _, c := range append(p.AllContainers(), p.Debug...) {
		if c.Name != p.MainName() {
			dirs = append(dirs, all.cfg.Logs.Dir(p.Key(), c.Name))
		}
	}
	return dirs
}

// RemoveRotatedLogs leaves only the last file of each log of a finished pod. It reports whether it has removed any.
func (all *Accounts) RemoveRotatedLogs(p *workload.Pod) (freed bool) {
	for _, dir := range all.listLogDirs(p) {
		for _, file := range listLogs(dir) {
			if strings.HasPrefix(filepath.Base(file), "log.") && os.Remove(file) == nil {
				freed = true
			}
		}
	}
	return freed
}

// RemoveLargeLogs removes the logs of a finished pod that are not small. It reports whether it has removed any.
func (all *Accounts) RemoveLargeLogs(p *workload.Pod) (freed bool) {
	for _, dir := range all.listLogDirs(p) {
		files := listLogs(dir)
		var bytes int64
		for _, name := range files {
			f, _ := inspectPath(name)
			bytes += f.bytes
		}
		if bytes <= smallLog {
			continue
		}

		for _, file := range files {
			freed = os.Remove(file) == nil || freed
		}
	}

	return freed
}
