package process

import (
	"errors"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"syscall"

	"github.com/clusterparts/clusterparts/cluster/runner"
	"golang.org/x/sys/unix"
)

// All in this file is for a thread that has called unshareMounts.

// unshareMounts gives the calling thread a mount namespace that still receives the machine's mounts, but passes none
// back.
func unshareMounts() error {
	if err := unix.Unshare(unix.CLONE_FS | unix.CLONE_NEWNS); err != nil {
		return os.NewSyscallError("unshare", err)
	}
	return mount("", "/", "", unix.MS_REC|unix.MS_SLAVE, "")
}

func mount(source, target, kind string, flags uintptr, options string) error {
	return pathError("mount", target, unix.Mount(source, target, kind, flags, options))
}

func pathError(op, path string, err error) error {
	if err == nil {
		return nil
	}
	return &fs.PathError{Op: op, Path: path, Err: err}
}

func bind(source, target string) error {
	return mount(source, target, "", unix.MS_BIND|unix.MS_REC, "")
}

func mountEmpty(dir, options string) error {
	return mount("tmpfs", dir, "tmpfs", unix.MS_NOSUID|unix.MS_NODEV, options)
}

// ownDirectories returns the pod's directory and those of its claims, each also without its symbolic links.
func ownDirectories(r runner.Running) (dirs []string) {
	for _, dir := range append(slices.Concat(slices.Sorted(maps.Values(r.Volumes)), madeVolumes(r)), r.Dir) {
		if resolved, err := filepath.EvalSymlinks(dir); err == nil && resolved != dir {
			dirs = append(dirs, resolved)
		}
		dirs = append(dirs, dir)
	}
	return dirs
}

// revealDirectories lets a user reach directories below one that is closed to it, as the node's is. That one is covered
// with an empty one, which leads to these alone. So no mode changes on the machine, and the pod sees nothing else of
// the node.
func revealDirectories(user *syscall.Credential, dirs []string) error {
	unix.Umask(0o022) // the thread's own
	sources := map[string]string{}
	for _, dir := range dirs {
		fd, err := unix.Open(dir, unix.O_PATH|unix.O_CLOEXEC, 0)
		if err != nil {
			return pathError("open", dir, err)
		}
		defer unix.Close(fd)
		sources[dir] = "/proc/self/fd/" + strconv.Itoa(fd)
	}

	for _, dir := range dirs {
		if closed := findClosedParent(user, dir); closed != "" {
			if err := mountEmpty(closed, "mode=755,size=64k"); err != nil {
				return err
			}
		}
	}

	for _, dir := range dirs {
		if _, err := os.Stat(dir); err == nil {
			continue
		}
		if err := os.MkdirAll(dir, 0o755); err != nil {
			return err
		}
		if err := bind(sources[dir], dir); err != nil {
			return err
		}
	}

	return nil
}

func hasACL(path string) bool {
	_, err := unix.Getxattr(path, "system.posix_acl_access", nil)
	return err == nil
}

// makeReadOnly also keeps out what the machine mounts there later, which would be writable.
func makeReadOnly(mountPoint string) error {
	attributes := &unix.MountAttr{Attr_set: unix.MOUNT_ATTR_RDONLY, Propagation: unix.MS_PRIVATE}
	return pathError("mount_setattr", mountPoint,
		unix.MountSetattr(unix.AT_FDCWD, mountPoint, unix.AT_RECURSIVE, attributes))
}

// protectFiles enforces ReadOnlyClaims and ReadOnlyRoot.
func protectFiles(r runner.Running) error {
	writable := append(madeVolumes(r), r.Dir)
	for claim, dir := range r.Volumes {
		if !isReadOnlyClaim(r, claim) {
			writable = append(writable, dir)
		} else if err := errors.Join(bind(dir, dir), makeReadOnly(dir)); err != nil {
			return err
		}
	}

	if !r.Security.ReadOnlyRoot {
		return nil
	}

	copies := map[string]int{} // of their mounts, as they are now
	for _, dir := range writable {
		fd, err := unix.OpenTree(unix.AT_FDCWD, dir, unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC|unix.AT_RECURSIVE)
		if err != nil {
			return pathError("open_tree", dir, err)
		}
		defer unix.Close(fd)
		copies[dir] = fd
	}

	// A container has a /dev/shm of its own, which semaphores need.
	if err := errors.Join(makeReadOnly("/"), ignoreNotExist(mountEmpty("/dev/shm", "mode=1777,size=64m"))); err != nil {
		return err
	}

	for dir, fd := range copies {
		_ = os.MkdirAll(dir, 0o755) // it is there, unless it was in /dev/shm
		err := unix.MoveMount(fd, "", unix.AT_FDCWD, dir, unix.MOVE_MOUNT_F_EMPTY_PATH|unix.MOVE_MOUNT_T_SYMLINKS)
		if err != nil {
			return pathError("move_mount", dir, err)
		}
	}

	return nil
}
