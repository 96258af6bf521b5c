// Package filecopy has the rules of a session's calls for files: what an archive may hold, the limits, and how a write
// takes effect as a whole. A [Tree] keeps each path within the container, so nothing here has to.
//
// [Offer] has all calls.
package filecopy

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/clusterparts/clusterparts/cluster/session"
	"github.com/clusterparts/clusterparts/internal/platform"
)

// The bounds of one archive, listing or watch. They bound the memory of a call too, which keeps only names.
const (
	MaxEntries   = 100_000
	MaxNameBytes = 16 << 20 // of all paths together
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

// FullTree has what the calls need that do more than copy. Tree cannot grow, since released modules implement it.
type FullTree interface {
	Tree

	// Describe works for each entry of a directory that Open can open.
	Describe(path string, followsLink bool) (Entry, error)
	// Watch keeps the contract of session.Backend.Watch. It leaves out the names for which IsTemporary holds.
	Watch(ctx context.Context, dir string, depth int, each func(session.FileEvent) error) error
	// CheckRemove returns why a file cannot leave its directory, as far as that is known beforehand.
	CheckRemove(path string) error
	// RemoveAll keeps the contract of session.Backend.RemoveAll. The path ends with a plain name.
	RemoveAll(ctx context.Context, path string) error
}

// Attributes are what a copy keeps of a file besides its content.
type Attributes struct {
	Mode     fs.FileMode // only permission bits
	Modified time.Time   // zero: as it is
	Owner    *Owner      // nil, or one that the user may not give: as it is
	Extended map[string]string
}

// Owner has IDs as the container sees them.
type Owner struct{ UID, GID int }

// Entry is all that a Tree knows of a file.
type Entry struct {
	fs.FileInfo
	Owner    Owner
	Target   string // of a link
	Extended map[string]string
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
	switch {
	case platform.IsOverLimit(errno):
		kind = session.ErrLimit
	case platform.IsReadOnly(errno), platform.IsFileInUse(errno):
		kind = fs.ErrPermission
	case platform.IsBadPath(errno):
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

// IsPlainName reports whether an element of a path names an entry of its directory.
func IsPlainName(name string) bool { return name != "" && name != "." && name != ".." }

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
	case b.entries > MaxEntries:
		return fmt.Errorf("there are more than %d entries: %w", MaxEntries, session.ErrLimit)
	case b.bytes > MaxNameBytes:
		return fmt.Errorf("the paths have more than %d bytes together: %w", MaxNameBytes, session.ErrLimit)
	}

	return nil
}

// listPlace is listSorted for a directory that is not open.
func (b *nameBudget) listPlace(tree Tree, place string) ([]string, error) {
	dir, err := tree.Open(place)
	if err != nil {
		return nil, err
	}
	defer dir.Close()

	return b.listSorted(dir, place)
}

func (b *nameBudget) listSorted(dir *os.File, place string) (names []string, _ error) {
	for {
		more, err := dir.Readdirnames(1024)
		if errors.Is(err, io.EOF) {
			slices.Sort(names)
			return names, nil
		} else if err != nil {
			return nil, err
		}

		for _, name := range more {
			if err := b.take(join(place, name)); err != nil {
				return nil, err
			}
		}
		names = append(names, more...)
	}
}

// Level returns how many elements a clean, relative path has.
func Level(name string) int { return strings.Count(name, "/") + 1 }

// CheckDepth refuses a relative path with too many levels.
func CheckDepth(name string) error {
	if Level(name) > maxDepth {
		return fmt.Errorf("it is more than %d levels deep: %w", maxDepth, session.ErrLimit)
	}
	return nil
}

func tooLarge(maxBytes int64) error {
	return fmt.Errorf("there are more than MaxBytes, %d bytes: %w", maxBytes, session.ErrLimit)
}
