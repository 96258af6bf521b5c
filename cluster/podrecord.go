package cluster

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/raftstore"
)

// podRecord is the file that says what was started on this node. The pod's row may be gone or have moved when the node's program
// comes back, and the pod would then run for ever. The file is not synced: what loses it, a crash of the machine, ends the pod too.
type podRecord struct {
	Version int          `json:"version"`
	Pod     workload.Pod `json:"pod"` // with its placement and addresses; finished once its last run has ended
}

const (
	recordFile    = "pod.json"
	formatVersion = 1
)

// dirName turns namespace/name into one path element. Neither part can have an underscore.
func dirName(key string) string { return strings.Replace(key, "/", "_", 1) }

func (n *Node) podDir(key string) string { return filepath.Join(n.cfg.Dir, "pods", dirName(key)) }

func (n *Node) claimDir(key string) string { return filepath.Join(n.cfg.Dir, "claims", dirName(key)) }

func writePodRecord(dir string, p *workload.Pod) error {
	data, err := json.Marshal(podRecord{formatVersion, *p})
	if err != nil {
		return err
	}
	path := filepath.Join(dir, recordFile)
	if err := os.WriteFile(path+".new", data, 0o600); err != nil {
		return err
	}
	return os.Rename(path+".new", path)
}

// readPodRecords returns the recorded pods by key. A directory whose record is missing or damaged is left from a start that was
// interrupted or from a crash of the machine, and is removed.
func (n *Node) readPodRecords() (map[string]*workload.Pod, error) {
	root := filepath.Join(n.cfg.Dir, "pods")
	entries, err := os.ReadDir(root)
	if errors.Is(err, fs.ErrNotExist) {
		err = os.MkdirAll(root, 0o755)
	}
	if err != nil {
		return nil, fmt.Errorf("cluster: %w", err)
	}
	pods := map[string]*workload.Pod{}
	for _, entry := range entries {
		dir := filepath.Join(root, entry.Name())
		data, err := os.ReadFile(filepath.Join(dir, recordFile))
		if err != nil && entry.IsDir() && !errors.Is(err, fs.ErrNotExist) {
			return nil, fmt.Errorf("cluster: %w", err)
		}
		var record podRecord
		err = json.Unmarshal(data, &record)
		switch {
		case record.Version > formatVersion:
			return nil, fmt.Errorf("cluster: %s has format version %d, and this program reads %d: %w", dir, record.Version, formatVersion, raftstore.ErrVersion)
		case err == nil && dirName(record.Pod.Key()) == entry.Name():
			pods[record.Pod.Key()] = &record.Pod
		case entry.IsDir():
			n.log.Info("removing the directory of a pod without a record", "dir", dir)
			_ = os.RemoveAll(dir) // what stays is in nobody's way
		}
	}
	return pods, nil
}
