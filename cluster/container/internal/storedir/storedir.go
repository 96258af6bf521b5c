// Package storedir gives a directory to one user at a time, and keeps a store out of one that is not of its format.
package storedir

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"github.com/clusterparts/clusterparts"
)

// Package image exports these.
var (
	ErrLocked   = errors.New("another store has it open")
	ErrVersion  = errors.New("unknown format of directory")
	ErrDiskFull = errors.New("the disk is full")
)

// IsDiskFull also knows the system's errors.
func IsDiskFull(err error) bool {
	return errors.Is(err, ErrDiskFull) || errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT)
}

// Claim makes or checks a directory whose file "format" has one line, closes it to other users, and returns its lock.
// config names the type whose field Dir it is.
func Claim(dir, format, config string) (_ *os.File, err error) {
	const formatFile = "format"
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, err
	}

	entries, err := os.ReadDir(dir)
	if err != nil {
		return nil, err
	}

	entries = slices.DeleteFunc(entries, func(e os.DirEntry) bool { return e.Name() == "lost+found" })
	if len(entries) > 0 && !slices.ContainsFunc(entries, func(e os.DirEntry) bool { return e.Name() == formatFile }) {
		// The store would delete what it takes for its own.
		return nil, &clusterparts.FieldError{
			Object: config,
			Path:   "Dir",
			Reason: "is neither empty nor made by this package",
		}
	}

	lock, err := os.OpenFile(filepath.Join(dir, formatFile), os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return nil, err
	}

	defer func() {
		if err != nil {
			Unlock(lock)
		}
	}()

	if err := Lock(lock); err != nil {
		return nil, err
	}

	if !IsOurs(lock) { // root would leave files that the owner cannot read
		return nil, &clusterparts.FieldError{
			Object: config,
			Path:   "Dir",
			Reason: "belongs to another user; to take it over, use chown -R",
		}
	}

	switch text, _ := io.ReadAll(io.LimitReader(lock, 64)); {
	case len(text) == 0 && len(entries) <= 1:
		if _, err := lock.WriteString(format + "\n"); err != nil {
			return nil, err
		}
		if err := errors.Join(lock.Sync(), Sync(dir)); err != nil {
			return nil, err
		}
	case string(text) != format+"\n":
		return nil, fmt.Errorf("%w: %q, and this version reads %q", ErrVersion, strings.TrimSpace(string(text)), format)
	}

	if err := os.Chmod(dir, 0o700); err != nil { // it has setuid programs, or the files of private images
		return nil, err
	}

	return lock, nil
}

// Sync writes a file or a directory to disk.
func Sync(path string) error {
	f, err := os.Open(path)
	if err != nil {
		return err
	}
	defer f.Close()
	return f.Sync()
}
