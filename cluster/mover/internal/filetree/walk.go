package filetree

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"slices"
)

// status is what only the system's own record of a file has.
type status struct {
	device, inode, links uint64
	uid, gid             int64
	allocated            int64 // bytes
	changed              int64 // the ctime, in nanoseconds
	isWhiteout           bool
}

// visited is an entry of a walk. The file is open only during the visit, and nil unless the entry has contents.
type visited struct {
	entry
	status status
	file   *os.File
}

type walker struct {
	root   *os.Root
	visit  func(visited) error
	device uint64
	linked map[uint64]string // by inode: the first path of a file that has several
}

// walk visits each directory before its entries, and those in the order of their names. It passes over sockets,
// devices, and what is removed or replaced meanwhile.
func walk(ctx context.Context, root *os.Root, visit func(visited) error) error {
	top, err := root.Stat(".")
	if err != nil {
		return err
	}

	w := &walker{root: root, visit: visit, device: statusOf(top).device, linked: map[uint64]string{}}
	return w.walkDirectory(ctx, root, ".")
}

func (w *walker) walkDirectory(ctx context.Context, dir *os.Root, at string) error {
	self, names, err := readDirectory(dir, at)
	if errors.Is(err, fs.ErrNotExist) && at != "." {
		return nil
	}
	if err != nil {
		return fmt.Errorf("reading the directory %q: %w", at, err)
	}

	if err := w.visit(self); err != nil {
		return err
	}

	for _, name := range names {
		if err := w.walkName(ctx, dir, name, path.Join(at, name)); err != nil {
			return err
		}
	}

	return nil
}

func readDirectory(dir *os.Root, at string) (self visited, names []string, _ error) {
	f, err := dir.Open(".")
	if err != nil {
		return self, nil, err
	}
	defer f.Close()

	info, err := f.Stat()
	if err != nil {
		return self, nil, err
	}

	self = describe(at, kindDirectory, info)
	self.Xattrs, err = readXattrs(f)
	if err != nil {
		return self, nil, err
	}

	names, err = f.Readdirnames(0)
	slices.Sort(names)
	return self, names, err
}

func describe(at string, kind byte, info fs.FileInfo) visited {
	s := statusOf(info)
	return visited{status: s, entry: entry{
		Path:    at,
		Kind:    kind,
		Mode:    info.Mode() & modeBits,
		UID:     s.uid,
		GID:     s.gid,
		Seconds: info.ModTime().Unix(),
		Nanos:   int64(info.ModTime().Nanosecond()),
	}}
}

func (w *walker) walkName(ctx context.Context, dir *os.Root, name, at string) error {
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	if len(at) > maxPathBytes {
		return fmt.Errorf("the path %.200q has more than %d bytes", at, maxPathBytes)
	}

	// All further steps go by this handle, so the name cannot be made to lead to a device meanwhile.
	handle, err := openHandle(dir, name)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("opening %q: %w", at, err)
	}
	defer handle.Close()

	info, err := handle.Stat()
	if err != nil {
		return fmt.Errorf("opening %q: %w", at, err)
	}

	switch s := statusOf(info); {
	case info.IsDir() && s.device != w.device:
		return fmt.Errorf("another file system is mounted at %q", at)
	case info.IsDir():
		return w.enterDirectory(ctx, handle, at)
	case info.Mode().IsRegular():
		return w.visitFile(handle, at, info)
	case info.Mode().Type() == fs.ModeSymlink:
		return w.visitSymlink(handle, at, info)
	case info.Mode().Type() == fs.ModeNamedPipe:
		return w.visit(describe(at, kindFIFO, info))
	case s.isWhiteout:
		return w.visit(describe(at, kindWhiteout, info))
	}

	return nil
}

func (w *walker) enterDirectory(ctx context.Context, handle *os.File, at string) error {
	dir, err := os.OpenRoot(pathOfHandle(handle))
	if err != nil {
		return fmt.Errorf("opening %q: %w", at, err)
	}
	defer dir.Close()

	return w.walkDirectory(ctx, dir, at)
}

func (w *walker) visitFile(handle *os.File, at string, info fs.FileInfo) error {
	v := describe(at, kindFile, info)

	// A pod may remove a file that was visited, and a new file may get its inode. Then the first name is gone.
	first, isLinked := w.linked[v.status.inode]
	if isLinked && w.leadsTo(first, info) {
		return w.visit(visited{entry: entry{Path: at, Kind: kindHardLink, Target: first}})
	}
	if v.status.links > 1 {
		w.linked[v.status.inode] = at
	}

	f, err := os.Open(pathOfHandle(handle))
	if err != nil {
		return fmt.Errorf("opening %q: %w", at, err)
	}
	defer f.Close()

	v.Size, v.file = info.Size(), f
	v.Xattrs, err = readXattrs(f)
	if err != nil {
		return fmt.Errorf("reading the extended attributes of %q: %w", at, err)
	}

	return w.visit(v)
}

func (w *walker) leadsTo(at string, file fs.FileInfo) bool {
	info, err := w.root.Lstat(at)
	return err == nil && os.SameFile(info, file)
}

func (w *walker) visitSymlink(handle *os.File, at string, info fs.FileInfo) (err error) {
	v := describe(at, kindSymlink, info)
	v.Mode = 0

	v.Target, err = readLink(handle)
	if err != nil {
		return fmt.Errorf("reading the link %q: %w", at, err)
	}

	return w.visit(v)
}
