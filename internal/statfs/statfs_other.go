//go:build !linux && !darwin && !freebsd

package statfs

import (
	"errors"
	"io/fs"
	"os"
)

// OfPath fails on this system.
func OfPath(path string) (Info, error) {
	return Info{}, &fs.PathError{Op: "statfs", Path: path, Err: errors.ErrUnsupported}
}

// OfFile fails on this system.
func OfFile(f *os.File) (Info, error) { return OfPath(f.Name()) }
