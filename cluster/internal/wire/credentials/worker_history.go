package credentials

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts/cluster/internal/base/trust"
	"github.com/clusterparts/clusterparts/internal/atomicfile"
	"github.com/clusterparts/clusterparts/internal/errorkind"
)

// A key proves too little once disks are copied: a restored cluster has the CA of the original, and a cloned worker has
// its key. So a worker notes what it has found out, in files that an operator removes to overrule the worker.
const (
	formerFile = "former-clusters" // the IDs of the stores that the worker has left, one on each line
	clonedFile = "cloned"          // a server's refusal
)

// ErrFormerCluster means that a server belongs to a cluster that the worker has left for a restored or recovered one.
var ErrFormerCluster = errors.New("this worker has left that cluster")

// FormerClustersPath returns the path of the file that lists the clusters that the worker has left.
func (w *Worker) FormerClustersPath() string { return filepath.Join(w.cfg.Dir, formerFile) }

// CheckNotLeft returns [ErrFormerCluster] if the worker has left a cluster. It reads the file each time, so that the
// file's removal needs no restart.
func (w *Worker) CheckNotLeft(cluster string) error {
	former, err := w.readFormerClusters()
	if err == nil && slices.Contains(former, cluster) {
		return ErrFormerCluster
	}
	return err
}

func (w *Worker) readFormerClusters() ([]string, error) {
	text, err := os.ReadFile(w.FormerClustersPath())
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("cluster: reading the clusters that the worker has left: %w", err)
	}
	return strings.Fields(string(text)), nil
}

// leaveClusterFor notes that the worker leaves its present cluster, if next is another one. It needs mu.
func (w *Worker) leaveClusterFor(next string) error {
	present := w.saved.Cluster
	if present == "" || present == next {
		return nil
	}

	former, err := w.readFormerClusters()
	switch {
	case err != nil:
		return err
	case slices.Contains(former, next):
		return ErrFormerCluster
	case slices.Contains(former, present):
		return nil
	}

	text := strings.Join(append(former, present), "\n") + "\n"
	if err := atomicfile.WriteSynced(w.FormerClustersPath(), []byte(text)); err != nil {
		return fmt.Errorf("cluster: noting the cluster that the worker leaves: %w", err)
	}

	return nil
}

// MarkCloned keeps the directory from being opened again, and returns the error for the operator. Otherwise this
// machine would take the worker's place, with stale data, as soon as the other machine restarts.
func (w *Worker) MarkCloned(refusal error) error {
	err := atomicfile.WriteSynced(filepath.Join(w.cfg.Dir, clonedFile), []byte(refusal.Error()+"\n"))
	if err != nil {
		err = fmt.Errorf("cluster: noting that the worker is refused: %w", err)
	}
	return errors.Join(explainCloned(w.cfg.Dir, refusal), err)
}

// IsCloned reports whether MarkCloned has marked a worker's directory.
func IsCloned(dir string) bool { return errors.Is(checkNotCloned(dir), trust.ErrCloned) }

// checkNotCloned returns the refusal that MarkCloned has saved.
func checkNotCloned(dir string) error {
	text, err := os.ReadFile(filepath.Join(dir, clonedFile))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("cluster: reading why the worker was refused: %w", err)
	}

	refusal := cmp.Or(strings.TrimSpace(string(text)), trust.ErrCloned.Error())
	return explainCloned(dir, errorkind.New(refusal, trust.ErrCloned))
}

func explainCloned(dir string, refusal error) error {
	return fmt.Errorf("%w. If this machine is the copy, empty %s, and let it join under another name; "+
		"do not forget the node. If this machine is the original, switch the copy off, and remove %s",
		refusal, filepath.Dir(dir), filepath.Join(dir, clonedFile))
}
