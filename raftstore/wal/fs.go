package wal

import (
	"errors"
	"io"
)

// ErrLocked means that another Log, in any process, has the directory open.
var ErrLocked = errors.New("wal: directory is in use")

// FS is the file system interface that a log needs. [OS] is the real file system; package raftstoretest/disk has an FS
// that fails and crashes. Implementations must be safe for concurrent use. Names are filepath paths. The error for a
// missing file wraps fs.ErrNotExist.
type FS interface {
	// MkdirAll durably creates a directory and its parents. An existing directory is not an error.
	MkdirAll(dir string) error
	// List returns the names, without dir, of the files in dir, sorted.
	List(dir string) ([]string, error)
	// Create creates or truncates a file and opens it for reading and writing.
	Create(name string) (File, error)
	// Open opens an existing file for reading and writing.
	Open(name string) (File, error)
	// Rename renames a file that is not open, replacing any file at to.
	Rename(from, to string) error
	// Remove removes a file.
	Remove(name string) error
	// SyncDir makes creations, renames and removals in dir durable.
	SyncDir(dir string) error
	// Lock takes an exclusive lock that lasts until Close or the end of the process. Lock never waits: if the lock is
	// taken, the error wraps ErrLocked.
	Lock(name string) (Lock, error)
}

// Lock is a file lock, held until Close.
type Lock interface {
	io.Closer
	// Check returns an error if the locked file was deleted, moved or replaced, so that another process could lock the
	// same name.
	Check() error
}

// File is an open file. ReadAt may run at the same time as any other method but Close.
type File interface {
	io.ReaderAt
	io.WriterAt
	io.Closer
	// WriteSync writes as WriteAt does, and when it returns nil those bytes are durable. The file's size and earlier
	// writes need not be durable.
	WriteSync(p []byte, off int64) error
	// Sync makes the file's contents and its size durable.
	Sync() error
	// Truncate sets the size.
	Truncate(size int64) error
	// Size returns the size in bytes.
	Size() (int64, error)
}
