package wal

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/clusterparts/clusterparts/internal/platform"
)

// OS returns the operating system's file system. The FS creates directories with mode 0700 and files with 0600, or on
// Windows with access for the user, the system and administrators only.
func OS() FS { return osFS{} }

type osFS struct{}

func (osFS) Rename(from, to string) error { return platform.Rename(from, to) }
func (osFS) Remove(name string) error     { return removeFile(name) }

// MkdirAll syncs the parent of each directory that it makes: otherwise a whole log could vanish with its directory.
func (f osFS) MkdirAll(dir string) error {
	err := platform.MkdirPrivate(dir)
	if errors.Is(err, fs.ErrNotExist) {
		if err := f.MkdirAll(filepath.Dir(dir)); err != nil {
			return err
		}
		err = platform.MkdirPrivate(dir)
	}

	if err != nil {
		if fi, serr := os.Stat(dir); serr == nil && fi.IsDir() {
			return nil
		}
		return err
	}

	return f.SyncDir(filepath.Dir(dir))
}

func (osFS) List(dir string) ([]string, error) {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return nil, err
	}

	var names []string
	for _, e := range entries {
		if e.Type().IsRegular() {
			names = append(names, e.Name())
		}
	}

	return names, nil
}

func (osFS) Create(name string) (File, error) {
	return openOS(name, os.O_RDWR|os.O_CREATE|os.O_TRUNC)
}

func (osFS) Open(name string) (File, error) { return openOS(name, os.O_RDWR) }

func (osFS) SyncDir(dir string) error {
	err := platform.SyncDir(dir)
	if errors.Is(err, platform.ErrNoDirSync) {
		return fmt.Errorf("%w; a power failure could lose acknowledged writes there, "+
			"so put the directory on a local file system such as ext4, XFS or APFS", err)
	}
	return err
}

func (osFS) Lock(name string) (Lock, error) {
	lock, err := platform.LockFile(name)
	if errors.Is(err, platform.ErrLocked) {
		return nil, fmt.Errorf("locking %s: %w", name, ErrLocked)
	}
	if err != nil {
		return nil, err
	}
	return osLock{lock}, nil
}

type osLock struct{ *platform.Lock }

// Check compares the file that is open with the one that has its name now.
func (l osLock) Check() error {
	now, err := os.Stat(l.Name())
	if errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("wal: the directory was deleted or moved while in use: %w", err)
	}
	if err != nil {
		return nil //nolint:nilerr // inconclusive; the next use of the directory reports a real fault
	}

	if was, err := l.Stat(); err != nil || !os.SameFile(was, now) {
		return fmt.Errorf("wal: the directory was replaced while in use: %s is another file now", l.Name())
	}

	return nil
}

type osFile struct{ *os.File }

func openOS(name string, flag int) (File, error) {
	f, err := platform.OpenPrivate(name, flag)
	if err != nil {
		return nil, err
	}
	return osFile{f}, nil
}

func (f osFile) Size() (int64, error) {
	fi, err := f.Stat()
	if err != nil {
		return 0, err
	}
	return fi.Size(), nil
}
