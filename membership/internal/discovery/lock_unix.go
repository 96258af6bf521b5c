//go:build darwin || dragonfly || freebsd || linux || netbsd || openbsd

package discovery

import (
	"errors"
	"os"
	"syscall"
)

// lockExclusively takes an advisory lock, which is released when f is closed.
func lockExclusively(f *os.File) error {
	err := syscall.Flock(int(f.Fd()), syscall.LOCK_EX|syscall.LOCK_NB)
	if errors.Is(err, syscall.EWOULDBLOCK) {
		return ErrDirInUse
	}
	return err
}

// unlockFile is needed before Close, because a child that another goroutine has forked shares the lock until its exec.
func unlockFile(f *os.File) { _ = syscall.Flock(int(f.Fd()), syscall.LOCK_UN) }
