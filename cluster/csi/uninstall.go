package csi

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/clusterparts/clusterparts/cluster/internal/pod/volume"
)

// Uninstall is a step for package cluster/uninstall. If the node with the directory nodeDir has used a
// Config.KubeletDir, Uninstall unmounts the volumes of drivers there and gives the directory up. The node and its pods
// must have ended. No driver is called, and no file of a driver or a volume is removed. If the node is opened again, as
// after uninstall.Stop, it has its drivers mount the volumes anew.
func Uninstall(dir, nodeDir string) error {
	if err := forgetBoot(nodeDir); err != nil {
		return fmt.Errorf("csi: recording that the volumes are unmounted: %w", err)
	}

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

// forgetBoot keeps the node from handing its pods the bare mount points, which it takes for mounted within one boot.
func forgetBoot(nodeDir string) (err error) {
	each := func(pattern string, forget func(path string) error) {
		names, _ := fs.Glob(os.DirFS(nodeDir), pattern) // the patterns are valid
		for _, name := range names {
			err = errors.Join(err, forget(filepath.Join(nodeDir, name)))
		}
	}

	// A file can be emptied on a full disk too.
	each("csi/*/pods/*/boot", func(file string) error { return os.Truncate(file, 0) })
	each("pods/*/pod.csi/*", func(file string) error {
		record := readInlineRecord(file)
		if record.Boot == "" {
			return nil
		}

		record.Boot = ""
		if record.write(file) != nil {
			return os.Truncate(file, 0)
		}
		return nil
	})

	each("csi/*", func(dir string) error {
		if record, err := volume.ReadRecord(dir); err == nil {
			record.Boot = "stopped"
			_ = volume.WriteRecord(dir, record) // only a restore asks for this boot
		}
		return nil
	})

	return err
}
