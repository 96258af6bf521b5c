package uninstall

import (
	"errors"
	"os"
	"slices"
	"strings"

	"golang.org/x/sys/unix"
)

var mountInfoEscapes = strings.NewReplacer(`\040`, " ", `\011`, "\t", `\012`, "\n", `\134`, `\`)

// listMounts returns the mounts below a directory, the oldest first.
func listMounts(dir string) (mounts []mount, err error) {
	text, err := os.ReadFile("/proc/self/mountinfo")
	if err != nil {
		return nil, err
	}

	for line := range strings.Lines(string(text)) {
		const mountPointField = 4
		fields := strings.Fields(line)
		separator := slices.Index(fields, "-") // the type and the source follow it
		if separator <= mountPointField || separator+2 >= len(fields) {
			continue
		}

		if name, isBelow := strings.CutPrefix(mountInfoEscapes.Replace(fields[mountPointField]), dir+"/"); isBelow {
			mounts = append(mounts, mount{name: name, source: fields[separator+2]})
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
