package podfiles

import (
	"cmp"
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path"
	"slices"
	"strings"
)

// dataLink leads to the directory with the present files, and each name at the top leads through it. So one rename
// changes all files. Programs written for Kubernetes watch this name.
const dataLink = "..data"

// writeFiles makes a directory have these files and no others. It does nothing if it has them. Wherever it is
// interrupted, a reader sees the old files or the new.
func writeFiles(dir string, files map[string]file, group *int) error {
	if err := makeDir(dir, 0o755); err != nil {
		return err
	}

	root, err := os.OpenRoot(dir)
	if err != nil {
		return err
	}
	defer root.Close()

	version := nameVersion(files)
	if current, _ := root.Readlink(dataLink); current != version || !isIntact(root, version, files) {
		const newLink = dataLink + "_tmp"
		err := cmp.Or(root.RemoveAll(version), root.RemoveAll(newLink), writeVersion(root, version, files, group))
		if err == nil {
			err = cmp.Or(root.Symlink(version, newLink), root.Rename(newLink, dataLink))
		}
		if err != nil {
			return errors.Join(err, root.RemoveAll(version))
		}
	}

	wanted := map[string]bool{dataLink: true, version: true}
	for name := range files {
		top, _, _ := strings.Cut(name, "/")
		wanted[top] = true
		if err := root.Symlink(dataLink+"/"+top, top); err != nil && !errors.Is(err, fs.ErrExist) {
			return err
		}
	}

	entries, err := fs.ReadDir(root.FS(), ".")
	for _, entry := range entries {
		// A runtime makes a directory here for a volume that is mounted within this one. Removing it would undo that
		// mount.
		isOurs := strings.HasPrefix(entry.Name(), "..") || entry.Type() == fs.ModeSymlink
		if isOurs && !wanted[entry.Name()] {
			err = errors.Join(err, root.RemoveAll(entry.Name()))
		}
	}

	return err
}

func nameVersion(files map[string]file) string {
	sum := sha256.New()
	for _, name := range slices.Sorted(maps.Keys(files)) {
		fmt.Fprintln(sum, name, files[name].mode, len(files[name].data))
		sum.Write(files[name].data)
	}
	return fmt.Sprintf("..%x", sum.Sum(nil)[:8])
}

// isIntact is false after a crash of the machine has emptied files, which are not synced.
func isIntact(root *os.Root, version string, files map[string]file) bool {
	for name, f := range files {
		if info, err := root.Stat(path.Join(version, name)); err != nil || info.Size() != int64(len(f.data)) {
			return false
		}
	}
	return true
}

// writeVersion sets each mode apart, because of the umask.
func writeVersion(root *os.Root, version string, files map[string]file, group *int) error {
	if err := cmp.Or(root.Mkdir(version, 0o755), root.Chmod(version, 0o755)); err != nil {
		return err
	}

	for name, f := range files {
		name = path.Join(version, name)
		err := cmp.Or(root.MkdirAll(path.Dir(name), 0o755), root.WriteFile(name, f.data, 0o600),
			root.Chmod(name, fs.FileMode(f.mode)))
		for dir := path.Dir(name); dir != version && err == nil; dir = path.Dir(dir) {
			err = root.Chmod(dir, 0o755)
		}

		if err != nil {
			return err
		}
		if group != nil {
			_ = root.Lchown(name, -1, *group) // a node that may not cannot give the pod that group either
		}
	}

	return nil
}

// makeDir leaves a directory that exists as it is.
func makeDir(dir string, mode fs.FileMode) error {
	if err := os.Mkdir(dir, mode); errors.Is(err, fs.ErrExist) {
		return nil
	} else if err != nil {
		return err
	}
	return os.Chmod(dir, mode)
}
