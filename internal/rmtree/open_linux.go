package rmtree

import (
	"errors"

	"golang.org/x/sys/unix"
)

// openDirectory also refuses what was mounted a moment ago, where the kernel has openat2. The way to the top may cross
// mounts.
func openDirectory(parent int, name string) (int, error) {
	if parent != unix.AT_FDCWD {
		fd, err := unix.Openat2(parent, name, &unix.OpenHow{Flags: openFlags, Resolve: unix.RESOLVE_NO_XDEV})
		if !errors.Is(err, unix.ENOSYS) && !errors.Is(err, unix.EPERM) {
			return fd, err
		}
	}
	return unix.Openat(parent, name, openFlags, 0)
}
