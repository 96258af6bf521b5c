package podfiles

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"

	"github.com/clusterparts/clusterparts/internal/platform"
)

// writePlainFiles is writeFiles without symbolic links, and without modes or owners, which such a system lacks too.
// Each file changes at once, but one after the other. dataLink is a file that changes after all the others.
func writePlainFiles(dir string, files map[string]file) error {
	if err := makeDir(dir, 0o755); err != nil {
		return err
	}

	root, err := os.OpenRoot(dir)
	if err != nil {
		return err
	}
	defer root.Close()

	// This comes first, since a file may take the name of a directory.
	if err := removeOtherFiles(root, files); err != nil {
		return fmt.Errorf("removing its old files in %s: %w", dir, err)
	}

	for name, f := range files {
		if err := replaceFile(root, name, f.data); err != nil {
			return fmt.Errorf("writing its files in %s: %w", dir, err)
		}
	}

	return replaceFile(root, dataLink, []byte(nameVersion(files)))
}

// removeOtherFiles leaves only dataLink, the files, and the directories above those.
func removeOtherFiles(root *os.Root, files map[string]file) error {
	wanted := map[string]fs.FileMode{".": fs.ModeDir, dataLink: 0}
	for name := range files {
		name = path.Clean(name)
		wanted[name] = 0
		for dir := path.Dir(name); dir != "." && dir != "/"; dir = path.Dir(dir) {
			wanted[dir] = fs.ModeDir
		}
	}

	return fs.WalkDir(root.FS(), ".", func(name string, entry fs.DirEntry, err error) error {
		if kind, isWanted := wanted[name]; err != nil || isWanted && kind == entry.Type() {
			return err
		}

		err = platform.RetryWhileInUse(func() error { return root.RemoveAll(name) })
		if err == nil && entry.IsDir() {
			return fs.SkipDir
		}
		return err
	})
}

// replaceFile does nothing if the file has the data already.
func replaceFile(root *os.Root, name string, data []byte) error {
	const draft = dataLink + "_tmp"

	if present, err := root.ReadFile(name); err == nil && bytes.Equal(present, data) {
		return nil
	}
	if err := root.MkdirAll(path.Dir(name), 0o755); err != nil {
		return err
	}

	err := root.WriteFile(draft, data, 0o644)
	if err == nil {
		err = platform.RetryWhileInUse(func() error { return root.Rename(draft, name) })
	}

	if err != nil {
		return errors.Join(err, root.RemoveAll(draft))
	}
	return nil
}
