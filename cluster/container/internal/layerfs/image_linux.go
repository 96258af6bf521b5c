package layerfs

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"

	"golang.org/x/sys/unix"

	"github.com/clusterparts/clusterparts/cluster/internal/host/loopdev"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/internal/statfs"
)

// ErrDamaged means that an image has no file system with a layer.
var ErrDamaged = errors.New("the file system is damaged")

const (
	blockBytes = 4096
	inodeBytes = 256
	// ownInodes are those of ext4, of this package, and one for whoever fills the layer.
	ownInodes = 11 + 5 + reserveFiles + 1

	// MaxBytes is the largest capacity. With more, the image might be too large for a file of ext4.
	MaxBytes = 8 << 40
)

// InodesFor returns the inodes of a layer with a limit in bytes. They suffice for any files that are not empty.
func InodesFor(limit int64) int64 { return max(limit/blockBytes, 1024) }

// Create makes an image that takes at least so many bytes and inodes, and mounts it. The file must not exist, and may
// after an error.
func Create(ctx context.Context, image string, bytes, inodes int64) (*FS, error) {
	file, err := os.OpenFile(image, os.O_RDWR|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return nil, err
	}
	defer file.Close()

	if err := format(ctx, file, bytes, inodes+ownInodes); err != nil {
		return nil, err
	}

	f, err := Open(image)
	if err != nil {
		return nil, err
	}

	for _, dir := range []string{UpperDir, WorkDir, RunDir, reserveDir} {
		err = errors.Join(err, os.Mkdir(f.Path(dir), 0o755), os.Chmod(f.Path(dir), 0o755)) // whatever the umask
	}
	if err != nil {
		f.Close()
		return nil, err
	}

	RefillReserve(f.Path(""))
	return f, nil
}

func format(ctx context.Context, file *os.File, bytes, inodes int64) error {
	journal := min(max(bytes>>27, 4), 32) << 20

	// ext4 keeps a fiftieth to itself, at most 16 MiB, and has a few blocks for each group. Trim takes what is left.
	size := bytes + inodes*inodeBytes + journal + reserveFiles*reserveFileBytes
	size += min(size/48, 17<<20) + size/256 + 1<<20

	// mkfs drops a last group that is too small for its tables.
	const groupBytes, leastOfGroup = 128 << 20, 16 << 20
	if rest := size % groupBytes; size > groupBytes && rest < leastOfGroup {
		size += leastOfGroup - rest
	}

	if err := file.Truncate(size); err != nil {
		return err
	}

	// The features are named, so that the machine's mke2fs.conf does not matter, and any kernel can mount the image.
	const features = "none,has_journal,extent,huge_file,flex_bg,metadata_csum,64bit,dir_nlink,extra_isize," +
		"ext_attr,dir_index,filetype,sparse_super,large_file"
	err := runTool(ctx, file, "mkfs.ext4", "-qF", "-m0", "-O", features,
		fmt.Sprint("-b", blockBytes), fmt.Sprint("-I", inodeBytes), fmt.Sprint("-N", inodes),
		fmt.Sprint("-Jsize=", journal>>20), "-Enodiscard,lazy_itable_init=1,lazy_journal_init=1")
	if err != nil && isDiskFull(file) {
		return fmt.Errorf("%w: %w", unix.ENOSPC, err)
	} else if err != nil {
		return err
	}

	return allocateJournal(file)
}

// superblock has the fields of ext4's that this package reads.
type superblock struct {
	_     [0x3a]byte
	State uint16
	_     [0x10c - 0x3c]byte

	// These are a copy of the journal's inode.
	JournalHeader  struct{ _, Entries, _, Depth, _, _ uint16 }
	JournalExtents [4]struct {
		_             uint32
		Blocks        uint16
		HighestOffset uint16
		LowestOffset  uint32
	}
}

func readSuperblock(file *os.File) (s superblock, err error) {
	data := make([]byte, binary.Size(s))
	if _, err := file.ReadAt(data, 1024); err != nil {
		return s, err
	}

	_, err = binary.Decode(data, binary.LittleEndian, &s)
	return s, err
}

// allocateJournal gives the journal its blocks now, so that files can be removed when the disk below is full.
func allocateJournal(file *os.File) error {
	s, err := readSuperblock(file)
	if err != nil || s.JournalHeader.Depth != 0 {
		return err
	}

	for _, extent := range s.JournalExtents[:min(s.JournalHeader.Entries, 4)] {
		first := int64(extent.HighestOffset)<<32 | int64(extent.LowestOffset)
		err := unix.Fallocate(int(file.Fd()), 0, first*blockBytes, int64(extent.Blocks)*blockBytes)
		if err != nil && !errors.Is(err, unix.ENOTSUP) {
			return os.NewSyscallError("fallocate", err)
		}
	}

	return nil
}

// runTool passes the open image, so a tool that outlives this process keeps its lock, and reaches no later image.
func runTool(ctx context.Context, image *os.File, name string, args ...string) error {
	path, err := loopdev.FindTool(name)
	if err != nil {
		return err
	}

	tool := exec.CommandContext(ctx, path, append(args, "/proc/self/fd/3")...)
	tool.ExtraFiles = []*os.File{image}
	if out, err := tool.CombinedOutput(); err != nil {
		return fmt.Errorf("%s: %w: %.500s", name, err, bytes.TrimSpace(out))
	}

	return nil
}

func isDiskFull(image *os.File) bool {
	disk, err := statfs.OfFile(image)
	return err == nil && disk.Size > 0 && disk.Available < 16<<20
}

// OpenRepaired is Open for an image that no container uses. It repairs the file system if the kernel has met an error
// in it. The error is ErrDamaged only if no later attempt will do better.
func OpenRepaired(ctx context.Context, image string) (*FS, error) {
	file, err := os.OpenFile(image, os.O_RDWR, 0)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("%w: %w", ErrDamaged, err)
	} else if err != nil {
		return nil, err
	}
	defer file.Close()

	const hasErrors = 2
	if s, _ := readSuperblock(file); s.State&hasErrors == 0 || isDiskFull(file) { // else the mount fails too
		if f, err := openLayer(image); !errors.Is(err, ErrDamaged) {
			return f, err
		}
	}

	if err := repair(ctx, file); err != nil {
		return nil, fmt.Errorf("repairing the layer's image: %w", err)
	}

	return openLayer(image)
}

func openLayer(image string) (*FS, error) {
	f, err := Open(image)
	if err != nil {
		return nil, err
	}

	_, err = os.Stat(f.Path(UpperDir))
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, unix.EUCLEAN) || errors.Is(err, unix.EBADMSG) {
		f.Close()
		return nil, fmt.Errorf("%w: %w", ErrDamaged, err)
	}

	return f, nil
}

// repair returns nil once e2fsck has done what it can.
func repair(ctx context.Context, file *os.File) error {
	if isDiskFull(file) { // e2fsck would give up a journal that it cannot replay
		return unix.ENOSPC
	}

	locking, cancel := context.WithTimeout(ctx, devicePatience)
	defer cancel()
	for err := lockImage(file); err != nil; err = lockImage(file) {
		if !retry.Sleep(locking, deviceInterval) {
			return err
		}
	}
	defer unix.Flock(int(file.Fd()), unix.LOCK_UN) //nolint:errcheck // else it ends with the file

	err := runTool(ctx, file, "e2fsck", "-fy")
	if exit, ended := errors.AsType[*exec.ExitError](err); ended && exit.Exited() {
		return nil
	}
	return err
}
