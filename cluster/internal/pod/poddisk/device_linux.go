package poddisk

import (
	"path/filepath"
	"unsafe"

	"golang.org/x/sys/unix"
)

// describeBtrfs is the ioctl BTRFS_IOC_FS_INFO.
const describeBtrfs = 0x8400941f

// btrfsInfo is the kernel's struct btrfs_ioctl_fs_info_args.
type btrfsInfo struct {
	_    [2]uint64
	uuid [2]uint64
	_    [992]byte
}

// DeviceOf returns what tells the file system of a path from others. The subvolumes of a btrfs share their room, and so
// have the same result, although the kernel gives each a device number of its own.
func DeviceOf(path string) (device uint64, exists bool) {
	f, stat, exists := inspectAt(unix.AT_FDCWD, path, 0)
	if !exists || !mayBeBtrfs(&stat) {
		return f.id.device, exists
	}

	if !f.isDir { // to close a file would end this process's locks on it
		path = filepath.Dir(path)
	}
	if id, isBtrfs := identifyBtrfs(path); isBtrfs {
		return id, true
	}

	return f.id.device, true
}

// mayBeBtrfs goes by the attributes that a file system supports, since statfs waits for a file server that has gone.
func mayBeBtrfs(stat *unix.Statx_t) bool {
	const attributes = unix.STATX_ATTR_COMPRESSED | unix.STATX_ATTR_NODUMP
	return stat.Dev_major == 0 && stat.Attributes_mask&attributes == attributes
}

func identifyBtrfs(dir string) (id uint64, isBtrfs bool) {
	fd, err := unix.Open(dir, unix.O_RDONLY|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
	if err != nil {
		return 0, false
	}
	defer unix.Close(fd)

	var info btrfsInfo
	_, _, errno := unix.Syscall(unix.SYS_IOCTL, uintptr(fd), describeBtrfs, uintptr(unsafe.Pointer(&info)))
	return info.uuid[0] ^ info.uuid[1], errno == 0
}

// diskOf is DeviceOf for a file that inspectPath has returned, and follows no link.
func diskOf(path string, f file) uint64 {
	if !f.isDir && !f.isRegular {
		path = filepath.Dir(path)
	}
	if device, exists := DeviceOf(path); exists {
		return device
	}
	return f.id.device
}
