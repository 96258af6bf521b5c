//go:build unix && !aix

package platform

import (
	"errors"
	"os"

	"golang.org/x/sys/unix"
)

// lock uses flock, whose locks belong to the open file. Those of fcntl belong to the process.
func lock(file *os.File) error {
	err := unix.Flock(int(file.Fd()), unix.LOCK_EX|unix.LOCK_NB)
	if errors.Is(err, unix.EWOULDBLOCK) {
		return ErrLocked
	}
	return err
}

func unlock(file *os.File) { _ = unix.Flock(int(file.Fd()), unix.LOCK_UN) }
