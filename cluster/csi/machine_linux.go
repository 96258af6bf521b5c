package csi

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/clusterparts/clusterparts/cluster/internal/host/mountinfo"
)

// shareMounts lets the mounts that a driver's container makes in a directory reach the node. Under systemd they do
// anyway. Elsewhere the directory is mounted on itself, as the kubelet does.
func shareMounts(dir string) error {
	dir, err := filepath.EvalSymlinks(dir)
	if err != nil {
		return err
	}

	mounts, err := mountinfo.ReadOwn()
	if err != nil {
		return err
	}

	mount := mountinfo.Find(mounts, dir)
	if mount.IsShared {
		return nil
	}

	if mount.Point != dir {
		if err := unix.Mount(dir, dir, "", unix.MS_BIND|unix.MS_REC, ""); err != nil {
			return fmt.Errorf("mounting it on itself: %w", err)
		}
	}
	if err := unix.Mount("", dir, "", unix.MS_SHARED|unix.MS_REC, ""); err != nil {
		return fmt.Errorf("making its mount shared: %w", err)
	}

	return nil
}

// unshareIfEmpty takes back the mount of shareMounts. A directory that is in use, or has a disk of its own, stays
// mounted.
func unshareIfEmpty(dir string) {
	dir, err := filepath.EvalSymlinks(dir)
	if err != nil {
		return
	}
	if entries, err := os.ReadDir(dir); err != nil || len(entries) > 0 {
		return
	}

	mounts, _ := mountinfo.ReadOwn() // then none is found
	own, above := mountinfo.Find(mounts, dir), mountinfo.Find(mounts, filepath.Dir(dir))
	covered := filepath.Join(above.Root, strings.TrimPrefix(dir, above.Point))
	if own.Point == dir && own.Device == above.Device && own.Root == covered {
		_ = unix.Unmount(dir, unix.UMOUNT_NOFOLLOW)
	}
}

// detachBelow does not wait for the file systems, whose drivers have ended.
func detachBelow(dirs ...string) error {
	mounts, err := mountinfo.ReadOwn()
	if err != nil {
		return err
	}

	for _, m := range slices.Backward(mounts) {
		if !slices.ContainsFunc(dirs, func(dir string) bool { return strings.HasPrefix(m.Point, dir+"/") }) {
			continue
		}

		// The end of one mount also ends its copies.
		err := unix.Unmount(m.Point, unix.MNT_DETACH|unix.UMOUNT_NOFOLLOW)
		if err != nil && !errors.Is(err, unix.EINVAL) && !errors.Is(err, unix.ENOENT) {
			return &fs.PathError{Op: "unmount", Path: m.Point, Err: err}
		}
	}

	return nil
}
