// Package atomicfile replaces a file so that a reader finds the old content or the new, whenever the writer dies.
package atomicfile

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/clusterparts/clusterparts/internal/platform"
)

// DraftOf returns the path at which the new content of a file is written. A writer that dies may leave a file there.
func DraftOf(path string) string { return path + ".new" }

// Write replaces the file at path, for its owner alone to read. It does not sync, so after a crash of the machine the
// file may be damaged. Calls for one path must not overlap.
func Write(path string, data []byte) error { return write(path, data, commitUnsynced) }

// WriteSynced is [Write] for a file that must survive a crash of the machine.
func WriteSynced(path string, data []byte) error { return write(path, data, Commit) }

func write(path string, data []byte, commit func(draft *os.File, path string) error) error {
	draft, err := platform.OpenPrivate(DraftOf(path), os.O_WRONLY|os.O_CREATE|os.O_TRUNC)
	if err != nil {
		return err
	}

	if _, err := draft.Write(data); err != nil {
		Discard(draft)
		return err
	}

	return commit(draft, path)
}

// WriteShared is [WriteSynced] for a directory that has other files or other writers, such as a user's. The draft has
// a random name.
func WriteShared(path string, data []byte, mode fs.FileMode) error {
	switch info, err := os.Lstat(path); {
	case err != nil: // it is new, or else the draft fails too
	case info.IsDir():
		return fmt.Errorf("%s is a directory", path)
	case !info.Mode().IsRegular(): // the rename would replace /dev/null
		return fmt.Errorf("%s is not a regular file", path)
	}

	draft, err := os.CreateTemp(filepath.Dir(path), "."+filepath.Base(path)+".*")
	if err != nil {
		return err
	}

	_, err = draft.Write(data)
	if err == nil {
		err = draft.Chmod(mode)
	}
	if err != nil {
		Discard(draft)
		return err
	}

	return Commit(draft, path)
}

// Commit closes a draft and renames it to path. It returns when the content and the name survive a crash of the
// machine. After an error the draft is gone too, and path has the old content or the new.
func Commit(draft *os.File, path string) error {
	if err := draft.Sync(); err != nil {
		Discard(draft)
		return err
	}
	if err := commitUnsynced(draft, path); err != nil {
		return err
	}

	return SyncDir(filepath.Dir(path))
}

func commitUnsynced(draft *os.File, path string) error {
	err := draft.Close() // Windows renames no open file
	if err == nil {
		err = platform.Rename(draft.Name(), path)
	}

	if err != nil {
		Discard(draft)
	}
	return err
}

// Discard closes and removes a draft, which would otherwise take room on a disk that may be full.
func Discard(draft *os.File) {
	draft.Close()
	_ = os.Remove(draft.Name()) // the caller has an error that says more
}

// RenameSynced moves a file or directory whose content is on disk. It returns when the move survives a crash of the
// machine.
func RenameSynced(from, to string) error {
	if err := platform.Rename(from, to); err != nil {
		return err
	}
	if err := SyncDir(filepath.Dir(to)); err != nil {
		return err
	}

	if filepath.Dir(from) == filepath.Dir(to) {
		return nil
	}
	return SyncDir(filepath.Dir(from))
}

// SyncDir writes the names in a directory to disk. It does nothing where that is impossible: on Windows, on a file
// system without the call, and in a directory that the user may not read.
func SyncDir(path string) error {
	err := platform.SyncDir(path)
	if errors.Is(err, platform.ErrNoDirSync) || errors.Is(err, fs.ErrPermission) {
		return nil
	}
	return err
}
