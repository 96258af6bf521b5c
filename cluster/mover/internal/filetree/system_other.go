//go:build !linux

package filetree

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"time"
)

var errNeedsLinux = fmt.Errorf("copying the files of a claim needs Linux: %w", errors.ErrUnsupported)

// IsMountPoint reports whether a directory is on another file system than its parent.
func IsMountPoint(_, _ fs.FileInfo) bool { return false }

func statusOf(fs.FileInfo) status                   { return status{} }
func openHandle(*os.Root, string) (*os.File, error) { return nil, errNeedsLinux }
func pathOfHandle(*os.File) string                  { return "" }
func readLink(*os.File) (string, error)             { return "", errNeedsLinux }
func readXattrs(*os.File) ([]xattr, error)          { return nil, errNeedsLinux }
func writeXattrs(*os.File, []xattr) error           { return errNeedsLinux }
func setTime(*os.File, string, time.Time) error     { return errNeedsLinux }
func makeSpecial(*os.File, string, byte) error      { return errNeedsLinux }
func findData(_ *os.File, from, end int64) int64    { return min(from, end) }
func punchHole(*os.File, int64, int64) error        { return errNeedsLinux }
func readDisk(*os.File) (Disk, error)               { return Disk{}, errNeedsLinux }
func syncDisk(*os.File) error                       { return errNeedsLinux }
