package csi

import (
	"fmt"
	"path/filepath"
)

// Uninstall is a step for package cluster/uninstall. If the node with the directory nodeDir has used a
// Config.KubeletDir, Uninstall unmounts the volumes of drivers there and gives the directory up. The node and its pods
// must have ended. No driver is called, and no file of a driver or a volume is removed.
func Uninstall(dir, nodeDir string) error {
	k := kubeletDir(dir)
	if dir == "" || !k.belongsTo(nodeDir) {
		return nil
	}

	resolved, err := filepath.EvalSymlinks(dir)
	if err == nil {
		err = detachBelow(filepath.Join(resolved, "pods"), filepath.Join(resolved, "plugins", "kubernetes.io"))
	}
	if err != nil {
		return fmt.Errorf("csi: unmounting the volumes in %s: %w", dir, err)
	}

	return k.release(nodeDir)
}
