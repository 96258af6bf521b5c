package userns

import (
	"errors"
	"fmt"
	"io/fs"
	"os"

	"golang.org/x/sys/unix"
)

// ErrNoMappedMounts is the error for a file system whose mounts cannot be ID-mapped.
var ErrNoMappedMounts = errors.New("its file system has no ID-mapped mounts, which a user namespace needs")

// MapMount makes a detached mount ID-mapped: in the user namespace, its files then have the owners that they have on
// the disk. With recursive, so do those of the mounts below it.
func MapMount(tree, user *os.File, recursive bool) error {
	flags := uint(unix.AT_EMPTY_PATH)
	if recursive {
		flags |= unix.AT_RECURSIVE
	}

	attributes := unix.MountAttr{Attr_set: unix.MOUNT_ATTR_IDMAP, Userns_fd: uint64(user.Fd())}
	err := unix.MountSetattr(int(tree.Fd()), "", flags, &attributes)
	if errors.Is(err, unix.EINVAL) || errors.Is(err, unix.ENOSYS) {
		return ErrNoMappedMounts
	}

	return os.NewSyscallError("mount_setattr", err)
}

// CloneMapped returns a detached, ID-mapped mount of a directory. The mounts below the directory come along as they
// are.
func CloneMapped(dir string, user *os.File) (*os.File, error) {
	fd, err := unix.OpenTree(unix.AT_FDCWD, dir, unix.AT_RECURSIVE|unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC)
	if err != nil {
		return nil, &fs.PathError{Op: "open_tree", Path: dir, Err: err}
	}

	tree := os.NewFile(uintptr(fd), dir)
	if err := MapMount(tree, user, false); err != nil {
		tree.Close()
		return nil, fmt.Errorf("%s: %w", dir, err)
	}

	return tree, nil
}

// Probe returns why containers in dir cannot have a user namespace with the IDs from first, or nil. It leaves nothing.
func Probe(dir string, first uint32) error {
	if Current().Nested {
		return errors.New("the node is not the machine's root")
	}

	namespaces, err := New(first)
	if errors.Is(err, unix.ENOSPC) {
		return errors.New("the sysctl user.max_user_namespaces allows no further user namespace")
	} else if err != nil {
		return fmt.Errorf("the kernel makes no user namespace: %w", err)
	}
	defer namespaces.Close()

	// Each pod has a tmpfs, and of all that a pod needs, Linux has learnt to map that last.
	if err := probeTmpfs(namespaces["user"]); errors.Is(err, ErrNoMappedMounts) {
		return errors.New("the kernel has no ID-mapped mounts of tmpfs, which came with Linux 6.3")
	} else if err != nil {
		return fmt.Errorf("trying an ID-mapped tmpfs: %w", err)
	}

	tree, err := CloneMapped(dir, namespaces["user"])
	if err != nil {
		return err
	}

	return tree.Close()
}

func probeTmpfs(user *os.File) error {
	config, err := unix.Fsopen("tmpfs", unix.FSOPEN_CLOEXEC)
	if err != nil {
		return os.NewSyscallError("fsopen", err)
	}
	defer unix.Close(config)

	if err := unix.FsconfigCreate(config); err != nil {
		return os.NewSyscallError("fsconfig", err)
	}

	fd, err := unix.Fsmount(config, unix.FSMOUNT_CLOEXEC, 0)
	if err != nil {
		return os.NewSyscallError("fsmount", err)
	}

	tree := os.NewFile(uintptr(fd), "tmpfs")
	defer tree.Close()

	return MapMount(tree, user, false)
}
