package copier

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"

	"golang.org/x/sys/unix"

	"github.com/clusterparts/clusterparts/cluster/session"
)

const (
	// maxRemovalDepth is as deep as a path can reach. Each level holds a descriptor.
	maxRemovalDepth = unix.PathMax / 2
	// maxRemovalPasses bounds the work on a directory that the container keeps filling.
	maxRemovalPasses = 3
)

func (t *rootTree) CheckRemove(path string) error {
	return t.inParent(path, func(dir place, name string) error {
		if _, err := t.inspectEntry(dir, name); err != nil {
			return err
		}

		err := unix.Faccessat2(dir.fd(), ".", unix.W_OK, unix.AT_EACCESS)
		if errors.Is(err, unix.ENOSYS) { // before Linux 5.8
			return nil
		}
		return err
	})
}

// RemoveAll descends by descriptors, so a directory that becomes a link meanwhile leads it nowhere else.
func (t *rootTree) RemoveAll(ctx context.Context, path string) error {
	return t.inParent(path, func(dir place, name string) error { return t.removeEntry(ctx, dir, name, 1) })
}

func (t *rootTree) removeEntry(ctx context.Context, dir place, name string, level int) error {
	if level > maxRemovalDepth {
		return fmt.Errorf("it is more than %d levels deep: %w", maxRemovalDepth, session.ErrLimit)
	}

	for pass := 0; ctx.Err() == nil; pass++ {
		err := t.unlink(dir, name)
		if errors.Is(err, unix.ENOENT) {
			return nil
		}
		if !errors.Is(err, os.ErrExist) || pass == maxRemovalPasses {
			return err
		}

		if err := t.removeContent(ctx, dir, name, level); err != nil && !errors.Is(err, unix.ENOENT) {
			return err
		}
	}

	return ctx.Err()
}

// unlink removes a file, a link or an empty directory.
func (t *rootTree) unlink(dir place, name string) error {
	isOwn, err := t.inspectEntry(dir, name)
	if err != nil {
		return err
	}
	if err := t.turn.proceed(isOwn); err != nil {
		return err
	}

	err = unix.Unlinkat(dir.fd(), name, 0)
	if errors.Is(err, unix.EISDIR) {
		return unix.Unlinkat(dir.fd(), name, unix.AT_REMOVEDIR)
	}
	return err
}

func (t *rootTree) removeContent(ctx context.Context, parent place, name string, level int) error {
	dir, err := openEntry(parent, name, unix.O_RDONLY|unix.O_DIRECTORY)
	if err != nil {
		return err
	}
	defer dir.Close()

	for {
		children, err := dir.Readdirnames(32)
		if errors.Is(err, io.EOF) {
			return nil
		} else if err != nil {
			return err
		}

		for _, child := range children {
			if err := t.removeEntry(ctx, place{File: dir}, child, level+1); err != nil {
				return err
			}
		}
	}
}
