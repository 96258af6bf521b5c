package podfiles

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts/internal/platform"
)

// dataLink leads to the directory with the present files, and each name at the top leads through it. So one rename
// changes all files. Programs written for Kubernetes watch this name.
const dataLink = "..data"

// writeFiles makes a directory have these files and no others. It does nothing if it has them.
func writeFiles(dir string, files map[string]file, group *int) error {
	if !platform.HasSymlinks {
		return writePlainFiles(dir, files)
	}
	return writeLinkedFiles(dir, files, group)
}

// writeLinkedFiles changes all files at once. Wherever it is interrupted, a reader sees the old files or the new.
func writeLinkedFiles(dir string, files map[string]file, group *int) error {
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
		if err := switchVersion(root, version, files, group); err != nil {
			return errors.Join(fmt.Errorf("writing its files in %s: %w", dir, err), root.RemoveAll(version))
		}
	}

	wanted := map[string]bool{dataLink: true, version: true}
	for name := range files {
		top, _, _ := strings.Cut(name, "/")
		wanted[top] = true
		if err := root.Symlink(dataLink+"/"+top, top); err != nil && !errors.Is(err, fs.ErrExist) {
			return fmt.Errorf("linking its files in %s: %w", dir, err)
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

// switchVersion writes the files into a new directory, and then points dataLink to it.
func switchVersion(root *os.Root, version string, files map[string]file, group *int) error {
	const newLink = dataLink + "_tmp"

	// An earlier attempt may have been interrupted.
	for _, leftover := range []string{version, newLink} {
		if err := root.RemoveAll(leftover); err != nil {
			return err
		}
	}

	if err := writeVersion(root, version, files, group); err != nil {
		return err
	}
	if err := root.Symlink(version, newLink); err != nil {
		return err
	}

	return root.Rename(newLink, dataLink)
}

func nameVersion(files map[string]file) string {
	sum := sha256.New()
	for _, name := range slices.Sorted(maps.Keys(files)) {
		fmt.Fprintln(sum, name, files[name].mode, len(files[name].data))
		sum.Write(files[name].data)
		if user := files[name].user; user != nil {
			fmt.Fprintln(sum, *user)
		}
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
	if err := root.Mkdir(version, 0o755); err != nil {
		return err
	}
	if err := root.Chmod(version, 0o755); err != nil {
		return err
	}

	for name, f := range files {
		name = path.Join(version, name)
		if err := makeParents(root, version, name); err != nil {
			return err
		}

		if err := root.WriteFile(name, f.data, 0o600); err != nil {
			return err
		}
		if err := root.Chmod(name, fs.FileMode(f.mode)); err != nil {
			return err
		}

		if f.user != nil {
			_ = root.Lchown(name, *f.user, -1) // a node that may not cannot give the pod that user either
		}
		if group != nil {
			giveToGroup(root, name, *group)
		}
	}

	return nil
}

// giveToGroup changes the group of a file and of the directories above it. A node that may not cannot give the pod that
// group either, so there is no error.
func giveToGroup(root *os.Root, name string, group int) {
	_ = root.Lchown(name, -1, group)
	for name != "." {
		name = path.Dir(name)
		_ = root.Lchown(name, -1, group)
		_ = root.Chmod(name, 0o755|fs.ModeSetgid)
	}
}

// makeParents makes the directories between top and a file below it.
func makeParents(root *os.Root, top, name string) error {
	if err := root.MkdirAll(path.Dir(name), 0o755); err != nil {
		return err
	}

	for dir := path.Dir(name); dir != top; dir = path.Dir(dir) {
		if err := root.Chmod(dir, 0o755); err != nil {
			return err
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
