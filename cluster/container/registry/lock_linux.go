package registry

import (
	"errors"
	"os"
	"syscall"

	"github.com/clusterparts/clusterparts/cluster/container/image"
)

func lockFile(f *os.File) error {
	err := syscall.Flock(int(f.Fd()), syscall.LOCK_EX|syscall.LOCK_NB)
	if errors.Is(err, syscall.EWOULDBLOCK) {
		return image.ErrLocked
	}
	return err
}

// unlockFile does not leave it to Close, since a child between fork and exec shares the lock.
func unlockFile(f *os.File) {
	_ = syscall.Flock(int(f.Fd()), syscall.LOCK_UN)
	f.Close()
}
