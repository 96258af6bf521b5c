package layerfs

import (
	"errors"
	"os"
	"path/filepath"
	"strconv"

	"golang.org/x/sys/unix"
)

// Files that no container sees take the blocks that it must not have. They are allocated and never written, so they
// cost the disk below nothing.
const (
	// ballastFile makes the capacity exact.
	ballastFile = "ballast"
	// reserveDir lets a full layer be mounted and started: overlayfs and the runtime make a few files each time.
	reserveDir       = "reserve"
	reserveFiles     = 64
	reserveFileBytes = 16 << 10
)

// Files returns how many inodes the layer has.
func (f *FS) Files() int64 {
	usage := f.Usage()
	return max(usage.Inodes-usage.FreeInodes-ownInodes, 0)
}

// Trim leaves at most so many bytes available. It is called once.
func (f *FS) Trim(available int64) error {
	ballast, err := os.OpenFile(f.Path(ballastFile), os.O_WRONLY|os.O_CREATE, 0o600)
	if err != nil {
		return err
	}
	defer ballast.Close()

	if excess := f.Usage().Available - available; excess > 0 {
		err = unix.Fallocate(int(ballast.Fd()), 0, 0, excess)
	}
	if errors.Is(err, unix.ENOSPC) { // it has taken the last block
		return nil
	}

	return os.NewSyscallError("fallocate", err)
}

// LendReserve frees the reserve of a layer that is nearly full, until RefillReserve. Its failure shows in the next
// write.
func (f *FS) LendReserve() {
	if usage := f.Usage(); usage.Available >= reserveFiles*reserveFileBytes && usage.FreeInodes >= reserveFiles {
		return
	}

	for i := range reserveFiles {
		_ = os.Remove(reservePath(f.Path(""), i))
	}
	_ = Sync(f.Path("")) // freed blocks wait for the journal
}

// RefillReserve takes as much as it can get, in the file system that is mounted at top.
func RefillReserve(top string) {
	for i := range reserveFiles {
		file, err := os.OpenFile(reservePath(top, i), os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
		if err == nil {
			_ = unix.Fallocate(int(file.Fd()), 0, 0, reserveFileBytes)
			file.Close()
		}
	}
}

func reservePath(top string, index int) string {
	return filepath.Join(top, reserveDir, strconv.Itoa(index))
}

// Sync writes the file system of a directory to its disk. It fails if the disk has not taken an earlier write.
func Sync(dir string) error {
	file, err := os.Open(dir)
	if err != nil {
		return err
	}
	defer file.Close()

	return os.NewSyscallError("syncfs", unix.Syncfs(int(file.Fd())))
}
