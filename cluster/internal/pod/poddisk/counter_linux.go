package poddisk

import (
	"context"
	"errors"

	"golang.org/x/sys/unix"

	"github.com/clusterparts/clusterparts/internal/statfs"
)

// maxOpenDirs bounds the descriptors of a count. A pod can nest directories without end.
const maxOpenDirs = 32

// directory is one that the count has entered.
type directory struct {
	fd      int // -1 while a deeper one is open in its place
	id      fileID
	pending []string // its subdirectories that are still to be entered
}

// Add counts a file, or a directory with all that is in it. It returns early when ctx ends.
//
// It goes by descriptors, so it stays within the tree whatever the pod renames or replaces meanwhile.
func (c *Counter) Add(ctx context.Context, path string) (sum Amount) {
	top, exists := inspectPath(path)
	if !exists {
		return sum
	}

	disk := diskOf(path, top)
	if c.audit != nil {
		c.audit.enterDisk(path, disk)
	}

	sum, isNew := c.take(top, true)
	c.record(disk, sum)
	if !isNew || !top.isDir {
		return sum
	}

	var entered []directory
	enter := func(parent int, name string) {
		dir, isOpen := openDirectory(parent, name)
		if !isOpen {
			return
		}

		add(&sum, c.readDirectory(ctx, &dir, disk))
		if len(dir.pending) == 0 {
			unix.Close(dir.fd)
			return
		}

		if last := len(entered) - 1; last >= maxOpenDirs {
			unix.Close(entered[last].fd)
			entered[last].fd = -1
		}
		entered = append(entered, dir)
	}

	enter(unix.AT_FDCWD, path)
	for len(entered) > 0 {
		dir := &entered[len(entered)-1]
		if len(dir.pending) == 0 || ctx.Err() != nil {
			entered = leaveDirectory(entered)
			continue
		}

		name := dir.pending[0]
		dir.pending = dir.pending[1:]
		enter(dir.fd, name)
	}

	return sum
}

// leaveDirectory closes the last directory, and sees to it that the one which is then last is open. If the pod has
// moved a deep directory away from its parent, the count goes on further up.
func leaveDirectory(entered []directory) []directory {
	left, rest := entered[len(entered)-1], entered[:len(entered)-1]
	defer unix.Close(left.fd)

	if len(rest) == 0 || rest[len(rest)-1].fd >= 0 {
		return rest
	}

	parent, isOpen := openDirectory(left.fd, "..")
	if isOpen && parent.id == rest[len(rest)-1].id {
		rest[len(rest)-1].fd = parent.fd
		return rest
	}

	if isOpen {
		unix.Close(parent.fd)
	}

	return rest[:maxOpenDirs]
}

func openDirectory(parent int, name string) (directory, bool) {
	const flags = unix.O_RDONLY | unix.O_DIRECTORY | unix.O_NOFOLLOW | unix.O_CLOEXEC
	fd, err := unix.Openat(parent, name, flags, 0)
	for errors.Is(err, unix.EINTR) {
		fd, err = unix.Openat(parent, name, flags, 0)
	}
	if err != nil {
		return directory{}, false
	}

	self, _, exists := inspectAt(fd, "", unix.AT_EMPTY_PATH)
	if !exists {
		unix.Close(fd)
	}

	return directory{fd: fd, id: self.id}, exists
}

// readDirectory counts the entries of a directory for a device, and notes those that are directories.
func (c *Counter) readDirectory(ctx context.Context, dir *directory, device uint64) (sum Amount) {
	if c.buffer == nil {
		c.buffer = make([]byte, 8<<10)
	}

	var names []string
	for ctx.Err() == nil {
		n, err := unix.Getdents(dir.fd, c.buffer)
		if errors.Is(err, unix.EINTR) {
			continue
		}
		if err != nil || n <= 0 {
			break
		}

		var batch Amount
		_, _, names = unix.ParseDirent(c.buffer[:n], -1, names[:0])
		for _, name := range names {
			f, stat, exists := inspectAt(dir.fd, name, unix.AT_SYMLINK_NOFOLLOW)
			if !exists || isMount(&stat, f.id.device != dir.id.device) {
				continue
			}

			used, isNew := c.take(f, false)
			add(&batch, used)
			if isNew && f.isDir {
				dir.pending = append(dir.pending, name)
			}
		}

		c.record(device, batch)
		add(&sum, batch)
	}

	return sum
}

// isMount also knows a bind mount of the same file system, and takes no subvolume of btrfs for a mount, from Linux 5.8.
func isMount(stat *unix.Statx_t, hasOtherDevice bool) bool {
	if stat.Attributes_mask&unix.STATX_ATTR_MOUNT_ROOT != 0 {
		return stat.Attributes&unix.STATX_ATTR_MOUNT_ROOT != 0
	}
	return hasOtherDevice && stat.Mode&unix.S_IFMT == unix.S_IFDIR
}

// isLocal reports whether the file system of dir is one that is known to have no server.
func isLocal(dir string) bool {
	const zfs = 0x2fc12fc1

	system, err := statfs.OfPath(dir)
	if err != nil {
		return false
	}

	switch system.Type {
	case unix.EXT4_SUPER_MAGIC, unix.XFS_SUPER_MAGIC, unix.BTRFS_SUPER_MAGIC, unix.F2FS_SUPER_MAGIC,
		unix.BCACHEFS_SUPER_MAGIC, unix.OVERLAYFS_SUPER_MAGIC, unix.TMPFS_MAGIC, zfs:
		return true
	}

	return false
}

func inspectPath(path string) (f file, exists bool) {
	f, _, exists = inspectAt(unix.AT_FDCWD, path, unix.AT_SYMLINK_NOFOLLOW)
	return f, exists
}

// inspectAt asks no file server, which may have gone.
func inspectAt(dir int, name string, flags int) (f file, stat unix.Statx_t, exists bool) {
	const wanted = unix.STATX_TYPE | unix.STATX_INO | unix.STATX_NLINK | unix.STATX_BLOCKS | unix.STATX_MNT_ID |
		unix.STATX_SIZE | unix.STATX_BTIME | unix.STATX_CTIME
	if unix.Statx(dir, name, flags|unix.AT_STATX_DONT_SYNC|unix.AT_NO_AUTOMOUNT, wanted, &stat) != nil {
		return f, stat, false
	}

	return file{
		id:    fileID{unix.Mkdev(stat.Dev_major, stat.Dev_minor), stat.Ino},
		bytes: int64(stat.Blocks) * 512,
		names: int64(stat.Nlink),
		isDir: stat.Mode&unix.S_IFMT == unix.S_IFDIR,

		isRegular:    stat.Mode&unix.S_IFMT == unix.S_IFREG,
		size:         int64(stat.Size),
		born:         stat.Btime.Sec*1e9 + int64(stat.Btime.Nsec),
		changed:      stat.Ctime.Sec*1e9 + int64(stat.Ctime.Nsec),
		parent:       dir,
		name:         name,
		isBehindLink: flags&unix.AT_SYMLINK_NOFOLLOW == 0,
	}, stat, true
}
