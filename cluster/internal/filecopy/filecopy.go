// Package filecopy has the rules of a session's calls for files: what an archive may hold, the limits, and how a write
// takes effect as a whole. A [Tree] keeps each path within the container, so nothing here has to.
//
// WriteFile, ReadFile, CopyIn and CopyOut keep the contracts of session.Backend, except that they ignore User.
package filecopy

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"strings"
	"syscall"
	"time"

	"github.com/clusterparts/clusterparts/cluster/session"
)

// The bounds of one archive. They bound the memory of a call too, which keeps names and never contents.
const (
	maxEntries   = 100_000
	maxNameBytes = 16 << 20 // of all paths together
	maxDepth     = 128
)

// maxLinks is how many symbolic links a path may lead through, as in Linux.
const maxLinks = 40

// Tree is the files of a container. A path is absolute and has slashes, and may have ".." and links in it. Only Stat,
// Open and SetAttributes follow a link at the end of a path. The files may change between any two calls.
type Tree interface {
	Stat(path string) (fs.FileInfo, error)
	Lstat(path string) (fs.FileInfo, error)
	Readlink(path string) (string, error)
	// Open opens a regular file or a directory for reading, and returns ErrSpecial for anything else.
	Open(path string) (*os.File, error)

	// Create makes a file that does not exist. After an error a part of the file may exist.
	Create(path string, content io.Reader, with Attributes) error
	Mkdir(path string, mode fs.FileMode) error
	Symlink(target, path string) error
	Link(existing, path string) error
	// CheckReplace returns why a Rename onto an existing file would fail, as far as that is known beforehand.
	CheckReplace(path string) error
	Rename(from, to string) error
	// Remove removes a file, a link or an empty directory.
	Remove(path string) error
	// SetAttributes is for directories.
	SetAttributes(path string, to Attributes) error
}

// Attributes are what a copy keeps of a file besides its content.
type Attributes struct {
	Mode     fs.FileMode // only permission bits
	Modified time.Time   // zero: as it is
}

// ErrSpecial is a Tree's error for a device, a FIFO, a socket, and a file of a file system such as /proc.
var ErrSpecial = fmt.Errorf("it is no regular file: %w", fs.ErrInvalid)

// fileError names the path that the caller knows, and turns the system's errors into the documented ones.
func fileError(step, path string, err error) error {
	if err == nil {
		return nil
	}

	errno, isSystems := errors.AsType[syscall.Errno](err)
	if _, isStreams := errors.AsType[streamError](err); isStreams || !isSystems {
		return fmt.Errorf("%s %.300s: %w", step, path, err)
	}

	var kind error
	switch errno {
	case syscall.ENOSPC, syscall.EDQUOT, syscall.EFBIG, syscall.EMLINK, syscall.ENOMEM:
		kind = session.ErrLimit
	case syscall.EROFS, syscall.EBUSY:
		kind = fs.ErrPermission
	case syscall.ENOTDIR, syscall.EISDIR, syscall.ELOOP, syscall.ENAMETOOLONG, syscall.EXDEV, syscall.EINVAL:
		kind = fs.ErrInvalid
	default:
		return fmt.Errorf("%s %.300s: %w", step, path, errno)
	}

	return fmt.Errorf("%s %.300s: %w: %w", step, path, errno, kind)
}

// Split returns the directory of an absolute path, and its last element. Unlike package path it keeps "..", whose
// meaning depends on links.
func Split(path string) (dir, name string) {
	at := strings.LastIndexByte(path, '/')
	return "/" + strings.Trim(path[:at+1], "/"), path[at+1:]
}

func join(dir, name string) string { return strings.TrimRight(dir, "/") + "/" + name }

// followLink returns where a link in dir leads.
func followLink(dir, target string) string {
	if strings.HasPrefix(target, "/") {
		return target
	}
	return join(dir, target)
}

// nameBudget counts the paths that a call has met.
type nameBudget struct{ entries, bytes int }

func (b *nameBudget) take(path string) error {
	b.entries++
	b.bytes += len(path)

	switch {
	case b.entries > maxEntries:
		return fmt.Errorf("there are more than %d entries: %w", maxEntries, session.ErrLimit)
	case b.bytes > maxNameBytes:
		return fmt.Errorf("the paths have more than %d bytes together: %w", maxNameBytes, session.ErrLimit)
	}

	return nil
}

func checkDepth(name string) error {
	if strings.Count(name, "/") >= maxDepth {
		return fmt.Errorf("it is more than %d levels deep: %w", maxDepth, session.ErrLimit)
	}
	return nil
}

func tooLarge(maxBytes int64) error {
	return fmt.Errorf("there are more than MaxBytes, %d bytes: %w", maxBytes, session.ErrLimit)
}
