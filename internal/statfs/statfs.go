// Package statfs describes the file system that has a file, in the same units on each system. It works on Linux, macOS
// and FreeBSD. Elsewhere its calls fail with errors.ErrUnsupported.
package statfs

// Info describes a file system. One without a size, or without a limit on inodes, has zeros there.
type Info struct {
	Type       uint32 // on Linux, a number such as unix.TMPFS_MAGIC
	IsReadOnly bool

	Size, Used int64 // in bytes
	Available  int64 // the bytes that a user who is not root can have

	Inodes, FreeInodes int64
}
