// Package poddir has the directories of a node's pods, and in each the record that says what was started there.
package poddir

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"strings"

	"github.com/clusterparts/clusterparts/cluster/internal/host/access"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/crilog"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/atomicfile"
	"github.com/clusterparts/clusterparts/internal/platform"
	"github.com/clusterparts/clusterparts/internal/rmtree"
	"github.com/clusterparts/clusterparts/raftstore"
)

// record is needed because the pod's row may be gone or have moved when the node process comes back, and the pod would
// then run for ever. The file is synced only with KeepFiles: a crash of the machine leaves nothing of another pod.
type record struct {
	Version int          `json:"version"`
	Pod     workload.Pod `json:"pod"` // with its placement and addresses; finished once its last run has ended
}

const (
	recordFile    = "pod.json"
	recordVersion = 1
	stoppedFile   = "pod.stopped"
	keptFile      = "pod.kept"
)

// ContainersDir has, within a pod's directory, the Running.StateDir of each container but the main one.
const ContainersDir = "pod.containers"

// Root is the directory that has one for each pod.
type Root string

// Name turns namespace/name into one path element. Neither part can have an underscore.
func Name(key string) string { return strings.Replace(key, "/", "_", 1) }

// Of returns the directory of the pod with that key.
func (r Root) Of(key string) string { return filepath.Join(string(r), Name(key)) }

// Work returns the part of it that is the pod's to write in.
func (r Root) Work(key string) string { return filepath.Join(r.Of(key), "work") }

// Volumes returns the part of it that has the pod's own volumes, such as an emptyDir.
func (r Root) Volumes(key string) string { return filepath.Join(r.Of(key), "pod.volumes") }

// Record makes a pod's directories if they are missing, and writes its record.
func (r Root) Record(p *workload.Pod) error {
	data, err := json.Marshal(record{recordVersion, *p})
	if err != nil {
		return fmt.Errorf("encoding the record of pod %s: %w", p.Key(), err)
	}

	err = access.MakeClosed(r.Of(p.Key()))
	if err == nil {
		err = os.MkdirAll(r.Work(p.Key()), 0o755)
	}
	if err != nil {
		return fmt.Errorf("making the directory of pod %s: %w", p.Key(), err)
	}

	write := atomicfile.Write
	if p.KeepFiles {
		write = atomicfile.WriteSynced
	}
	if err := write(filepath.Join(r.Of(p.Key()), recordFile), data); err != nil {
		return fmt.Errorf("writing the record of pod %s: %w", p.Key(), err)
	}

	return nil
}

// MarkStopped notes that a pod's runner has returned and left nothing running, or takes that back before it is called
// again. A mark that cannot be written costs one needless call.
func (r Root) MarkStopped(key string, stopped bool) {
	if path := filepath.Join(r.Of(key), stoppedFile); stopped {
		_ = os.WriteFile(path, nil, 0o600)
	} else {
		_ = os.Remove(path)
	}
}

// HasStopped reports whether the pod has that mark.
func (r Root) HasStopped(key string) bool {
	_, err := os.Lstat(filepath.Join(r.Of(key), stoppedFile))
	return err == nil
}

// MarkKept notes in a pod's directory that its runner keeps its files. The directory then survives a power cut.
func MarkKept(dir string) error {
	err := os.WriteFile(filepath.Join(dir, keptFile), nil, 0o600)
	if err == nil {
		err = errors.Join(atomicfile.SyncDir(dir), atomicfile.SyncDir(filepath.Dir(dir)))
	}
	if err != nil {
		return fmt.Errorf("recording that the pod's files are kept: %w", err)
	}

	return nil
}

// UnmarkKept is for a runner that has lost the files.
func UnmarkKept(dir string) error { return platform.Remove(filepath.Join(dir, keptFile)) }

// IsKept reports whether a pod's directory has that mark. A mark that cannot be looked at counts.
func IsKept(dir string) bool {
	_, err := os.Lstat(filepath.Join(dir, keptFile))
	return !errors.Is(err, fs.ErrNotExist)
}

// Remove removes a pod's directory with all that is in it, except mounts, and the pod's published logs.
func (r Root) Remove(key string) error { return remove(r.Of(key)) }

// remove goes on if the logs stay, since the next pod with that key needs the directory. crilog.Sweep finds them.
func remove(dir string) error {
	unpublished := crilog.Unpublish(dir)
	return errors.Join(unpublished, rmtree.Remove(dir))
}

// Holds reports whether a pod's directory is that of a placement, and not of an earlier or a later one.
func (r Root) Holds(key string, placement uint64) bool {
	p, found := ReadRecord(r.Of(key))
	return found && p.Status.Placement == placement
}

// ReadRecord returns the pod that was started in a pod's directory.
func ReadRecord(dir string) (p workload.Pod, found bool) {
	var saved record
	data, err := os.ReadFile(filepath.Join(dir, recordFile))
	found = err == nil && json.Unmarshal(data, &saved) == nil
	return saved.Pod, found
}

// Count returns the number of records.
func (r Root) Count() int {
	records, _ := filepath.Glob(filepath.Join(string(r), "*", recordFile))
	return len(records)
}

// Load returns the recorded pods by key. A directory whose record is missing or damaged is left from a start that was
// interrupted or from a crash of the machine, and is removed unless the pod keeps files. A record of a later version
// is raftstore.ErrVersion.
func (r Root) Load(log *slog.Logger) (map[string]*workload.Pod, error) {
	entries, err := os.ReadDir(string(r))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("cluster: listing the directories of pods: %w", err)
	}

	pods := map[string]*workload.Pod{}
	for _, entry := range entries {
		dir := filepath.Join(string(r), entry.Name())
		data, err := os.ReadFile(filepath.Join(dir, recordFile))
		if err != nil && entry.IsDir() && !errors.Is(err, fs.ErrNotExist) {
			log.Warn("the record of a pod cannot be read, and its directory stays", "error", err)
			continue
		}

		var found record
		err = json.Unmarshal(data, &found)
		switch {
		case found.Version > recordVersion:
			return nil, fmt.Errorf("cluster: %s has format version %d, and this program reads %d: %w",
				dir, found.Version, recordVersion, raftstore.ErrVersion)
		case err == nil && Name(found.Pod.Key()) == entry.Name():
			pods[found.Pod.Key()] = &found.Pod
		case err == nil && found.Pod.Name != "": // as an operator has renamed it, perhaps under a running process
			log.Warn("a directory has the record of a pod with another name, and stays", "dir", dir)
		case entry.IsDir() && IsKept(dir):
			log.Warn("the record of a pod is damaged, and its kept files stay", "dir", dir)
		case entry.IsDir():
			log.Info("removing the directory of a pod without a record", "dir", dir)
			_ = remove(dir) // what stays is in nobody's way
		}
	}

	return pods, nil
}
