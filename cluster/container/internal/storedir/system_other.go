//go:build !linux

package storedir

import (
	"errors"
	"os"
)

// Lock fails.
func Lock(*os.File) error { return errors.ErrUnsupported }

// Unlock closes the file.
func Unlock(f *os.File) { f.Close() }

// IsOurs is false.
func IsOurs(*os.File) bool { return false }

// IsOverlay is false.
func IsOverlay(string) bool { return false }
