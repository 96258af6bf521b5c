package uninstall

import (
	"fmt"
	"os"
	"path/filepath"

	"github.com/clusterparts/clusterparts/cluster/internal/pod/crilog"
)

// unpublishLogs removes the logs that the pods' directories lead to, wherever those are.
func unpublishLogs(pods string) error {
	entries, _ := os.ReadDir(pods) // without it, sweepLogs finds them
	for _, entry := range entries {
		if err := crilog.Unpublish(filepath.Join(pods, entry.Name())); err != nil {
			return fmt.Errorf("removing the logs of pod %s: %w", entry.Name(), err)
		}
	}

	return nil
}

// sweepLogs removes the logs that name the node as their owner. The pods' directories must be gone.
func (r *removal) sweepLogs(pods string) error {
	if r.cfg.LogDir == "" {
		return nil
	}

	if err := crilog.Sweep(r.cfg.LogDir, r.cfg.Node.Name, pods); err != nil {
		return fmt.Errorf("removing the logs in %s: %w", r.cfg.LogDir, err)
	}

	crilog.RemoveRootIfEmpty(r.cfg.LogDir)
	return nil
}
