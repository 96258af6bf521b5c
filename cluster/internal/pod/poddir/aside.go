package poddir

import (
	"fmt"
	"os"
	"path/filepath"

	"github.com/clusterparts/clusterparts/cluster/internal/pod/crilog"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/platform"
)

// AsideDir, in the directories of a node and of its containers, has the kept files of the pods that a restore has lost.
// Only an operator removes them.
const AsideDir = "set-aside"

// clusterFile has the ID of the last store that had the pod. A restore changes that ID.
const clusterFile = "pod.cluster"

// NoteCluster records in a pod's directory that the store with that ID has the pod.
func (r Root) NoteCluster(key, id string) error {
	if r.ClusterOf(key) == id {
		return nil
	}
	return os.WriteFile(filepath.Join(r.Of(key), clusterFile), []byte(id), 0o600)
}

// ClusterOf returns what NoteCluster was given, or "".
func (r Root) ClusterOf(key string) string {
	id, _ := os.ReadFile(filepath.Join(r.Of(key), clusterFile)) // then it is unknown
	return string(id)
}

// ListKeptForOthers returns the records of the pods with kept files that the store with that ID has not had.
func (r Root) ListKeptForOthers(id string) (pods []workload.Pod) {
	entries, _ := os.ReadDir(string(r)) // there may be none
	for _, entry := range entries {
		dir := filepath.Join(string(r), entry.Name())
		if !IsKept(dir) {
			continue
		}

		if p, found := ReadRecord(dir); found && Name(p.Key()) == entry.Name() && r.ClusterOf(p.Key()) != id {
			pods = append(pods, p)
		}
	}

	return pods
}

// SetAside moves a pod's directory into the AsideDir of its node, and returns the new path.
func (r Root) SetAside(p *workload.Pod) (string, error) {
	_ = crilog.Unpublish(r.Of(p.Key())) // crilog.Sweep finds what stays
	return SetAside(r.Of(p.Key()), filepath.Dir(string(r)), p)
}

// SetAside moves a directory of a pod into the AsideDir of top, and returns its new path.
func SetAside(dir, top string, p *workload.Pod) (string, error) {
	to := filepath.Join(top, AsideDir, fmt.Sprintf("%.200s.%d", Name(p.Key()), p.Status.Placement))
	err := os.MkdirAll(filepath.Dir(to), 0o700)
	if err == nil {
		err = platform.Rename(dir, to)
	}
	if err != nil {
		return "", fmt.Errorf("setting the files of pod %s aside: %w", p.Key(), err)
	}

	return to, nil
}
