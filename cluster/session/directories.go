package session

import (
	"context"
	"errors"
	"io/fs"
	"iter"
	"time"
)

// FileOptions are for the calls that describe, arrange and watch files.
type FileOptions struct {
	// User and Owner are as in [WriteOptions].
	User  string `json:"user,omitempty"`
	Owner string `json:"owner,omitempty"`
	// Depth is how many levels below their directory ReadDir and Watch cover. math.MaxInt is all levels. Default 1.
	Depth int `json:"depth,omitempty"`
	// Follow makes Stat and ReadDir describe what a symbolic link leads to, under the link's Name and Target. A link
	// that leads nowhere is still described itself.
	Follow bool `json:"follow,omitempty"`
}

// FileInfo describes a file of any type. Its texts are the container's choice, and need not be UTF-8.
type FileInfo struct {
	// Name is the last element of the path for Stat, and the path below the directory for ReadDir.
	Name     string
	Size     int64 // in bytes
	Mode     fs.FileMode
	Modified time.Time
	// Owner and Group are names from the container's /etc/passwd and /etc/group, or else numbers.
	Owner, Group string
	// Target is the content of a symbolic link.
	Target string
	// Attributes are the extended attributes whose names begin with "user.", as many as fit into 4,000 bytes. A file
	// that the user may not read shows none.
	Attributes map[string]string
}

// FileEvent is a change below a watched directory.
type FileEvent struct {
	Op   FileOp
	Name string // the path below the directory; it need not be UTF-8
}

// FileOp says what has happened to a file.
type FileOp string

// The kinds of events. Later versions may add more.
const (
	WatchStarted FileOp = "started" // the first event, without a Name: later changes are reported
	FileCreated  FileOp = "created" // also by a move, which may have replaced another file
	FileWritten  FileOp = "written"
	FileChanged  FileOp = "changed" // in its mode, owner, times or extended attributes
	FileMoved    FileOp = "moved"   // away from this name
	FileRemoved  FileOp = "removed"
)

// Stat describes a file. A symbolic link at the end of the path is followed only with Follow. See [Session.WriteFile]
// for the path and the rights.
//
// Errors: fs.ErrNotExist, also for a path below a regular file; fs.ErrPermission; fs.ErrInvalid below /proc and /sys.
func (s *Session) Stat(ctx context.Context, path string, opts FileOptions) (FileInfo, error) {
	if err := checkFileCall("Stat", "path", path, opts); err != nil {
		return FileInfo{}, err
	}

	stat := s.backend().Stat
	if stat == nil {
		return FileInfo{}, unsupported("Stat")
	}

	return stat(ctx, path, opts)
}

// ReadDir describes what a directory holds, sorted by name, and each subdirectory just before its content. ReadDir
// follows a link at dir, and enters no link below it. A subdirectory that the user may not read, or that is the
// kernel's, appears without content. Each loop over the result is a call, and an error is its last element.
//
// Errors: those of [Session.Stat]; fs.ErrInvalid if dir is no directory; [ErrLimit] beyond 100,000 entries, 128 levels
// or 16 MiB of paths.
func (s *Session) ReadDir(ctx context.Context, dir string, opts FileOptions) iter.Seq2[FileInfo, error] {
	opts = opts.withDefaults()
	return sequenceOf(func(each func(FileInfo) error) error {
		if err := checkFileCall("ReadDir", "dir", dir, opts); err != nil {
			return err
		}

		readDir := s.backend().ReadDir
		if readDir == nil {
			return unsupported("ReadDir")
		}

		return readDir(ctx, dir, opts, each)
	})
}

// Mkdir makes a directory and the missing ones above it, with the mode 0o755.
//
// Errors: fs.ErrExist if the directory is there; fs.ErrInvalid if another file is in the way; those of
// [Session.WriteFile].
func (s *Session) Mkdir(ctx context.Context, dir string, opts FileOptions) error {
	if err := checkFileCall("Mkdir", "dir", dir, opts); err != nil {
		return err
	}

	mkdir := s.backend().Mkdir
	if mkdir == nil {
		return unsupported("Mkdir")
	}

	return mkdir(ctx, dir, opts)
}

// Rename moves a file, a link or a directory, and makes the missing directories above its new path. A file replaces a
// file there, and a directory an empty directory.
//
// The kernel moves nothing between mounts, and may move no directory of the image. Then Rename copies, as mv does, and
// removes the original once the whole copy is in place. Such a copy has the default bounds of [Session.CopyIn], refuses
// FIFOs, sockets and devices, and loses hard links, setuid bits, and the owners that the user may not give.
//
// Errors: fs.ErrNotExist; fs.ErrExist for a directory that is not empty; fs.ErrPermission, also for a mount; those of
// [Session.WriteFile].
func (s *Session) Rename(ctx context.Context, from, to string, opts FileOptions) error {
	args := argumentsOf("Rename")
	args.checkPath("from", from)
	args.checkPath("to", to)
	args.checkFileOptions(opts)
	if err := args.Err(); err != nil {
		return err
	}

	rename := s.backend().Rename
	if rename == nil {
		return unsupported("Rename")
	}

	return rename(ctx, from, to, opts)
}

// RemoveAll removes a file, a link, or a directory with its content. A missing path is no error. RemoveAll follows no
// link at the path or below it, and enters no mount there. It stops at the first file that it cannot remove.
//
// Errors: fs.ErrPermission, also for a mount; fs.ErrInvalid for "/", and for a path that ends with "." or "..";
// [ErrLimit] beyond 2,048 levels.
func (s *Session) RemoveAll(ctx context.Context, path string, opts FileOptions) error {
	if err := checkFileCall("RemoveAll", "path", path, opts); err != nil {
		return err
	}

	removeAll := s.backend().RemoveAll
	if removeAll == nil {
		return unsupported("RemoveAll")
	}

	return removeAll(ctx, path, opts)
}

// Watch reports the changes to what [Session.ReadDir] would list, until the loop ends or gets an error. The first event
// is [WatchStarted]. What a new directory holds already is reported as created, so an event may come twice. A file of
// WriteFile or CopyIn is reported as written, and first as created if it is new. As with inotify, writes through a
// mapping of memory or by another machine are not seen.
//
// Errors: those of ReadDir, whose bounds count only directories here; the error of ctx; fs.ErrNotExist when dir is
// removed or moved; [ErrDropped] if changes are lost because the loop is too slow. Watch again then, and list.
func (s *Session) Watch(ctx context.Context, dir string, opts FileOptions) iter.Seq2[FileEvent, error] {
	opts = opts.withDefaults()
	return sequenceOf(func(each func(FileEvent) error) error {
		if err := checkFileCall("Watch", "dir", dir, opts); err != nil {
			return err
		}

		watch := s.backend().Watch
		if watch == nil {
			return unsupported("Watch")
		}

		return watch(ctx, dir, opts, each)
	})
}

func (o FileOptions) withDefaults() FileOptions {
	if o.Depth == 0 {
		o.Depth = 1
	}
	return o
}

var errLoopEnded = errors.New("session: the caller's loop has ended")

// sequenceOf returns the values that a call gives to each, and then the call's error, if it has one.
func sequenceOf[T any](call func(each func(T) error) error) iter.Seq2[T, error] {
	return func(yield func(T, error) bool) {
		wantsMore := true
		err := call(func(value T) error {
			wantsMore = wantsMore && yield(value, nil)
			if !wantsMore {
				return errLoopEnded
			}
			return nil
		})

		if err != nil && wantsMore {
			var none T
			yield(none, err)
		}
	}
}
