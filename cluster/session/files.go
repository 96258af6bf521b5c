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
// Like all calls for files, WriteFile needs no program in the image. The path is absolute, and means what it means to
// the container: it reaches the container's volumes, and neither ".." nor a link leads out of the container.
//
// Errors: [ErrLimit]; fs.ErrPermission for a read-only place; fs.ErrInvalid if the path names no regular file.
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

// ReadFile copies the content of a regular file. A file that is too large is refused before its first byte.
//
// Errors: fs.ErrNotExist; [ErrLimit]; fs.ErrInvalid if the path names no regular file.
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
// Errors: those of [Session.WriteFile]; fs.ErrInvalid for a damaged archive.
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

// CopyOut writes a tar archive with the contents of a directory, or with one file.
//
// Errors: fs.ErrNotExist; [ErrLimit].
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
