package filecopy

import (
	"cmp"
	"context"
	"errors"
	"io"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"strings"
	"syscall"
	"time"
)

// Dir returns the tree of a plain directory, on any system. As in a container, an absolute link begins at that
// directory, and ".." ends there. The tree has this process's rights.
func Dir(root *os.Root) FullTree { return dirTree{root} }

// dirTree follows links itself, only to give them that meaning. It is os.Root that keeps each call inside, except
// for extended attributes, which it lacks.
type dirTree struct{ root *os.Root }

// resolve returns a path for os.Root without links. The file must exist.
func (t dirTree) resolve(name string) (string, error) {
	for range maxLinks {
		next, hasLinks, err := t.expandFirstLink(name)
		if err != nil || !hasLinks {
			return "." + next, err
		}
		name = next
	}

	return "", syscall.ELOOP
}

// expandFirstLink replaces the first link in a path with its target. It cleans a path that has none.
func (t dirTree) expandFirstLink(name string) (_ string, found bool, _ error) {
	dir, err := t.root.OpenRoot(".")
	if err != nil {
		return "", false, err
	}
	defer func() { dir.Close() }()

	reached, elements := "/", strings.Split(name, "/")
	for i, element := range elements {
		parent, step, rest := dir, cmp.Or(element, "."), elements[i+1:]
		if element == ".." {
			parent, step = t.root, "."+path.Dir(reached)
		}

		info, err := parent.Lstat(step)
		switch {
		case err != nil:
			return "", false, err
		case info.Mode().Type() == fs.ModeSymlink:
			target, err := parent.Readlink(step)
			expanded := followLink(reached, filepath.ToSlash(target))
			return strings.Join(append([]string{expanded}, rest...), "/"), true, err
		case len(rest) > 0 && !info.IsDir():
			return "", false, syscall.ENOTDIR
		case len(rest) > 0:
			next, err := parent.OpenRoot(step)
			if err != nil {
				return "", false, err
			}
			dir.Close()
			dir = next
		}

		reached = path.Join(reached, element)
	}

	return reached, false, nil
}

// at calls use with the path for os.Root of a file that need not exist, and may be a link.
func (t dirTree) at(name string, use func(string) error) error {
	dir, last := Split(name)
	resolved, err := t.resolve(dir + "/")
	if err != nil {
		return err
	}
	return use("." + path.Join("/", resolved, last))
}

func (t dirTree) atBoth(from, to string, use func(from, to string) error) error {
	return t.at(from, func(from string) error {
		return t.at(to, func(to string) error { return use(from, to) })
	})
}

func (t dirTree) Stat(name string) (fs.FileInfo, error) {
	resolved, err := t.resolve(name)
	if err != nil {
		return nil, err
	}
	return t.root.Stat(resolved)
}

func (t dirTree) Lstat(name string) (info fs.FileInfo, err error) {
	err = t.at(name, func(name string) error {
		info, err = t.root.Lstat(name)
		return err
	})
	return info, err
}

func (t dirTree) Readlink(name string) (target string, err error) {
	err = t.at(name, func(name string) error {
		target, err = t.root.Readlink(name)
		return err
	})
	return filepath.ToSlash(target), err
}

func (t dirTree) Open(name string) (*os.File, error) {
	resolved, err := t.resolve(name)
	if err != nil {
		return nil, err
	}

	if info, err := t.root.Stat(resolved); err == nil && !info.IsDir() && !info.Mode().IsRegular() {
		return nil, ErrSpecial
	}

	return t.root.Open(resolved)
}

// Describe gives each file to root.
func (t dirTree) Describe(name string, followsLink bool) (e Entry, err error) {
	if followsLink {
		e.FileInfo, err = t.Stat(name)
	} else {
		e.FileInfo, err = t.Lstat(name)
	}
	if err != nil {
		return e, err
	}

	if e.Mode().Type() == fs.ModeSymlink {
		e.Target, err = t.Readlink(name)
		return e, err
	}

	resolved, err := t.resolve(name)
	if err != nil {
		return e, err
	}

	e.Extended = ReadExtended(filepath.Join(t.root.Name(), resolved))
	return e, nil
}

func (t dirTree) Create(name string, content io.Reader, with Attributes) error {
	return t.at(name, func(name string) error {
		f, err := t.root.OpenFile(name, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
		if err != nil {
			return err
		}

		_, err = io.Copy(struct{ io.Writer }{f}, content)
		if err := errors.Join(err, f.Close()); err != nil {
			return err
		}

		return t.apply(name, with)
	})
}

func (t dirTree) Mkdir(name string, mode fs.FileMode) error {
	return t.at(name, func(name string) error { return t.root.Mkdir(name, mode) })
}

func (t dirTree) Symlink(target, name string) error {
	return t.at(name, func(name string) error { return t.root.Symlink(target, name) })
}

func (t dirTree) Link(existing, name string) error { return t.atBoth(existing, name, t.root.Link) }

func (t dirTree) CheckReplace(string) error { return nil }

// Rename treats a directory at the new path as Linux does. Package os would refuse each.
func (t dirTree) Rename(from, to string) error {
	return t.atBoth(from, to, func(from, to string) error {
		moved, err := t.root.Lstat(from)
		if err != nil || from == to {
			return err
		}

		switch replaced, err := t.root.Lstat(to); {
		case err != nil || !replaced.IsDir():
		case !moved.IsDir():
			return syscall.EISDIR
		case strings.HasPrefix(to, from+"/"):
			return syscall.EINVAL
		default:
			_ = t.root.Remove(to) // if it is not empty, Rename says so
		}

		return t.root.Rename(from, to)
	})
}

func (t dirTree) Remove(name string) error { return t.at(name, t.root.Remove) }

func (t dirTree) CheckRemove(string) error { return nil }

func (t dirTree) RemoveAll(_ context.Context, name string) error { return t.at(name, t.root.RemoveAll) }

func (t dirTree) SetAttributes(name string, to Attributes) error {
	resolved, err := t.resolve(name)
	if err != nil {
		return err
	}
	return t.apply(resolved, to)
}

func (t dirTree) apply(resolved string, a Attributes) error {
	if err := t.root.Chtimes(resolved, time.Time{}, a.Modified); err != nil {
		return err
	}
	if err := WriteExtended(filepath.Join(t.root.Name(), resolved), a.Extended); err != nil {
		return err
	}
	return t.root.Chmod(resolved, a.Mode)
}
