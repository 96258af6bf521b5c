package keeper

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"

	"github.com/clusterparts/clusterparts/cluster/container/internal/overlay"
	"github.com/clusterparts/clusterparts/cluster/container/internal/userns"
	"golang.org/x/sys/unix"
)

// MappedRunDir is where the runtime finds the directory of a run with Plan.FirstID. A runtime sets a container up as
// the root of the container's user namespace, for whom the way to the keeper's directory is closed. So the run's
// directory covers one that every machine has and no runtime needs, in the runtime's own mount namespace.
const MappedRunDir = "/dev/pts"

// openUserNamespaces returns a pod's user namespace with its IPC and UTS namespaces. If a user namespace owns the pod's
// network, that is the pod's. netNS may be nil.
func openUserNamespaces(firstID uint32, netNS *os.File) (userns.Namespaces, error) {
	owner, err := ownerOf(netNS)
	if err != nil {
		return nil, err
	}
	if owner == nil {
		return userns.New(firstID, "ipc", "uts")
	}
	defer owner.Close()

	return userns.Extend(owner, firstID, "ipc", "uts")
}

func ownerOf(netNS *os.File) (*os.File, error) {
	if netNS == nil {
		return nil, nil
	}
	return userns.OwnerOf(netNS)
}

// fitsSandbox reports whether a run can use the pod's sandbox. It cannot if the pod has got a new network, and with
// that a new user namespace, because the node's program has ended while no container ran. The caller holds p.mu.
func (p *pod) fitsSandbox(plan Plan, netNS *os.File) (bool, error) {
	if p.sandbox == nil || p.firstID != plan.FirstID {
		return false, nil
	}
	if plan.FirstID == 0 {
		return true, nil
	}

	owner, err := ownerOf(netNS)
	if owner == nil {
		return true, err
	}
	defer owner.Close()

	wanted, err := owner.Stat()
	if err != nil {
		return false, err
	}

	present, err := p.sandbox["user"].Stat()
	return err == nil && os.SameFile(wanted, present), err
}

// replaceSandbox keeps the memory volumes of the last sandbox, if the pod had one. The caller holds p.mu.
func (p *pod) replaceSandbox(sandbox files, firstID uint32) {
	if last := p.sandbox; last != nil {
		last["mnt"], sandbox["mnt"] = sandbox["mnt"], last["mnt"]
		last.close()
	}

	p.sandbox = sandbox
	p.firstID = firstID
}

// mapLayers covers each layer with an ID-mapped mount of itself, so that all pods share the layers' files and their
// cache. It is for a thread with a mount namespace of its own.
func mapLayers(layers []string, user *os.File) error {
	for _, layer := range slices.Compact(slices.Sorted(slices.Values(layers))) {
		if err := mountMapped(layer, layer, user); err != nil {
			return fmt.Errorf("mapping the IDs of a layer: %w", err)
		}
	}
	return nil
}

func mountMapped(dir, target string, user *os.File) error {
	tree, err := userns.CloneMapped(dir, user)
	if err != nil {
		return err
	}
	defer tree.Close()

	const flags = unix.MOVE_MOUNT_F_EMPTY_PATH | unix.MOVE_MOUNT_T_SYMLINKS
	if err := unix.MoveMount(descriptor(tree), "", unix.AT_FDCWD, target, flags); err != nil {
		return &fs.PathError{Op: "move_mount", Path: target, Err: err}
	}

	return nil
}

// mapSources maps the IDs of the volumes. What lies in the run's root has the pod's IDs already.
func (r *run) mapSources(trees files, user *os.File) error {
	for i, source := range r.plan.Sources {
		if source.isInRoot() || source.isImage() { // an image has mapped layers
			continue
		}

		tree := trees[strconv.Itoa(i)]
		err := userns.MapMount(tree, user, true)
		if errors.Is(err, userns.ErrNoMappedMounts) { // perhaps only a mount below it, whose files then are nobody's
			err = userns.MapMount(tree, user, false)
		}
		if err == nil && source.ReadOnly {
			err = makeReadOnly(tree)
		}
		if err != nil {
			return fmt.Errorf("volume %s: %w", source.Name, err)
		}
	}

	return nil
}

// makeReadOnly is for a mount that has not reached its user namespace yet. The kernel locks the flags that the mount
// has then, while a container with SYS_ADMIN could take back what the runtime sets later.
func makeReadOnly(tree *os.File) error {
	attributes := unix.MountAttr{Attr_set: unix.MOUNT_ATTR_RDONLY}
	return os.NewSyscallError("mount_setattr", unix.MountSetattr(descriptor(tree), "", unix.AT_EMPTY_PATH, &attributes))
}

// giveToRoot gives one of the run's own directories to the root of its user namespace, if it has one.
func (r *run) giveToRoot(name string) error {
	if r.plan.FirstID == 0 {
		return nil
	}
	return os.Chown(r.path(name), int(r.plan.FirstID), int(r.plan.FirstID))
}

// exposeToRuntime mounts MappedRunDir. That is ID-mapped, so files such as /etc/hosts belong to the container's root.
func (r *run) exposeToRuntime(user *os.File) error {
	if err := r.giveToRoot(MountsDir); err != nil {
		return err
	}

	// A user namespace may mount proc and sysfs only where it sees a whole one already. On a machine that is itself a
	// container, other mounts cover parts of both.
	for _, kind := range []string{"proc", "sysfs"} {
		dir := filepath.Join(r.path(MountsDir), kind)
		if err := os.Mkdir(dir, 0o700); err != nil {
			return err
		}
		if err := mount(kind, dir, kind, unix.MS_NOSUID|unix.MS_NODEV|unix.MS_NOEXEC, ""); err != nil {
			return err
		}
	}

	return mountMapped(r.dir, MappedRunDir, user)
}

// withRunDir calls f where the path of the run's root exists, since runc begins each exec there.
func (r *run) withRunDir(f func() error) error {
	if r.plan.FirstID == 0 {
		return f()
	}

	return overlay.OnThread(func() error {
		if err := unix.Unshare(unix.CLONE_NEWNS); err != nil {
			return fmt.Errorf("making the runtime's mount namespace: %w", err)
		}
		if err := mount("", "/", "", unix.MS_REC|unix.MS_SLAVE, ""); err != nil {
			return err
		}
		if err := mount(r.dir, MappedRunDir, "", unix.MS_BIND, ""); err != nil {
			return err
		}

		return f()
	})
}

// checkUserNamespace precedes the start of the run's program. A runtime may ignore what it does not support.
func (r *run) checkUserNamespace(p *pod) error {
	p.mu.Lock()
	defer p.mu.Unlock()

	if r.plan.FirstID != 0 && !userns.IsOf(p.sandbox["user"], r.process.pid) {
		return fmt.Errorf("%s has not put the container into the pod's user namespace", filepath.Base(r.plan.Runtime))
	}

	return nil
}

// openEmptyPipe returns what a run with a user namespace gets in place of the machine's null device. A runtime gives
// the standard streams to the container's root, and some versions of crun do so even with that device.
func openEmptyPipe() (*os.File, error) {
	var fds [2]int
	if err := unix.Pipe2(fds[:], unix.O_CLOEXEC); err != nil {
		return nil, os.NewSyscallError("pipe", err)
	}

	unix.Close(fds[1])
	_ = unix.Fchmod(fds[0], 0o666) // so that any user may open it as /dev/stdin
	return os.NewFile(uintptr(fds[0]), "pipe"), nil
}
