package keeper

import (
	"debug/elf"
	"errors"
	"io"
	"io/fs"
	"os"
	"strconv"
	"sync"
	"syscall"

	"github.com/clusterparts/clusterparts/cluster/internal/procfs"
	"golang.org/x/sys/unix"
)

// crunViews saves each command one start of crun. So that no container can write to crun's file, crun mounts that file
// read-only, detaches the mount, and starts again from there. The keeper makes such a view once. crun still checks that
// it runs from a read-only mount, and otherwise makes its own. The zero value works.
type crunViews struct {
	mu     sync.RWMutex // shared across a fork, which needs the view open
	byPath map[string]crunView
}

type crunView struct {
	of   fs.FileInfo
	file *os.File // nil if none can be made, as before Linux 5.12
}

// forkExec is syscall.ForkExec for crun.
func (v *crunViews) forkExec(path string, argv []string, attributes *syscall.ProcAttr) (pid int, err error) {
	v.refresh(path)
	v.mu.RLock()
	defer v.mu.RUnlock()

	if file := v.byPath[path].file; file != nil {
		inView := *attributes
		inView.Env = append([]string{"_LIBCONTAINER_CLONED_BINARY=1"}, inView.Env...)

		// The child renumbers its own descriptors.
		view := procfs.Path(os.Getpid(), "fd/"+strconv.Itoa(descriptor(file)))
		if pid, err := syscall.ForkExec(view, argv, &inView); err == nil {
			return pid, nil
		}
	}

	return syscall.ForkExec(path, argv, attributes)
}

// refresh follows an upgrade of crun.
func (v *crunViews) refresh(path string) {
	now, _ := os.Stat(path) // a missing file is the same as no other
	v.mu.RLock()
	isFresh := os.SameFile(v.byPath[path].of, now)
	v.mu.RUnlock()
	if isFresh {
		return
	}

	file, _ := openReadOnlyView(path) // then crun protects itself
	v.mu.Lock()
	defer v.mu.Unlock()

	if v.byPath == nil {
		v.byPath = map[string]crunView{}
	}

	v.byPath[path].file.Close()
	v.byPath[path] = crunView{now, file}
}

// openReadOnlyView returns a program on a read-only mount that is in no namespace, so that nobody can change the mount.
func openReadOnlyView(path string) (*os.File, error) {
	if !isPlainProgram(path) {
		return nil, errors.ErrUnsupported
	}

	tree, err := unix.OpenTree(unix.AT_FDCWD, path, unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC)
	if err != nil {
		return nil, os.NewSyscallError("open_tree", err)
	}
	defer unix.Close(tree) // which detaches the mount

	err = unix.MountSetattr(tree, "", unix.AT_EMPTY_PATH, &unix.MountAttr{Attr_set: unix.MOUNT_ATTR_RDONLY})
	if err != nil {
		return nil, os.NewSyscallError("mount_setattr", err)
	}

	return os.OpenFile("/proc/self/fd/"+strconv.Itoa(tree), unix.O_PATH, 0)
}

// isPlainProgram is false of a script, which may need its path, and of a file with a label of SELinux, whose domain a
// process does not enter through a detached mount.
func isPlainProgram(path string) bool {
	if size, _ := unix.Getxattr(path, "security.selinux", nil); size > 0 {
		return false
	}

	f, err := os.Open(path)
	if err != nil {
		return false
	}
	defer f.Close()

	magic := make([]byte, len(elf.ELFMAG))
	_, err = io.ReadFull(f, magic)
	return err == nil && string(magic) == elf.ELFMAG
}
