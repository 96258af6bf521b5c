package image

import (
	"archive/tar"
	"context"
	"errors"
	"io"
	"io/fs"
	"os"
	"path"
	"slices"
	"time"

	"golang.org/x/sys/unix"
)

const (
	// entryBytes is what a name counts beside its content: at least its headers and their padding.
	entryBytes = 2048
	// maxPathBytes leaves room for the directory of the store that unpacks the layer.
	maxPathBytes = 3072
)

// changeWalker is one pass over changes.
type changeWalker struct {
	changes
	left   allowance
	filter *entryFilter // refuses what no store would unpack
	out    *tar.Writer  // nil in a pass that only measures
	buffer []byte
	lower  view // the root of all layers but the highest

	holes, filledHoles int64 // see countHoles

	// isMountPoint has the mount points, and with false the directories above them.
	isMountPoint map[string]bool
	firstNames   map[[2]uint64]string // of the files with several, by device and inode
}

// walk returns the size of the changes. Unless to is nil, walk also writes them as a layer.
func (c changes) walk(ctx context.Context, to io.Writer) (bytes int64, err error) {
	w := &changeWalker{
		changes:    c,
		left:       c.limit,
		filter:     newEntryFilter(c.owners, allowance{1 << 62, c.limit.exceeded}),
		buffer:     make([]byte, 256<<10),
		firstNames: map[[2]uint64]string{},
	}
	if to != nil {
		w.out = tar.NewWriter(to)
	}

	all, err := openView(slices.Concat(c.base, c.layers), c.owners)
	if err != nil {
		return 0, err
	}
	defer all.close()

	top, base := all.split(len(c.layers))
	w.lower = all.withoutHighest()
	w.findMountPoints(all)

	err = w.addChildren(ctx, top, base, "")
	if err == nil && w.out != nil {
		err = w.out.Close()
	}

	return c.limit.bytes - w.left.bytes, err
}

func (w *changeWalker) findMountPoints(root view) {
	w.isMountPoint = map[string]bool{}
	for _, name := range w.mountPoints {
		name = root.resolve(name)
		w.isMountPoint[name] = true

		for dir := path.Dir(name); dir != "."; dir = path.Dir(dir) {
			if !w.isMountPoint[dir] {
				w.isMountPoint[dir] = false
			}
		}
	}
}

func (w *changeWalker) countName() error { return w.left.take(entryBytes) }

func (w *changeWalker) addChildren(ctx context.Context, top, base view, dir string) error {
	names, err := top.list(w.countName)
	if err != nil {
		return err
	}

	for _, name := range names {
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}

		name = path.Join(dir, name)
		err := w.addEntry(ctx, top, base, name)
		if errors.As(err, new(*fs.PathError)) {
			return err
		} else if err != nil {
			return &fs.PathError{Op: "at", Path: printable("/" + name), Err: err}
		}
	}

	return nil
}

// addEntry adds a path whose directory is top, and is base in the layers below.
func (w *changeWalker) addEntry(ctx context.Context, top, base view, name string) error {
	dir, leaf := path.Split(name)
	n, err := top.find(leaf)
	if n == nil { // a container that cannot be frozen may have removed it
		return err
	}
	defer n.Close()

	isInBase, err := base.shows(leaf)
	if err != nil {
		return err
	}

	if err := checkStandInIsFree(top, leaf); err != nil {
		return err
	}

	// A layer has no sockets and devices, but they hide what the base has, as a whiteout does.
	isAbsent := n.kind() == unix.S_IFCHR || n.kind() == unix.S_IFBLK || n.kind() == unix.S_IFSOCK
	switch {
	case isAbsent && isInBase:
		h := &tar.Header{Typeflag: tar.TypeReg, Name: withStandIns(dir) + whiteoutPrefix + withStandIns(leaf)}
		recordRealName(h, leaf)
		return w.addHeader(h)
	case isAbsent || !isInBase && w.isMadeForMounts(top, name):
		return nil
	case max(len(name), len(withStandIns(name))) > maxPathBytes:
		return tooLargef("the path has more than %d bytes", maxPathBytes)
	}

	h, err := w.describe(n, withStandIns(name))
	if err != nil {
		return err
	}

	recordRealName(h, leaf)
	if h.Typeflag == tar.TypeDir {
		return w.addDirectory(ctx, top, base, name, h)
	}

	if err := w.countHoles(h, n); err != nil {
		return err
	}
	if err := w.addHeader(h); err != nil {
		return err
	}

	return w.addContent(ctx, n, h.Size)
}

// isMadeForMounts reports whether a path is a mount point as the runtime makes them, or has nothing else. What cannot
// be read is not, and so fails later.
func (w *changeWalker) isMadeForMounts(parent view, name string) bool {
	isPoint, isOnTheWay := w.isMountPoint[name]
	if !isOnTheWay {
		return false
	}

	n, _ := parent.find(path.Base(name))
	if n == nil {
		return false
	}
	defer n.Close()

	if n.kind() != unix.S_IFDIR {
		return isPoint && n.kind() == unix.S_IFREG && n.stat.Size == 0
	}
	if !isPoint && (w.innerID(n.stat.Uid) != 0 || n.stat.Mode&0o777 != 0o755) {
		return false
	}

	dir, err := parent.enter(path.Base(name))
	if err != nil {
		return false
	}
	defer dir.close()

	if dir.readRedirect() != "" {
		return false
	}

	few := allowance{int64(len(w.isMountPoint)), ErrTooLarge}
	children, err := dir.list(func() error { return few.take(1) })
	isOwn := func(child string) bool { return !w.isMadeForMounts(dir, name+"/"+child) }
	return err == nil && !slices.ContainsFunc(children, isOwn)
}

func (w *changeWalker) describe(n *inode, name string) (h *tar.Header, err error) {
	h = &tar.Header{
		Name:    name,
		Mode:    int64(n.stat.Mode & 0o7777),
		Uid:     int(w.innerID(n.stat.Uid)),
		Gid:     int(w.innerID(n.stat.Gid)),
		ModTime: time.Unix(n.stat.Mtim.Unix()),
		Format:  tar.FormatPAX, // which keeps the fractions of a second that make compares
	}

	switch n.kind() {
	case unix.S_IFDIR:
		h.Typeflag, h.Name = tar.TypeDir, name+"/"
		h.PAXRecords, err = w.readXattrs(n)
		return h, err
	case unix.S_IFREG:
		h.Typeflag, h.Size = tar.TypeReg, n.stat.Size
		h.PAXRecords, err = w.readXattrs(n)
	case unix.S_IFLNK:
		h.Typeflag = tar.TypeSymlink
		h.Linkname, err = n.readLink()
	default:
		h.Typeflag = tar.TypeFifo
	}

	recordHoles(h, n)

	// A hard link keeps its attributes, since unpacking it sets the file's owner again, which drops capabilities.
	key := [2]uint64{uint64(n.stat.Dev), n.stat.Ino}
	if first, isSeen := w.firstNames[key]; isSeen {
		h.Typeflag, h.Linkname, h.Size = tar.TypeLink, first, 0
	} else if n.stat.Nlink > 1 {
		w.firstNames[key] = name
	}

	return h, err
}

func setRecord(h *tar.Header, key, value string) {
	if h.PAXRecords == nil {
		h.PAXRecords = map[string]string{}
	}
	h.PAXRecords[key] = value
}

func (w *changeWalker) addDirectory(ctx context.Context, parent, parentInBase view, name string, h *tar.Header) error {
	top, err := w.lower.enterRenamed(parent, parentInBase, path.Base(name))
	if err != nil {
		return err
	}
	defer top.close()

	base, err := parentInBase.enter(path.Base(name))
	if err != nil {
		return err
	}
	defer base.close()

	// A default ACL comes after the directory's files, which would inherit it when they are unpacked.
	inherited, hasDefaultACL := h.PAXRecords[xattrPrefix+defaultACLXattr]
	delete(h.PAXRecords, xattrPrefix+defaultACLXattr)
	if err := w.addHeader(h); err != nil {
		return err
	}

	if top.isOpaque && len(base.dirs) > 0 {
		base = view{}
		if err := w.addExtraHeader(&tar.Header{Typeflag: tar.TypeReg, Name: h.Name + opaqueWhiteout}); err != nil {
			return err
		}
	}

	if err := w.addChildren(ctx, top, base, name); err != nil || !hasDefaultACL {
		return err
	}

	h.PAXRecords[xattrPrefix+defaultACLXattr] = inherited
	return w.addExtraHeader(h)
}

// addExtraHeader is for an entry that no listing has counted.
func (w *changeWalker) addExtraHeader(h *tar.Header) error {
	if err := w.countName(); err != nil {
		return err
	}
	return w.addHeader(h)
}

func (w *changeWalker) addHeader(h *tar.Header) error {
	texts := len(h.Name) + len(h.Linkname)
	for key, value := range h.PAXRecords {
		texts += len(key) + len(value)
	}
	if w.left.take(h.Size) != nil || w.left.take(int64(texts)) != nil {
		return w.left.exceeded
	}

	if w.out != nil {
		return w.out.WriteHeader(h)
	}

	_, err := w.filter.admit(new(*h))
	return err
}

func (w *changeWalker) addContent(ctx context.Context, n *inode, size int64) error {
	if w.out == nil || size == 0 {
		return nil
	}

	file, err := os.Open(n.procPath())
	if err != nil {
		return errors.Unwrap(err) // that path tells nobody anything
	}
	defer file.Close()

	copied, err := io.CopyBuffer(w.out, contextReader{ctx, io.LimitReader(file, size)}, w.buffer)
	if err == nil && copied < size {
		return errors.New("the file has shrunk while it was read")
	}

	return err
}
