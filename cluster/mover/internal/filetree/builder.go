package filetree

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"time"
)

// builder makes a tree equal to a sequence of entries, and keeps what an earlier attempt has got right. Nobody else may
// write to the tree.
type builder struct {
	root    *os.Root
	top     *os.File
	reserve int64 // bytes that must stay free on the disk

	added  map[pathKey]added
	shared map[uint64]bool // the inodes with several names that an entry has taken
	buffer []byte          // of chunkSize
}

// pathKey stands for a path, so that long names take no memory.
type pathKey [16]byte

func keyOf(name string) pathKey {
	sum := sha256.Sum256([]byte(name))
	return pathKey(sum[:16])
}

// added has what a directory gets only at the end, since adding its entries would undo it or be prevented by it.
type added struct {
	kind           byte
	mode           fs.FileMode
	seconds, nanos int64
}

func newBuilder(root *os.Root, reserve int64) (*builder, error) {
	top, err := root.Open(".")
	if err != nil {
		return nil, err
	}

	return &builder{
		root:    root,
		top:     top,
		reserve: reserve,
		added:   map[pathKey]added{},
		shared:  map[uint64]bool{},
		buffer:  make([]byte, chunkSize),
	}, nil
}

func (b *builder) close() { b.top.Close() }

func (b *builder) kindAt(name string) (kind byte, exists bool) {
	a, exists := b.added[keyOf(name)]
	return a.kind, exists
}

// checkRoom is repeated as the tree grows, since the sender may have more than it has announced.
func (b *builder) checkRoom(more Usage) error {
	disk, err := readDisk(b.top)
	if err != nil {
		return err
	}
	return disk.CheckRoom(more, b.reserve)
}

// add makes an entry. For a regular file it returns the contents, which the caller must fill and finish, or close.
func (b *builder) add(e entry) (c *contents, err error) {
	if err := b.checkPosition(e); err != nil {
		return nil, err
	}

	present, err := b.root.Lstat(e.Path)
	if errors.Is(err, fs.ErrNotExist) {
		err = b.checkRoom(Usage{})
	}
	if err != nil {
		return nil, err
	}

	switch e.Kind {
	case kindFile:
		c, err = b.addFile(e, present)
	case kindDirectory:
		err = b.addDirectory(e, present)
	default:
		err = b.addOther(e)
	}

	if err != nil {
		return nil, fmt.Errorf("making %.200q: %w", e.Path, err)
	}

	b.added[keyOf(e.Path)] = added{kind: e.Kind, mode: e.Mode, seconds: e.Seconds, nanos: e.Nanos}
	return c, nil
}

// checkPosition sees to it that no path leads through a link: each parent is a directory that the builder has made,
// and stays one.
func (b *builder) checkPosition(e entry) error {
	if err := e.validate(); err != nil {
		return err
	}

	earlier, isRepeated := b.kindAt(e.Path)
	parent, _ := b.kindAt(path.Dir(e.Path))
	target, _ := b.kindAt(e.Target)

	switch {
	case isRepeated && (earlier != kindDirectory || e.Kind != kindDirectory):
		return fmt.Errorf("%w: %.200q comes twice", ErrDamaged, e.Path)
	case e.Path != "." && parent != kindDirectory:
		return fmt.Errorf("%w: %.200q is in no directory", ErrDamaged, e.Path)
	case e.Kind == kindHardLink && target != kindFile:
		return fmt.Errorf("%w: %.200q is a hard link to no file", ErrDamaged, e.Path)
	}

	return nil
}

// addDirectory gets nil for present if nothing is at the path, and so does addFile.
func (b *builder) addDirectory(e entry, present fs.FileInfo) error {
	if present == nil || !present.IsDir() {
		if err := b.remove(e.Path); err != nil {
			return err
		}
		if err := b.root.Mkdir(e.Path, 0o700); err != nil {
			return err
		}
	}

	if err := b.root.Chmod(e.Path, 0o700); err != nil {
		return err
	}

	dir, err := b.root.Open(e.Path)
	if err != nil {
		return err
	}
	defer dir.Close()

	if err := setOwnerAndXattrs(dir, e); err != nil {
		return err
	}

	return dir.Chmod(0o700) // an ACL changes the mode
}

func (b *builder) addFile(e entry, present fs.FileInfo) (*contents, error) {
	var err error
	if present != nil && present.Mode().IsRegular() && b.takeInode(statusOf(present)) {
		err = b.root.Chmod(e.Path, 0o600)
	} else {
		err = b.remove(e.Path)
	}

	if err != nil {
		return nil, err
	}

	f, err := b.root.OpenFile(e.Path, os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return nil, err
	}

	if err := f.Truncate(e.Size); err != nil {
		f.Close()
		return nil, err
	}

	return &contents{builder: b, entry: e, file: f}, nil
}

// takeInode reports whether a file of an earlier attempt may be reused. Its other names may be other files by now.
func (b *builder) takeInode(s status) bool {
	if b.shared[s.inode] {
		return false
	}
	if s.links > 1 {
		b.shared[s.inode] = true
	}
	return true
}

func (b *builder) addOther(e entry) error {
	err := b.remove(e.Path)
	if err != nil {
		return err
	}

	switch e.Kind {
	case kindHardLink:
		return b.root.Link(e.Target, e.Path)
	case kindSymlink:
		err = b.root.Symlink(e.Target, e.Path)
	case kindFIFO, kindWhiteout:
		err = b.inParent(e.Path, func(dir *os.File, name string) error { return makeSpecial(dir, name, e.Kind) })
	default:
		err = fmt.Errorf("%w: it is of the unknown kind %q", ErrDamaged, e.Kind)
	}

	if err != nil {
		return err
	}
	if err := b.root.Lchown(e.Path, int(e.UID), int(e.GID)); err != nil {
		return err
	}

	if e.Kind != kindSymlink {
		if err := b.root.Chmod(e.Path, e.Mode); err != nil {
			return err
		}
	}

	return b.setTime(e.Path, e.Seconds, e.Nanos)
}

// setOwnerAndXattrs comes before the mode is set, since a new owner clears the set-ID bits and the capabilities.
func setOwnerAndXattrs(f *os.File, e entry) error {
	if err := f.Chown(int(e.UID), int(e.GID)); err != nil {
		return err
	}
	return writeXattrs(f, e.Xattrs)
}

func (b *builder) inParent(at string, f func(dir *os.File, name string) error) error {
	dir, err := b.root.Open(path.Dir(at))
	if err != nil {
		return err
	}
	defer dir.Close()

	return f(dir, path.Base(at))
}

func (b *builder) setTime(at string, seconds, nanos int64) error {
	return b.inParent(at, func(dir *os.File, name string) error {
		return setTime(dir, name, time.Unix(seconds, nanos))
	})
}

// remove also removes directories that their owner may not write to.
func (b *builder) remove(at string) error {
	info, err := b.root.Lstat(at)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}

	if info.IsDir() {
		if err := b.root.Chmod(at, 0o700); err != nil {
			return err
		}
		if err := b.forEachIn(at, b.remove); err != nil {
			return err
		}
	}

	return b.root.Remove(at)
}

func (b *builder) forEachIn(at string, f func(child string) error) error {
	dir, err := b.root.Open(at)
	if err != nil {
		return err
	}

	names, err := dir.Readdirnames(0)
	dir.Close()
	if err != nil {
		return err
	}

	for _, name := range names {
		if err := f(path.Join(at, name)); err != nil {
			return err
		}
	}

	return nil
}

// finish removes what was not added, completes the directories, and syncs the tree.
func (b *builder) finish() error {
	if _, hasTop := b.kindAt("."); !hasTop {
		return fmt.Errorf("%w: it has no directory", ErrDamaged)
	}

	if err := b.finishPath("."); err != nil {
		return fmt.Errorf("completing the directories: %w", err)
	}

	return syncDisk(b.top)
}

func (b *builder) finishPath(at string) error {
	a, exists := b.added[keyOf(at)]
	if !exists {
		return b.remove(at)
	}
	if a.kind != kindDirectory {
		return nil
	}

	if err := b.forEachIn(at, b.finishPath); err != nil {
		return err
	}
	if err := b.setTime(at, a.seconds, a.nanos); err != nil {
		return err
	}

	return b.root.Chmod(at, a.mode)
}
