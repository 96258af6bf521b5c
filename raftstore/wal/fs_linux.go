package wal

import (
	"errors"
	"os"

	"golang.org/x/sys/unix"
)

// WriteSync uses one system call (RWF_DSYNC, Linux 4.7), which for a small record is a third faster than write and
// fdatasync. It falls back to those two where the flag is not supported.
func (f osFile) WriteSync(p []byte, off int64) error {
	conn, err := f.SyscallConn()
	if err != nil {
		return err
	}

	var werr error
	if err := conn.Write(func(fd uintptr) bool {
		werr = writeSync(int(fd), p, off)
		return true
	}); err != nil {
		return err
	}

	if errors.Is(werr, unix.EOPNOTSUPP) || errors.Is(werr, unix.ENOSYS) || errors.Is(werr, unix.EINVAL) {
		if _, err := f.WriteAt(p, off); err != nil {
			return err
		}
		return os.NewSyscallError("fdatasync", unix.Fdatasync(int(f.Fd())))
	}

	return os.NewSyscallError("pwritev2", werr)
}

func writeSync(fd int, p []byte, off int64) error {
	for len(p) > 0 {
		n, err := unix.Pwritev2(fd, [][]byte{p}, off, unix.RWF_DSYNC)
		switch {
		case errors.Is(err, unix.EINTR):
		case err != nil:
			return err
		case n == 0:
			return unix.EIO
		default:
			p, off = p[n:], off+int64(n)
		}
	}

	return nil
}

// reserveSpace extends a file to size bytes. The new bytes read as zeros, but are not written.
func (f osFile) reserveSpace(size int64) error {
	return os.NewSyscallError("fallocate", unix.Fallocate(int(f.Fd()), 0, 0, size))
}

// StartSync starts writeback of a range without waiting. It makes nothing durable, but spreads the I/O and shortens a
// later Sync.
func (f osFile) StartSync(off, n int64) error {
	return os.NewSyscallError("sync_file_range", unix.SyncFileRange(int(f.Fd()), off, n, unix.SYNC_FILE_RANGE_WRITE))
}
