package container

import (
	"path/filepath"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/crilog"
)

// prepareLogDir makes the directories that a shipper's pod mounts, and removes the logs of the pods that went while an
// earlier version ran, or with the node's directory. Its failures cost only logs, so they do not keep a node from
// opening.
func (rt *Runtime) prepareLogDir(node *cluster.Node) {
	if rt.logDir == "" {
		return
	}

	if err := crilog.PrepareRoot(rt.logDir); err != nil {
		rt.logger.Warn("the directory for the logs of containers cannot be made", "dir", rt.logDir, "error", err)
	}

	podDirs, _ := filepath.Abs(filepath.Join(node.Config().Dir, "pods")) // the node has opened its directory
	if err := crilog.Sweep(rt.logDir, node.Name(), podDirs); err != nil {
		rt.logger.Warn("the logs of pods that are gone are not removed", "dir", rt.logDir, "error", err)
	}
}
