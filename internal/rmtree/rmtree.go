// Package rmtree removes directories that may have a mount in them.
package rmtree

import "errors"

// ErrMounted is the reason for leaving a mount point.
var ErrMounted = errors.New("something is mounted there")

// Remove is os.RemoveAll, but it leaves each mount at or below path as it is, also a bind mount of the same file
// system. It removes all else that it can, and returns the first error as an *fs.PathError.
func Remove(path string) error { return remove(path) }
