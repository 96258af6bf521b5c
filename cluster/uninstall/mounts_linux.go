package uninstall

import (
	"errors"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/clusterparts/clusterparts/cluster/internal/host/mountinfo"
)

// listMounts returns the mounts below a directory, the oldest first.
func listMounts(dir string) (mounts []mount, err error) {
	all, err := mountinfo.ReadOwn()
	if err != nil {
		return nil, err
	}

	for _, m := range all {
		if name, isBelow := strings.CutPrefix(m.Point, dir+"/"); isBelow {
			mounts = append(mounts, mount{name: name, source: m.Source})
		}
	}

	return mounts, nil
}

// detach does not wait for a server of NFS that is gone. A mount that went with its parent is no error.
func detach(path string) error {
	err := unix.Unmount(path, unix.MNT_DETACH|unix.UMOUNT_NOFOLLOW)
	if errors.Is(err, unix.EINVAL) || errors.Is(err, unix.ENOENT) {
		return nil
	}
	return err
}
