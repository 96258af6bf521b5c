package platform

import (
	"errors"
	"os"
)

// Rename is os.Rename, but waits for files that are in use. After [SyncDir] of both directories, the rename survives a
// crash of the machine.
func Rename(from, to string) error {
	return RetryWhileInUse(func() error { return rename(from, to) })
}

// Remove is os.Remove, but waits for a file that is in use.
func Remove(name string) error {
	return RetryWhileInUse(func() error { return os.Remove(name) })
}

// RemoveAll is os.RemoveAll, but waits for files that are in use.
func RemoveAll(path string) error {
	return RetryWhileInUse(func() error { return os.RemoveAll(path) })
}

// ErrNoDirSync means that a file system cannot sync a directory, as some of FUSE and of virtual machines' shared
// folders cannot.
var ErrNoDirSync = errors.New("the file system cannot sync a directory")

// SyncDir writes the names in a directory to disk. The error may wrap [ErrNoDirSync]. Windows documents no such call,
// so there SyncDir does nothing, and only the names that [Rename] has made are sure to be on disk.
func SyncDir(path string) error { return syncDir(path) }

// OpenPrivate is os.OpenFile with mode 0600: only this user and the machine's administrators can use a file that it
// creates. It waits for a file that is in use.
func OpenPrivate(name string, flag int) (*os.File, error) { return openPrivate(name, flag) }

// MkdirPrivate is os.Mkdir with mode 0700: only this user and the machine's administrators can reach what is made in
// the directory.
func MkdirPrivate(dir string) error { return mkdirPrivate(dir) }

// MkdirAllPrivate is os.MkdirAll for [MkdirPrivate]. It leaves a directory that exists as it is.
func MkdirAllPrivate(dir string) error { return mkdirAllPrivate(dir) }
