package filetree

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/clusterparts/clusterparts/internal/statfs"
)

//nolint:unconvert // the types vary
func statusOf(info fs.FileInfo) status {
	s := info.Sys().(*syscall.Stat_t)
	return status{
		device:     uint64(s.Dev),
		inode:      s.Ino,
		links:      uint64(s.Nlink),
		uid:        int64(s.Uid),
		gid:        int64(s.Gid),
		allocated:  s.Blocks * 512,
		changed:    s.Ctim.Nano(),
		isWhiteout: info.Mode()&fs.ModeCharDevice != 0 && s.Rdev == 0,
	}
}

// IsMountPoint reports whether a directory is on another file system than its parent.
func IsMountPoint(dir, parent fs.FileInfo) bool {
	return statusOf(dir).device != statusOf(parent).device
}

// openHandle refers to a file without opening it, and to a link without following it.
func openHandle(dir *os.Root, name string) (*os.File, error) {
	return dir.OpenFile(name, unix.O_PATH|unix.O_NOFOLLOW, 0)
}

// pathOfHandle returns a path that leads to the handle's file, whatever has become of its name.
func pathOfHandle(handle *os.File) string { return fmt.Sprint("/proc/self/fd/", handle.Fd()) }

func readLink(handle *os.File) (string, error) {
	text := make([]byte, maxPathBytes)
	n, err := unix.Readlinkat(int(handle.Fd()), "", text)
	if err != nil {
		return "", err
	}
	return string(text[:n]), nil
}

// selinuxLabel belongs to the machine's policy, not to the file.
const selinuxLabel = "security.selinux"

// readSized calls read for the size and then for the data, until that fits.
func readSized(read func([]byte) (int, error)) ([]byte, error) {
	for {
		size, err := read(nil)
		if err != nil || size == 0 {
			return nil, err
		}

		data := make([]byte, size)
		size, err = read(data)
		if err == nil {
			return data[:size], nil
		}
		if !errors.Is(err, unix.ERANGE) {
			return nil, err
		}
	}
}

func readXattrs(f *os.File) (all []xattr, _ error) {
	fd := int(f.Fd())
	list, err := readSized(func(into []byte) (int, error) { return unix.Flistxattr(fd, into) })
	if err != nil && !errors.Is(err, unix.ENOTSUP) {
		return nil, err
	}

	names := bytes.FieldsFunc(list, func(r rune) bool { return r == 0 })
	slices.SortFunc(names, bytes.Compare)

	total := 0
	for _, name := range names {
		value, err := readSized(func(into []byte) (int, error) { return unix.Fgetxattr(fd, string(name), into) })
		if errors.Is(err, unix.ENODATA) || string(name) == selinuxLabel {
			continue
		}
		if err != nil {
			return nil, err
		}

		total += len(name) + len(value)
		if total > maxXattrBytes {
			return nil, fmt.Errorf("its extended attributes have more than %d bytes", maxXattrBytes)
		}

		all = append(all, xattr{Name: name, Value: value})
	}

	return all, nil
}

// writeXattrs also removes the attributes that are not wanted, such as an inherited ACL.
func writeXattrs(f *os.File, wanted []xattr) error {
	present, err := readXattrs(f)
	if err != nil {
		return err
	}

	for _, x := range present {
		if err := unix.Fremovexattr(int(f.Fd()), string(x.Name)); err != nil {
			return fmt.Errorf("removing the extended attribute %q: %w", x.Name, err)
		}
	}

	// An ACL may take away the permission to write "user." attributes, so it comes after those.
	for _, x := range slices.Backward(wanted) {
		if string(x.Name) == selinuxLabel {
			continue
		}
		if err := unix.Fsetxattr(int(f.Fd()), string(x.Name), x.Value, 0); err != nil {
			return fmt.Errorf("setting the extended attribute %.100q: %w", x.Name, err)
		}
	}

	return nil
}

// setTime follows no link.
func setTime(dir *os.File, name string, modified time.Time) error {
	t, err := unix.TimeToTimespec(modified)
	if err != nil {
		return err
	}
	return unix.UtimesNanoAt(int(dir.Fd()), name, []unix.Timespec{t, t}, unix.AT_SYMLINK_NOFOLLOW)
}

func makeSpecial(dir *os.File, name string, kind byte) error {
	if kind == kindFIFO {
		return unix.Mknodat(int(dir.Fd()), name, unix.S_IFIFO|0o600, 0)
	}
	return unix.Mknodat(int(dir.Fd()), name, unix.S_IFCHR|0o600, 0)
}

// findData returns the first offset in [from, end) that is in no hole, or else end.
func findData(f *os.File, from, end int64) int64 {
	offset, err := unix.Seek(int(f.Fd()), from, unix.SEEK_DATA)
	if errors.Is(err, unix.ENXIO) {
		return end
	}
	if err != nil { // the file system knows no holes
		return min(from, end)
	}
	return min(offset, end)
}

// punchHole returns errors.ErrUnsupported if the file system knows no holes.
func punchHole(f *os.File, offset, length int64) error {
	return unix.Fallocate(int(f.Fd()), unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_KEEP_SIZE, offset, length)
}

func readDisk(f *os.File) (Disk, error) {
	disk, err := statfs.OfFile(f)
	if err != nil {
		return Disk{}, err
	}

	return Disk{
		Total: Usage{Bytes: disk.Size, Files: disk.Inodes},
		Free:  Usage{Bytes: disk.Available, Files: disk.FreeInodes},
	}, nil
}

// syncDisk costs one commit of the journal, where syncing each file would cost one for each.
func syncDisk(f *os.File) error { return os.NewSyscallError("syncfs", unix.Syncfs(int(f.Fd()))) }
