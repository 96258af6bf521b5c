//go:build !windows

package platform

import (
	"errors"
	"fmt"
	"os"
	"syscall"
)

// HasSymlinks is true where every user may make symbolic links.
const HasSymlinks = true

// RetryWhileInUse calls change once, since open files are in nobody's way on this system.
func RetryWhileInUse(change func() error) error { return change() }

func rename(from, to string) error { return os.Rename(from, to) }

func syncDir(path string) error {
	dir, err := os.Open(path)
	if err != nil {
		return err
	}

	err = dir.Sync()
	if errors.Is(err, syscall.EINVAL) || errors.Is(err, errors.ErrUnsupported) {
		err = fmt.Errorf("%w: %w", ErrNoDirSync, err)
	}
	return errors.Join(err, dir.Close())
}

func openPrivate(name string, flag int) (*os.File, error) { return os.OpenFile(name, flag, 0o600) }

func mkdirPrivate(dir string) error { return os.Mkdir(dir, 0o700) }

func mkdirAllPrivate(dir string) error { return os.MkdirAll(dir, 0o700) }
