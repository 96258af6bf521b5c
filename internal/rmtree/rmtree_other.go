//go:build !linux && !darwin && !freebsd

package rmtree

import "os"

// On Windows a mount is a reparse point, which os.RemoveAll does not enter.
func remove(path string) error { return os.RemoveAll(path) }
