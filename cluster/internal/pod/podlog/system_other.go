//go:build !linux

package podlog

import (
	"errors"
	"io/fs"
	"os"
)

func blockSize(fs.FileInfo) int64 { return 1 }

func collapseHead(*os.File, int64) error { return errors.ErrUnsupported }

func punchHead(*os.File, int64) error { return errors.ErrUnsupported }

func lockFile(*os.File, bool) error { return errors.ErrUnsupported }

func unlockFile(*os.File) {}
