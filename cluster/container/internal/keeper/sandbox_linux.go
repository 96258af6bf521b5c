package keeper

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"github.com/clusterparts/clusterparts/cluster/container/internal/layerfs"
	"github.com/clusterparts/clusterparts/cluster/container/internal/overlay"
	"github.com/clusterparts/clusterparts/cluster/internal/host/quota"
	"golang.org/x/sys/unix"
)

// openSandbox returns the namespaces that the containers of a pod share. Its mount namespace has nothing but the pod's
// tmpfs mounts, so it keeps no file system of the machine busy. All ends when the files are closed. scratch is any
// directory, and is left as it is.
func openSandbox(scratch string, plan Plan, netNS *os.File) (files, error) {
	sandbox := files{}
	if plan.FirstID != 0 {
		namespaces, err := openUserNamespaces(plan.FirstID, netNS)
		if err != nil {
			return nil, err
		}
		sandbox = files(namespaces)
	}

	err := overlay.OnThread(func() error {
		if err := enterSandbox(sandbox); err != nil {
			return err
		}

		if plan.Hostname != "" {
			if err := unix.Sethostname([]byte(plan.Hostname)); err != nil {
				return os.NewSyscallError("sethostname", err)
			}
		}

		if err := mount("", "/", "", unix.MS_REC|unix.MS_PRIVATE, ""); err != nil {
			return err
		}
		if err := mount("tmpfs", scratch, "tmpfs", 0, "mode=700"); err != nil {
			return err
		}

		return pivotRoot(scratch)
	})

	if err != nil {
		sandbox.close()
		return nil, err
	}

	return sandbox, nil
}

// pivotRoot leaves the thread's mount namespace only the mounts at and below dir.
func pivotRoot(dir string) error {
	if err := os.Chdir(dir); err != nil {
		return err
	}
	if err := unix.PivotRoot(".", "."); err != nil {
		return os.NewSyscallError("pivot_root", err)
	}

	return os.NewSyscallError("umount", unix.Unmount(".", unix.MNT_DETACH))
}

// enterSandbox moves the calling thread into the sandbox's mount, IPC and UTS namespaces. It makes those that the
// sandbox lacks.
func enterSandbox(sandbox files) (err error) {
	flags := map[string]int{"mnt": unix.CLONE_NEWNS, "ipc": unix.CLONE_NEWIPC, "uts": unix.CLONE_NEWUTS}
	for name, flag := range flags {
		if sandbox[name] != nil {
			if err := unix.Setns(descriptor(sandbox[name]), flag); err != nil {
				return os.NewSyscallError("setns", err)
			}
			continue
		}

		if err := unix.Unshare(flag); err != nil {
			return os.NewSyscallError("unshare", err)
		}

		sandbox[name], err = os.Open("/proc/thread-self/ns/" + name)
		if err != nil {
			return err
		}
	}

	return nil
}

func mount(source, target, kind string, flags uintptr, options string) error {
	if err := unix.Mount(source, target, kind, flags, options); err != nil {
		return &fs.PathError{Op: "mount", Path: target, Err: err}
	}
	return nil
}

// withMounts calls f on a thread whose mount namespace has the run's root and its MountsDir. They last only in what f
// starts, so nothing is ever to be unmounted.
func (r *run) withMounts(p *pod, fromNode files, f func() error) error {
	trees := files{}
	defer trees.close()

	p.mu.Lock()
	user := p.sandbox["user"] // nil without Plan.FirstID
	namespaces := files{
		"user": user,
		"ipc":  p.sandbox["ipc"],
		"uts":  p.sandbox["uts"],
		"net":  fromNode[fileNetNS],
		"pid":  fromNode["pid"],
	}

	err := overlay.OnThread(func() error {
		if err := unix.Setns(descriptor(p.sandbox["mnt"]), unix.CLONE_NEWNS); err != nil {
			return fmt.Errorf("entering the pod's mount namespace: %w", err)
		}
		return r.cloneSources(trees, func(s Source) bool { return s.Tmpfs != "" })
	})
	p.mu.Unlock()

	if err != nil {
		return err
	}

	return overlay.OnThread(func() error {
		// The node's program may have been started again with mounts of its own. An ordinary user cannot join them, and
		// has made none.
		err := unix.Setns(descriptor(fromNode[fileMountNS]), unix.CLONE_NEWNS)
		if err != nil && !errors.Is(err, unix.EPERM) {
			return fmt.Errorf("entering the node's mount namespace: %w", err)
		}

		if err := unix.Unshare(unix.CLONE_NEWNS); err != nil {
			return fmt.Errorf("making the container's mount namespace: %w", err)
		}
		if err := r.cloneSources(trees, func(s Source) bool { return s.Path != "" }); err != nil {
			// While they are still peers of the machine's mounts.
			return err
		}
		if err := mount("", "/", "", unix.MS_REC|unix.MS_SLAVE, ""); err != nil {
			return err
		}

		if user != nil {
			if err := errors.Join(mapLayers(r.plan.allLayers(), user), r.mapSources(trees, user)); err != nil {
				return err
			}
		}

		if err := r.mountRoot(); err != nil {
			return fmt.Errorf("mounting the container's root: %w", err)
		}
		if err := r.cloneSources(trees, Source.isInRoot); err != nil {
			return err
		}
		if err := r.cloneImages(trees); err != nil {
			return err
		}
		if err := r.fillMountsDir(trees, namespaces); err != nil {
			return err
		}

		if user != nil {
			if err := r.exposeToRuntime(user); err != nil {
				return fmt.Errorf("showing the container's files to its user namespace: %w", err)
			}
		}

		if r.plan.HasLayerImage { // by then the runtime has made its mount points, and the program has not begun
			defer layerfs.RefillReserve(r.path(LayerDir))
		}

		return f()
	})
}

func (r *run) mountRoot() error {
	if r.plan.HasLayerImage {
		keeperDir := Dir(filepath.Join(r.dir, "../../.."))
		if err := layerfs.Mount(keeperDir.LayerImage(r.ref.Pod), r.path(LayerDir)); err != nil {
			return err
		}
	}

	for _, name := range []string{upperDir, workDir, RootDir, MountsDir} {
		if err := os.MkdirAll(r.path(name), 0o755); err != nil {
			return err
		}
	}

	if err := r.giveToRoot(upperDir); err != nil {
		return err
	}

	stack := overlay.Stack{
		Layers:     r.plan.Layers,
		Upper:      r.path(upperDir),
		Work:       r.path(workDir),
		Volatile:   !r.ref.IsKept(),
		UserXattrs: r.plan.UserXattrs,

		RedirectDirs: r.plan.RedirectDirs,
	}

	if stack.Volatile {
		return stack.Mount(r.path(RootDir))
	}

	// overlayfs makes a directory at each mount. With a full quota it would be read-only, and nobody could make room.
	return quota.Suspend(stack.Upper, func() error { return stack.Mount(r.path(RootDir)) })
}

func (r *run) fillMountsDir(trees, namespaces files) error {
	if err := mount("tmpfs", r.path(MountsDir), "tmpfs", 0, "mode=700"); err != nil {
		return err
	}

	for name, ns := range namespaces {
		if target := filepath.Join(r.path(MountsDir), name); ns != nil {
			err := errors.Join(os.WriteFile(target, nil, 0o600), mount(fdPath(ns), target, "", unix.MS_BIND, ""))
			if err != nil {
				return fmt.Errorf("passing on the pod's %s namespace: %w", name, err)
			}
		}
	}

	for i, source := range r.plan.Sources {
		err := attachTree(trees[strconv.Itoa(i)], filepath.Join(r.path(MountsDir), strconv.Itoa(i)), source.Shared)
		if err != nil {
			return fmt.Errorf("volume %s: %w", source.Name, err)
		}
	}

	return nil
}

func fdPath(f *os.File) string { return "/proc/self/fd/" + strconv.Itoa(descriptor(f)) }

func attachTree(tree *os.File, target string, shared bool) error {
	info, err := tree.Stat()
	if err == nil && info.IsDir() {
		err = os.Mkdir(target, 0o700)
	} else if err == nil {
		err = os.WriteFile(target, nil, 0o600)
	}

	if err == nil {
		err = os.NewSyscallError("move_mount",
			unix.MoveMount(descriptor(tree), "", unix.AT_FDCWD, target, unix.MOVE_MOUNT_F_EMPTY_PATH))
	}
	if err != nil || shared {
		return err
	}

	return mount("", target, "", unix.MS_REC|unix.MS_SLAVE, "")
}

// cloneSources adds a detached mount for each Source of one kind, under its index.
func (r *run) cloneSources(trees files, isOfKind func(Source) bool) (err error) {
	for i, source := range r.plan.Sources {
		if isOfKind(source) {
			trees[strconv.Itoa(i)], err = source.clone(r.path(RootDir))
			if err != nil {
				return fmt.Errorf("volume %s: %w", source.Name, err)
			}
		}
	}
	return nil
}

func (s Source) isInRoot() bool { return s.Path == "" && s.Tmpfs == "" && !s.isImage() }

func (s Source) clone(root string) (*os.File, error) {
	resolve := uint64(unix.RESOLVE_BENEATH)
	if s.isInRoot() {
		s.Path, resolve = root, unix.RESOLVE_IN_ROOT
	} else if s.Tmpfs != "" {
		s.Path = "/" + s.Name
		if os.Mkdir(s.Path, 0o700) == nil {
			if err := mount("tmpfs", s.Path, "tmpfs", unix.MS_NODEV, s.Tmpfs); err != nil {
				return nil, errors.Join(err, os.Remove(s.Path))
			}
		}
	}

	top, err := os.OpenFile(s.Path, unix.O_PATH, 0)
	if err != nil {
		return nil, err
	}
	defer top.Close()

	if s.SubPath != "" {
		part, err := openBeneath(top, filepath.Clean(s.SubPath), resolve, s.Create)
		if errors.Is(err, unix.EXDEV) {
			err = errors.New("it leads out of the volume")
		}
		if err != nil {
			return nil, fmt.Errorf("subPath %q: %w", s.SubPath, err)
		}
		defer part.Close()
		top = part
	}

	fd, err := unix.OpenTree(descriptor(top),
		"", unix.AT_EMPTY_PATH|unix.AT_RECURSIVE|unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC)
	if err != nil {
		return nil, os.NewSyscallError("open_tree", err)
	}

	return os.NewFile(uintptr(fd), s.Name), nil
}

// openBeneath never leaves top, whatever links a container puts there meanwhile. Directories that it makes get the mode
// of top and, in a container's root, also its owner.
func openBeneath(top *os.File, path string, resolve uint64, create bool) (*os.File, error) {
	f, err := OpenAt(top, path, unix.O_PATH, resolve)
	if !create || !errors.Is(err, unix.ENOENT) || path == "." || strings.HasPrefix(path, "/") {
		return f, err
	}

	parent, err := openBeneath(top, filepath.Dir(path), resolve, true)
	if err != nil {
		return nil, err
	}
	defer parent.Close()

	var stat unix.Stat_t
	if err := unix.Fstat(descriptor(top), &stat); err != nil {
		return nil, err
	}

	if err := unix.Mkdirat(descriptor(parent), filepath.Base(path), 0o700); errors.Is(err, unix.EEXIST) {
		return OpenAt(top, path, unix.O_PATH, resolve)
	} else if err != nil {
		return nil, err
	}

	f, err = OpenAt(parent, filepath.Base(path), unix.O_DIRECTORY, unix.RESOLVE_BENEATH|unix.RESOLVE_NO_SYMLINKS)
	if err != nil {
		return nil, err
	}

	if resolve == unix.RESOLVE_IN_ROOT {
		err = unix.Fchown(descriptor(f), int(stat.Uid), int(stat.Gid))
	}
	if err := errors.Join(err, unix.Fchmod(descriptor(f), stat.Mode&0o3777)); err != nil {
		f.Close()
		return nil, err
	}

	return f, nil
}

// OpenAt is openat2. It follows none of the links in /proc that lead anywhere.
func OpenAt(dir *os.File, path string, flags, resolve uint64) (*os.File, error) {
	for try := 0; ; try++ {
		fd, err := unix.Openat2(descriptor(dir), path, &unix.OpenHow{
			Flags:   flags | unix.O_CLOEXEC,
			Resolve: resolve | unix.RESOLVE_NO_MAGICLINKS,
		})
		if err == nil {
			return os.NewFile(uintptr(fd), path), nil
		}

		if again := errors.Is(err, unix.EAGAIN) || errors.Is(err, unix.EINTR); !again || try == 100 {
			// Any rename on the machine can cause it.
			return nil, err
		}
	}
}
