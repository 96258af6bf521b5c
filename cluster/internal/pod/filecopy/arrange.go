package filecopy

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"strings"
	"syscall"

	"github.com/clusterparts/clusterparts/cluster/session"
	"github.com/clusterparts/clusterparts/internal/platform"
)

// maxMovedBytes bounds a Rename that has to copy.
const maxMovedBytes = 1 << 30

func (c calls) mkdir(ctx context.Context, dir string, _ session.FileOptions) error {
	err := writeWhole(ctx, c.tree, func(s *staging) error {
		if err := s.makeDirs("/"+strings.Trim(dir, "/"), 0o755); err != nil {
			return err
		}
		if len(s.made) == 0 {
			return syscall.EEXIST
		}
		return nil
	})

	return fileError("making the directory", dir, err)
}

func (c calls) removeAll(ctx context.Context, path string, _ session.FileOptions) error {
	place, err := c.findEntry(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	} else if err != nil {
		return fileError("removing", path, err)
	}

	return fileError("removing", path, c.tree.RemoveAll(ctx, place))
}

// findEntry returns a path that ends with a name in a directory, also with fs.ErrNotExist.
func (c calls) findEntry(path string) (string, error) {
	place := strings.TrimRight(path, "/")
	if _, name := Split(place); !IsPlainName(name) {
		return "", fmt.Errorf("the path must end with a name: %w", fs.ErrInvalid)
	}

	_, err := c.tree.Lstat(place)
	return place, missingBelowFile(err)
}

func (c calls) rename(ctx context.Context, fromPath, toPath string, _ session.FileOptions) error {
	from, err := c.findEntry(fromPath)
	if err != nil {
		return fileError("moving", fromPath, err)
	}

	to, err := c.findEntry(toPath)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fileError("moving to", toPath, err)
	}

	err = writeWhole(ctx, c.tree, func(s *staging) error {
		dir, _ := Split(to)
		if err := s.makeDirs(dir, 0o755); err != nil {
			return err
		}

		err := c.tree.Rename(from, to)
		if platform.IsCrossDevice(err) {
			return c.moveByCopy(ctx, from, to)
		}
		return err
	})

	return fileError(fmt.Sprintf("moving %.300s to", fromPath), toPath, err)
}

func (c calls) moveByCopy(ctx context.Context, from, to string) error {
	dir, _ := Split(to)
	temporary := join(dir, temporaryName())
	defer c.tree.RemoveAll(context.WithoutCancel(ctx), temporary) //nolint:errcheck // only after another error

	m := &mover{tree: c.tree}
	if err := m.copyEntry(ctx, from, temporary, ""); err != nil {
		return err
	}

	// Two mounts can show one file. To remove the original would then remove the copy.
	if c.isSameFile(from, to) {
		return nil
	}
	if err := c.tree.Rename(temporary, to); err != nil {
		return err
	}

	return c.tree.RemoveAll(context.WithoutCancel(ctx), from)
}

func (c calls) isSameFile(a, b string) bool {
	first, firstErr := c.tree.Lstat(a)
	second, secondErr := c.tree.Lstat(b)
	return firstErr == nil && secondErr == nil && os.SameFile(first, second)
}

// mover copies what the kernel cannot rename.
type mover struct {
	tree  FullTree
	names nameBudget
	bytes int64
}

// copyEntry refuses what could not be removed afterwards. below is the path from the top of the copy.
func (m *mover) copyEntry(ctx context.Context, from, to, below string) error {
	if err := errors.Join(ctx.Err(), CheckDepth(below), m.tree.CheckRemove(from)); err != nil {
		return err
	}

	e, err := m.tree.Describe(from, false)
	if err != nil {
		return err
	}

	kept := Attributes{Mode: e.Mode().Perm(), Modified: e.ModTime(), Owner: &e.Owner, Extended: e.Extended}
	switch e.Mode().Type() {
	case fs.ModeSymlink:
		return m.tree.Symlink(e.Target, to)
	case fs.ModeDir:
		return m.copyDir(ctx, from, to, below, kept)
	}

	return m.copyFile(from, to, kept)
}

func (m *mover) copyDir(ctx context.Context, from, to, below string, kept Attributes) error {
	if err := m.tree.Mkdir(to, 0o700); err != nil {
		return err
	}

	children, err := m.names.listPlace(m.tree, from)
	if err != nil {
		return err
	}

	for _, child := range children {
		if err := m.copyEntry(ctx, join(from, child), join(to, child), join(below, child)); err != nil {
			return err
		}
	}

	return m.tree.SetAttributes(to, kept)
}

func (m *mover) copyFile(from, to string, kept Attributes) error {
	f, info, err := openWithInfo(m.tree, from)
	if err != nil {
		return err
	}
	defer f.Close()

	if info.Size() > maxMovedBytes-m.bytes {
		return fmt.Errorf("it must be copied, and has more than %d bytes: %w", maxMovedBytes, session.ErrLimit)
	}
	m.bytes += info.Size()

	return m.tree.Create(to, io.LimitReader(f, info.Size()), kept)
}
