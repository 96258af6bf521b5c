package quota

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"sync"
	"unsafe"

	"golang.org/x/sys/unix"
)

// The IDs lie far above those that people write into /etc/projid. Each follows from the inode of its directory. So IDs
// come back as inodes do, and no limit has to be taken back when a directory goes, which a crash would prevent.
const (
	firstID = 1 << 30
	numIDs  = 1 << 30
)

// From linux/quota.h, linux/dqblk_xfs.h and linux/fs.h.
const (
	getQuota       = 0x800007    // Q_GETQUOTA
	setQuota       = 0x800008    // Q_SETQUOTA
	getState       = 0x5808      // Q_XGETQSTATV, which ext4 answers too
	projectType    = 2           // PRJQUOTA
	enforcesLimits = 1 << 5      // FS_QUOTA_PDQ_ENFD
	bothLimits     = 1 | 4       // QIF_BLIMITS | QIF_ILIMITS
	limitBlock     = 1024        // QIF_DQBLKSIZE
	passesOn       = 0x200       // FS_XFLAG_PROJINHERIT
	asksForBlocks  = 0x2 | 0x800 // FS_XFLAG_PREALLOC | FS_XFLAG_EXTSIZE

	// Which bits mean "read" and "write" depends on the architecture.
	readsArgument  = unix.FS_IOC_GETFLAGS & 0xe0000000
	writesArgument = unix.FS_IOC_SETFLAGS & 0xe0000000
	getAttributes  = readsArgument | 28<<16 | 'X'<<8 | 31  // FS_IOC_FSGETXATTR
	setAttributes  = writesArgument | 28<<16 | 'X'<<8 | 32 // FS_IOC_FSSETXATTR
)

// record is struct if_dqblk.
type record struct {
	blockLimit, _, bytes  uint64
	inodeLimit, _, inodes uint64
	_, _                  uint64
	valid, _              uint32
}

// state is struct fs_quota_statv.
type state struct {
	version, _ uint8
	flags      uint16
	_          uint32
	_          [19]uint64
}

// attributes is struct fsxattr.
type attributes struct {
	flags, extentSize, extents, project, copyExtentSize uint32
	_                                                   [8]byte
}

// assigning is held from the choice of an ID until a directory has it.
var assigning sync.Mutex

// IsEnforced reports whether the file system of dir enforces project quotas, and this process may set them.
func IsEnforced(dir string) bool {
	f, err := openDir(dir)
	if err != nil {
		return false
	}
	defer f.Close()

	s := state{version: 1}
	if control(f, getState, 0, unsafe.Pointer(&s)) != nil || s.flags&enforcesLimits == 0 {
		return false
	}

	_, err = readRecord(f, firstID)
	return err == nil
}

// IsPreallocated reports whether a file of XFS has asked for blocks ahead of its writes, by fallocate or by a size for
// its extents. It is true if that cannot be read.
func IsPreallocated(fd int) bool {
	var has attributes
	_, _, errno := unix.Syscall(unix.SYS_IOCTL, uintptr(fd), getAttributes, uintptr(unsafe.Pointer(&has)))
	return errno != 0 || has.flags&asksForBlocks != 0
}

// Find returns the project that Assign has given to dir. One that dir has inherited is another's, whatever its ID: the
// operator's, or that of the pod in whose volume this node runs.
func Find(dir string) (Project, bool) {
	own, isOurs := readProject(dir)
	if !isOurs {
		return Project{}, false
	}

	above, _ := readProject(dir + "/..")
	return own, above.ID != own.ID
}

// readProject also reports whether Assign could have made the project.
func readProject(dir string) (Project, bool) {
	f, err := openDir(dir)
	if err != nil {
		return Project{}, false
	}
	defer f.Close()

	var has attributes
	var stat unix.Stat_t
	if ioctl(f, getAttributes, &has) != nil || unix.Fstat(int(f.Fd()), &stat) != nil {
		return Project{}, false
	}

	isOurs := has.project >= firstID && has.project < firstID+numIDs && has.flags&passesOn != 0
	return Project{Dir: dir, ID: has.project, Device: uint64(stat.Dev)}, isOurs //nolint:unconvert // its type varies
}

// Assign gives directories of one file system a new project, whose limit the caller has to set. The error is
// errors.ErrUnsupported if a directory has files, which would not count, or has a project, whose limit it would escape.
func Assign(dirs ...string) (Project, error) {
	var files []*os.File
	for _, dir := range dirs {
		f, err := openDir(dir)
		if err != nil {
			return Project{}, err
		}
		defer f.Close()

		var has attributes
		if err := ioctl(f, getAttributes, &has); err != nil {
			return Project{}, err
		}
		if _, err := f.Readdirnames(1); has.project != 0 || !errors.Is(err, io.EOF) {
			return Project{}, errors.ErrUnsupported
		}

		files = append(files, f)
	}

	assigning.Lock()
	defer assigning.Unlock()

	p, err := chooseProject(files[0])
	if err != nil {
		return Project{}, fmt.Errorf("choosing a project for %s: %w", dirs[0], err)
	}

	// The first comes last, since Find takes it for all.
	for i := len(files) - 1; i >= 0; i-- {
		if err := joinProject(files[i], p.ID); err != nil {
			return Project{}, err
		}
	}

	return p, nil
}

// chooseProject returns one without files, and lifts the limit that an earlier directory has left to it.
func chooseProject(dir *os.File) (Project, error) {
	var stat unix.Stat_t
	if err := unix.Fstat(int(dir.Fd()), &stat); err != nil {
		return Project{}, err
	}

	for try := range uint64(1000) {
		id := uint32(firstID + (stat.Ino+try)%numIDs)
		found, err := readRecord(dir, id)
		if err != nil {
			return Project{}, err
		}

		if found.inodes == 0 && found.bytes == 0 {
			p := Project{Dir: dir.Name(), ID: id, Device: uint64(stat.Dev)} //nolint:unconvert // its type varies
			return p, p.Limit(Amount{})
		}
	}

	return Project{}, errors.New("all that were tried have files")
}

func joinProject(dir *os.File, id uint32) error {
	var has attributes
	if err := ioctl(dir, getAttributes, &has); err != nil {
		return err
	}

	has.project = id
	has.flags |= passesOn
	return ioctl(dir, setAttributes, &has)
}

// Used returns the kernel's count, which includes files that are deleted but open.
func (p Project) Used() (Amount, error) {
	f, err := openDir(p.Dir)
	if err != nil {
		return Amount{}, err
	}
	defer f.Close()

	found, err := readRecord(f, p.ID)
	return Amount{Bytes: int64(found.bytes), Inodes: int64(found.inodes)}, err
}

// Limit sets what the project may use. A field that is 0 has no limit.
func (p Project) Limit(most Amount) error {
	f, err := openDir(p.Dir)
	if err != nil {
		return err
	}
	defer f.Close()

	return control(f, setQuota, p.ID, unsafe.Pointer(&record{
		blockLimit: (uint64(most.Bytes) + limitBlock - 1) / limitBlock,
		inodeLimit: uint64(most.Inodes),
		valid:      bothLimits,
	}))
}

// Suspend calls f while the project of dir, if it has one, has no limit. If the process dies meanwhile, that lasts
// until the next call of Limit.
func Suspend(dir string, f func() error) error {
	p, exists := Find(dir)
	if !exists || !IsEnforced(dir) {
		return f()
	}

	opened, err := openDir(dir)
	if err != nil {
		return err
	}
	defer opened.Close()

	before, err := readRecord(opened, p.ID)
	if err != nil {
		return err
	}
	if err := p.Limit(Amount{}); err != nil {
		return err
	}

	err = f()
	before.valid = bothLimits
	return errors.Join(err, control(opened, setQuota, p.ID, unsafe.Pointer(&before)))
}

func openDir(dir string) (*os.File, error) {
	return os.OpenFile(dir, os.O_RDONLY|unix.O_DIRECTORY|unix.O_NOFOLLOW, 0)
}

func readRecord(f *os.File, id uint32) (found record, err error) {
	err = control(f, getQuota, id, unsafe.Pointer(&found))
	if errors.Is(err, unix.ENOENT) { // XFS has none before the first use
		return record{}, nil
	}
	return found, err
}

func control(f *os.File, command, id uint32, argument unsafe.Pointer) error {
	_, _, errno := unix.Syscall6(unix.SYS_QUOTACTL_FD,
		f.Fd(), uintptr(command<<8|projectType), uintptr(id), uintptr(argument), 0, 0)
	if errno != 0 {
		return &fs.PathError{Op: "quotactl", Path: f.Name(), Err: errno}
	}
	return nil
}

func ioctl(f *os.File, request uint32, argument *attributes) error {
	_, _, errno := unix.Syscall(unix.SYS_IOCTL, f.Fd(), uintptr(request), uintptr(unsafe.Pointer(argument)))
	if errno != 0 {
		return &fs.PathError{Op: "ioctl", Path: f.Name(), Err: errno}
	}
	return nil
}
