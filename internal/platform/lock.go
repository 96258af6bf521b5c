package platform

import (
	"errors"
	"os"
)

// ErrLocked means that another Lock, in any process, holds the file.
var ErrLocked = errors.New("the file is locked")

// Lock is an exclusive lock on a file. It lasts until Close or the end of the process.
type Lock struct{ file *os.File }

// LockFile creates a file if necessary, and locks it. It does not wait for the lock: the error is [ErrLocked], also for
// a second call in the same process. On a system without locks the error is errors.ErrUnsupported.
func LockFile(name string) (*Lock, error) {
	file, err := OpenPrivate(name, os.O_RDWR|os.O_CREATE)
	if err != nil {
		return nil, err
	}

	if err := lock(file); err != nil {
		file.Close()
		return nil, &os.PathError{Op: "lock", Path: name, Err: err}
	}
	return &Lock{file}, nil
}

// Name returns the name that LockFile was given.
func (l *Lock) Name() string { return l.file.Name() }

// Stat describes the locked file, which may no longer be the one with that name.
func (l *Lock) Stat() (os.FileInfo, error) { return l.file.Stat() }

// Close releases the lock. Closing the file would do that too, but later: on Unix a child that another goroutine has
// forked shares the lock until its exec, and Windows takes its time.
func (l *Lock) Close() error {
	unlock(l.file)
	return l.file.Close()
}
