package orchestrator

import (
	"fmt"
	"log/slog"

	"github.com/clusterparts/clusterparts/cluster/internal/host/mountpoint"
)

// checkDiskOfNewNode keeps a node from taking the bare mount point of its directory for a new machine, and from
// founding, joining or restoring a cluster there.
func (s *settings) checkDiskOfNewNode() error {
	if err := mountpoint.Check(s.Dir); err != nil && !s.hasCredentials() {
		return fmt.Errorf("dir: %w", err)
	}
	return nil
}

// checkDisks looks for paths whose disk is not mounted. They are no reason to keep an existing node down.
func (s *settings) checkDisks(log *slog.Logger) error {
	if err := s.checkDiskOfNewNode(); err != nil {
		return err
	}

	for _, setting := range []struct{ name, path string }{
		{"dir", s.Dir},
		{"api.auditLog", s.API.AuditLog},
		{"kubeletDir", s.KubeletDir.path()},
		{"logs.dir", s.Logs.dirForShippers()},
	} {
		if setting.path == "" {
			continue
		}
		if err := mountpoint.Check(setting.path); err != nil {
			log.Warn("files may go to the wrong disk", "setting", setting.name, "error", err)
		}
	}

	return nil
}
