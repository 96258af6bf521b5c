package poddir

import (
	"encoding/json"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"strings"

	"github.com/clusterparts/clusterparts/cluster/internal/host/procfs"
)

// The files of the process runner, in the directory of a pod or of one of its containers.
const (
	processRecordFile = "process.json"
	processStatusFile = "process.status" // the parent of the process holds it open
)

// Process is a container of the process runner that is running.
type Process struct {
	PodDir string
	Record string // the path of its processRecordFile
	PID    int
	// Elsewhere is the directory that the process was started from, if Record is a copy of the file there.
	Elsewhere string
	// isRootCopy means, with Elsewhere, that the whole root may be a copy, and not only the pod's directory.
	isRootCopy bool
}

// ListProcesses needs no node. It finds none on other systems than Linux.
func (r Root) ListProcesses() (all []Process) {
	for _, dirs := range []string{"*/", "*/" + ContainersDir + "/*/"} {
		records, _ := fs.Glob(os.DirFS(string(r)), dirs+processRecordFile) // the pattern is valid
		for _, name := range records {
			if p, runs := r.findProcess(name); runs {
				all = append(all, p)
			}
		}
	}
	return all
}

// findProcess takes the path of a record within the root.
func (r Root) findProcess(name string) (p Process, runs bool) {
	pod, _, _ := strings.Cut(name, "/")
	p = Process{PodDir: filepath.Join(string(r), pod), Record: filepath.Join(string(r), name)}

	var record struct{ Shim, Main struct{ PID int } }
	data, err := os.ReadFile(p.Record)
	if err != nil || json.Unmarshal(data, &record) != nil {
		return p, false
	}

	// The pids may be those of other processes by now. These would not be parent and child, and have the pod's file.
	p.PID = record.Main.PID
	if procfs.ReadStat(p.PID).Parent != record.Shim.PID {
		return p, false
	}

	status := filepath.Join(filepath.Dir(name), processStatusFile)
	for descriptor, path := range procfs.OpenFiles(record.Shim.PID) {
		parent, isStatus := strings.CutSuffix(strings.TrimSuffix(path, procfs.DeletedSuffix), "/"+status)
		if !isStatus {
			continue
		}

		held, heldErr := os.Stat(descriptor)
		own, ownErr := os.Stat(filepath.Join(string(r), status))
		if heldErr == nil && ownErr == nil && !os.SameFile(held, own) {
			p.Elsewhere, p.isRootCopy = filepath.Dir(path), r.mayBeCopy(descriptor, parent)
		}
		return p, true
	}

	return p, false
}

// mayBeCopy reports whether a file of a running process may have been made in another root. parent is where the pod's
// original directory is now. When in doubt, mayBeCopy says true.
func (r Root) mayBeCopy(file, parent string) bool {
	if !mayHaveHeld(string(r), file) {
		return true
	}

	// A copy that was begun before the process is old enough. Then the original is still a root.
	if filepath.Base(parent) != filepath.Base(string(r)) {
		return false
	}

	own, ownErr := os.Stat(string(r))
	other, otherErr := os.Stat(parent)
	return ownErr != nil || otherErr != nil || !os.SameFile(own, other) && mayHaveHeld(parent, file)
}

// CheckProcesses fails if the root is a copy, and a process of the original still runs. If only the directory of one
// pod is a copy, it logs a warning.
func (r Root) CheckProcesses(log *slog.Logger) error {
	for _, p := range r.ListProcesses() {
		switch {
		case p.Elsewhere == "":
		case !p.isRootCopy:
			log.Warn("the directory of a pod is a copy; its process keeps its output and its exit status in the "+
				"original, so restart the pod", "dir", p.PodDir, "original", p.Elsewhere, "pid", p.PID)
		default:
			return fmt.Errorf("cluster: Config.Dir is a copy, and process %d of a pod still writes to the original, "+
				"which has %s; end the pods with uninstall.Stop on the original, and copy it again", p.PID, p.Elsewhere)
		}
	}
	return nil
}
