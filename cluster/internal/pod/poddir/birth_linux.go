package poddir

import (
	"time"

	"golang.org/x/sys/unix"
)

// mayHaveHeld reports whether a directory is known to be on the file system of a file, and not to be younger.
func mayHaveHeld(dir, file string) bool {
	var d, f unix.Statx_t
	dirErr := unix.Statx(unix.AT_FDCWD, dir, 0, unix.STATX_BTIME, &d)
	fileErr := unix.Statx(unix.AT_FDCWD, file, 0, unix.STATX_BTIME, &f)
	if dirErr != nil || fileErr != nil || d.Mask&f.Mask&unix.STATX_BTIME == 0 {
		return false
	}

	return d.Dev_major == f.Dev_major && d.Dev_minor == f.Dev_minor && !birthOf(&d).After(birthOf(&f))
}

func birthOf(stat *unix.Statx_t) time.Time { return time.Unix(stat.Btime.Sec, int64(stat.Btime.Nsec)) }
