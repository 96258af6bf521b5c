package session

import (
	"cmp"
	"context"
	"io"
	"io/fs"
)

const defaultMaxBytes = 1 << 30

// WriteOptions are for the calls that put files into a container.
type WriteOptions struct {
	// User is the one with whose rights the call writes, and owns what the call creates. User is written like
	// Command.User. Default: the container's user.
	User string `json:"user,omitempty"`
	// Owner replaces the IDs of User, whose capabilities stay. So with root as User, the call may write wherever root's
	// capabilities allow, and Owner owns what it creates. Owner is written like User. Default: User.
	Owner string `json:"owner,omitempty"`
	// Attributes are the extended attributes of WriteFile's file. Their names begin with "user.". Names and values are
	// UTF-8, and have at most 4,000 bytes together. Default: none, whatever the replaced file had.
	Attributes *map[string]string `json:"attributes,omitempty"`
	// Mode has the permission bits of WriteFile's file. CopyIn takes the bits from the archive instead. Default: the
	// bits of the file that is replaced, or else 0o644.
	Mode fs.FileMode `json:"mode,omitempty"`
	// MaxBytes limits the size of the file or of the archive. Default 1 GiB.
	MaxBytes int64 `json:"maxBytes,omitempty"`
}

// ReadOptions are for the calls that get files out of a container.
type ReadOptions struct {
	// User is the one with whose rights the call reads, and is written like Command.User. Default: the container's
	// user.
	User string `json:"user,omitempty"`
	// MaxBytes limits the size of the file or of the archive. Default 1 GiB.
	MaxBytes int64 `json:"maxBytes,omitempty"`
}

// WriteFile creates or replaces a file, and creates the missing directories above it. The file appears whole or not at
// all. One call of content's Read may still be running when WriteFile returns.
//
// The new file takes the place of the old one, as with mv: the user must be allowed to write the directory, and other
// hard links keep the old content. A symbolic link at the path is followed. The file is not synced to the disk.
//
// Like all calls for files, WriteFile needs no program in the image, and works while the pod is paused. The path is
// absolute, and means what it means to the container: it reaches the container's volumes, and neither ".." nor a link
// leads out of the container. The call has the rights of a command of its User. Devices, FIFOs, sockets and the files
// of the kernel, as in /proc and /sys, do not count as regular files. A path need not be UTF-8.
//
// Errors: [ErrLimit] beyond MaxBytes, or if the disk, a quota or the pod's memory is full;
// fs.ErrPermission, also for a read-only place and for a file that is a mount of its own, such as /etc/hosts;
// fs.ErrInvalid if the path names no regular file; errors.ErrUnsupported if the file system has no Attributes.
func (s *Session) WriteFile(ctx context.Context, path string, content io.Reader, opts WriteOptions) error {
	args := argumentsOf("WriteFile")
	args.checkPath("path", path)
	args.checkPresent("content", content)
	args.checkWrite(opts)
	if err := args.Err(); err != nil {
		return err
	}

	write := s.backend().WriteFile
	if write == nil {
		return unsupported("WriteFile")
	}

	opts.MaxBytes = cmp.Or(opts.MaxBytes, defaultMaxBytes)
	return write(ctx, path, content, opts)
}

// ReadFile copies the content of a regular file. A file that is too large is refused before its first byte. What the
// file gains during the call is left out, and the call fails if the file becomes shorter. See [Session.WriteFile] for
// the path and the rights.
//
// Errors: fs.ErrNotExist; fs.ErrPermission; [ErrLimit]; fs.ErrInvalid if the path names no regular file.
func (s *Session) ReadFile(ctx context.Context, path string, to io.Writer, opts ReadOptions) error {
	args := argumentsOf("ReadFile")
	args.checkRead(path, to, opts)
	if err := args.Err(); err != nil {
		return err
	}

	read := s.backend().ReadFile
	if read == nil {
		return unsupported("ReadFile")
	}

	opts.MaxBytes = cmp.Or(opts.MaxBytes, defaultMaxBytes)
	return read(ctx, path, to, opts)
}

// CopyIn unpacks a tar archive into a directory, which it creates if necessary. tar.Writer.AddFS makes such an archive.
//
// The archive is not compressed, and has the end marker that tar.Writer.Close writes. Its entries are files,
// directories, symbolic links, and hard links to earlier files of the archive. Their names are relative and have no
// "..". Files and new directories keep their permission bits and their time of modification. Owners, extended
// attributes, and setuid, setgid and sticky bits are dropped. An entry replaces a file or a link, but no directory.
//
// An archive has at most 100,000 entries and 128 levels, and its paths have at most 16 MiB together. A sparse file is
// written in full, and counts so against MaxBytes.
//
// No file is replaced before the whole archive has been read, so the old and the new files need room at the same time.
// An archive that is refused or breaks off is taken back. Only a failure of the last step, which renames the files one
// by one, leaves a part of them in place.
//
// Errors: those of [Session.WriteFile]; fs.ErrInvalid for an archive that is damaged or has another kind of entry.
func (s *Session) CopyIn(ctx context.Context, dir string, archive io.Reader, opts WriteOptions) error {
	args := argumentsOf("CopyIn")
	args.checkPath("dir", dir)
	args.checkPresent("archive", archive)
	args.checkWrite(opts)
	if err := args.Err(); err != nil {
		return err
	}

	copyIn := s.backend().CopyIn
	if copyIn == nil {
		return unsupported("CopyIn")
	}

	opts.MaxBytes = cmp.Or(opts.MaxBytes, defaultMaxBytes)
	return copyIn(ctx, dir, archive, opts)
}

// CopyOut writes a tar archive with the contents of a directory, or with one file. Names are relative to the directory,
// and sorted. A link at the path is followed, and the links below the path are stored as they are. Their targets are
// the container's choice, so unpack the archive within an os.Root.
//
// The archive has the attributes and the bounds that [Session.CopyIn] names. Each hard link becomes a file. What is no
// regular file, directory or link is left out, and so is a file that is deleted meanwhile. Pause the pod to get the
// files of one moment. After an error, discard what has been written.
//
// Errors: those of [Session.ReadFile], for any file below the path.
func (s *Session) CopyOut(ctx context.Context, path string, to io.Writer, opts ReadOptions) error {
	args := argumentsOf("CopyOut")
	args.checkRead(path, to, opts)
	if err := args.Err(); err != nil {
		return err
	}

	copyOut := s.backend().CopyOut
	if copyOut == nil {
		return unsupported("CopyOut")
	}

	opts.MaxBytes = cmp.Or(opts.MaxBytes, defaultMaxBytes)
	return copyOut(ctx, path, to, opts)
}
