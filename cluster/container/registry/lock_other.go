//go:build !linux

package registry

import (
	"errors"
	"os"
)

func lockFile(*os.File) error { return errors.ErrUnsupported }

func unlockFile(f *os.File) { f.Close() }
