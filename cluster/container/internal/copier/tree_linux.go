package copier

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/clusterparts/clusterparts/cluster/container/internal/keeper"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/filecopy"
	"github.com/clusterparts/clusterparts/internal/statfs"
)

// rootTree is a filecopy.Tree in which the kernel resolves each path within the container's root. A call that changes
// a directory gets that directory's descriptor and a single name, and follows no link.
type rootTree struct {
	root    *os.File
	turn    *turn
	memory  memoryAccount
	covered []string // see Request
}

// kernelFileSystems have files that are calls of the kernel. Those would answer to the copier, which is in the node's
// namespaces.
var kernelFileSystems = []uint32{
	unix.PROC_SUPER_MAGIC, unix.SYSFS_MAGIC, unix.CGROUP_SUPER_MAGIC, unix.CGROUP2_SUPER_MAGIC, unix.DEVPTS_SUPER_MAGIC,
	unix.DEBUGFS_MAGIC, unix.TRACEFS_MAGIC, unix.SECURITYFS_MAGIC, unix.SELINUX_MAGIC, unix.SMACK_MAGIC,
	unix.BPF_FS_MAGIC, unix.BINFMTFS_MAGIC, unix.EFIVARFS_MAGIC, unix.PSTOREFS_MAGIC, unix.NSFS_MAGIC,
	unix.RDTGROUP_SUPER_MAGIC, unix.AAFS_MAGIC, unix.XENFS_SUPER_MAGIC,
	0x19800202, // mqueue
	0x62656570, // configfs
	0x65735543, // fusectl
	0x6e667364, // nfsd
}

// IsKernelFileSystem reports whether the node must open no file there on behalf of a container.
func IsKernelFileSystem(system statfs.Info) bool {
	return slices.Contains(kernelFileSystems, system.Type)
}

// place is an O_PATH descriptor, whose opening reaches no driver and never blocks on a FIFO.
type place struct {
	*os.File
	isInMemory bool
}

func (p place) fd() int { return int(p.Fd()) }

// pathOf names an open file, whatever has become of its name.
func pathOf(f *os.File) string { return "/proc/self/fd/" + strconv.Itoa(int(f.Fd())) }

// find leaves the thread with the capabilities that the user has over the place. Those of a user namespace do not hold
// for a file whose owner it lacks, as in a mount that cannot be ID-mapped, but the copier's would.
func (t *rootTree) find(path string, flags uint64) (place, error) {
	if err := t.turn.proceed(true); err != nil {
		return place{}, err
	}

	p, err := t.openPlace(path, flags)
	if err != nil || t.turn.rights.hasOwnerOf(p.File) {
		return p, err
	}

	p.Close() // the way there may have needed them too
	if err := t.turn.proceed(false); err != nil {
		return place{}, err
	}

	return t.openPlace(path, flags)
}

func (t *rootTree) openPlace(path string, flags uint64) (place, error) {
	f, err := keeper.OpenAt(t.root, path, unix.O_PATH|flags, unix.RESOLVE_IN_ROOT)
	if err != nil {
		return place{}, err
	}

	system, err := statfs.OfFile(f)
	if IsKernelFileSystem(system) || t.isCovered(f) {
		err = filecopy.ErrSpecial
	}
	if err != nil {
		f.Close()
		return place{}, err
	}

	return place{f, system.Type == unix.TMPFS_MAGIC}, nil
}

// isCovered goes by where a path has led, and takes a place that it cannot name for covered.
func (t *rootTree) isCovered(f *os.File) bool {
	if len(t.covered) == 0 {
		return false
	}

	root, rootErr := os.Readlink(pathOf(t.root))
	name, err := os.Readlink(pathOf(f))
	isAbove := func(dir string) bool { return strings.HasPrefix(name+"/", strings.TrimSuffix(root, "/")+dir+"/") }
	return rootErr != nil || err != nil || slices.ContainsFunc(t.covered, isAbove)
}

func (t *rootTree) reach(step string) {
	if keeper.AfterStep != nil {
		t.turn.without(func() { reach(step) })
	}
}

func (t *rootTree) inParent(path string, use func(dir place, name string) error) error {
	parent, name := filecopy.Split(path)
	dir, err := t.find(parent, unix.O_DIRECTORY)
	if err != nil {
		return err
	}
	defer dir.Close()

	return use(dir, name)
}

// addEntry is inParent for a call that makes something.
func (t *rootTree) addEntry(path string, add func(dir place, name string) error) error {
	return t.inParent(path, func(dir place, name string) error {
		if dir.isInMemory {
			if err := t.memory.charge(entryCost); err != nil {
				return err
			}
		}
		return add(dir, name)
	})
}

func (t *rootTree) Stat(path string) (fs.FileInfo, error) { return t.statPlace(path, 0) }

func (t *rootTree) Lstat(path string) (fs.FileInfo, error) { return t.statPlace(path, unix.O_NOFOLLOW) }

func (t *rootTree) statPlace(path string, flags uint64) (fs.FileInfo, error) {
	p, err := t.find(path, flags)
	if err != nil {
		return nil, err
	}
	defer p.Close()

	return p.Stat()
}

func (t *rootTree) Readlink(path string) (target string, err error) {
	err = t.inParent(path, func(dir place, name string) error {
		target, err = readLinkAt(dir, name)
		return err
	})
	return target, err
}

func (t *rootTree) Open(path string) (*os.File, error) {
	p, err := t.find(path, 0)
	if err != nil {
		return nil, err
	}
	defer p.Close()

	info, err := p.Stat()
	if err != nil {
		return nil, err
	}
	if !info.Mode().IsRegular() && !info.IsDir() {
		return nil, filecopy.ErrSpecial
	}

	return os.Open(pathOf(p.File))
}

func (t *rootTree) Create(path string, content io.Reader, with filecopy.Attributes) error {
	return t.addEntry(path, func(dir place, name string) error {
		f, hasName, err := createIn(dir, name)
		if err != nil {
			return err
		}
		defer f.Close()

		t.reach("created")
		var to io.Writer = f
		if dir.isInMemory {
			to = chargedWriter{f, &t.memory}
		}
		if err := copyStream(to, content); err != nil {
			return err
		}

		if err := t.applyAttributes(f, with); err != nil {
			return err
		}

		if !hasName {
			if err := unix.Linkat(unix.AT_FDCWD, pathOf(f), dir.fd(), name, unix.AT_SYMLINK_FOLLOW); err != nil {
				return err
			}
		}

		t.reach("staged")
		return f.Close() // NFS reports a full disk only here
	})
}

// createIn prefers a file without a name, of which nothing stays even if the copier itself is killed. NFS has none,
// and overlayfs only from Linux 6.10.
func createIn(dir place, name string) (_ *os.File, hasName bool, _ error) {
	const flags = unix.O_WRONLY | unix.O_CLOEXEC

	fd, err := unix.Openat(dir.fd(), ".", flags|unix.O_TMPFILE, 0o600)
	if errors.Is(err, unix.EOPNOTSUPP) {
		hasName = true
		fd, err = unix.Openat(dir.fd(), name, flags|unix.O_CREAT|unix.O_EXCL, 0o600)
	}
	if err != nil {
		return nil, false, err
	}

	return os.NewFile(uintptr(fd), name), hasName, nil
}

func (t *rootTree) applyAttributes(f *os.File, a filecopy.Attributes) error {
	if err := filecopy.WriteExtended(pathOf(f), a.Extended); err != nil {
		return err
	}
	if err := os.Chtimes(pathOf(f), time.Time{}, a.Modified); err != nil {
		return err
	}
	if err := os.Chmod(pathOf(f), a.Mode); err != nil {
		return err
	}

	if first := t.turn.rights.FirstID; a.Owner != nil {
		_ = os.Chown(pathOf(f), first+a.Owner.UID, first+a.Owner.GID) // only as far as the user may
	}
	return nil
}

func (t *rootTree) Mkdir(path string, mode fs.FileMode) error {
	return t.addEntry(path, func(dir place, name string) error { return unix.Mkdirat(dir.fd(), name, uint32(mode)) })
}

func (t *rootTree) Symlink(target, path string) error {
	return t.addEntry(path, func(dir place, name string) error { return unix.Symlinkat(target, dir.fd(), name) })
}

func (t *rootTree) Link(existing, path string) error {
	return t.inParent(existing, func(from place, old string) error {
		return t.addEntry(path, func(to place, name string) error {
			return unix.Linkat(from.fd(), old, to.fd(), name, 0)
		})
	})
}

func (t *rootTree) CheckReplace(path string) error {
	return t.inParent(path, func(dir place, name string) error {
		_, err := t.inspectEntry(dir, name)
		return err
	})
}

// openEntry refuses a mount, such as /etc/hosts. The kernel protects a mount only within the container's mount
// namespace. From outside, a rename or a removal would succeed and take the mount away, also a read-only one.
func openEntry(dir place, name string, flags uint64) (*os.File, error) {
	f, err := keeper.OpenAt(dir.File, name, flags|unix.O_NOFOLLOW, unix.RESOLVE_NO_XDEV|unix.RESOLVE_BENEATH)
	if errors.Is(err, unix.EXDEV) {
		return nil, fmt.Errorf("%q is a mount of its own: %w", name, fs.ErrPermission)
	}
	return f, err
}

// inspectEntry comes before an entry, which may be missing, is replaced, moved or removed. It refuses a mount, and
// reports whether the user's capabilities hold for the directory and the entry.
func (t *rootTree) inspectEntry(dir place, name string) (isOwn bool, _ error) {
	isOwn = t.turn.rights.hasOwnerOf(dir.File)
	if err := t.turn.proceed(isOwn); err != nil {
		return false, err
	}

	f, err := openEntry(dir, name, unix.O_PATH)
	if errors.Is(err, unix.ENOENT) {
		return isOwn, nil
	} else if err != nil {
		return false, err
	}
	defer f.Close()

	return isOwn && t.turn.rights.hasOwnerOf(f), nil
}

func (t *rootTree) Rename(existing, path string) error {
	defer t.reach("renamed")

	return t.inParent(existing, func(from place, old string) error {
		return t.inParent(path, func(to place, name string) error { return t.renameEntry(from, old, to, name) })
	})
}

func (t *rootTree) renameEntry(from place, old string, to place, name string) error {
	ownsOld, err := t.inspectEntry(from, old)
	if err != nil {
		return err
	}

	ownsNew, err := t.inspectEntry(to, name)
	if err != nil {
		return err
	}

	if err := t.turn.proceed(ownsOld && ownsNew); err != nil {
		return err
	}
	return unix.Renameat(from.fd(), old, to.fd(), name)
}

func (t *rootTree) Remove(path string) error { return t.inParent(path, t.unlink) }

func (t *rootTree) SetAttributes(path string, to filecopy.Attributes) error {
	dir, err := t.find(path, unix.O_DIRECTORY)
	if err != nil {
		return err
	}
	defer dir.Close()

	info, err := dir.Stat()
	if err != nil {
		return err
	}

	to.Mode |= info.Mode() & fs.ModeSetgid // which it has from a volume with FSGroup
	return t.applyAttributes(dir.File, to)
}
