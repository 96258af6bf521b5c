package image

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/clusterparts/clusterparts/cluster/container/internal/blobshare"
)

// A pack is a stream of changes in the form of overlayfs. Unlike a layer's tar file it can hold any tree, in a size
// that follows the blocks on disk: it has no paths, and no holes.
//
// Each entry is a message of package blobshare. The extents of a regular file follow its entry, each with its data, up
// to an empty one. An entry for a directory enters that, and one without a name leaves it. The last leaves the root.

// packEntry is a file, the beginning of a directory, or its end. The end has the directory's attributes.
type packEntry struct {
	Name     []byte `json:"name,omitempty"`
	Mode     uint32 `json:"mode,omitempty"` // with the kind; unix.S_IFCHR is a whiteout
	IsOpaque bool   `json:"opaque,omitempty"`
	// Link numbers the files with several names, from 1. A further name has Link, and no Mode.
	Link int64 `json:"link,omitempty"`

	UID     uint32      `json:"uid,omitempty"`
	GID     uint32      `json:"gid,omitempty"`
	Seconds int64       `json:"s,omitempty"` // of the last modification
	Nanos   int64       `json:"ns,omitempty"`
	Xattrs  [][2][]byte `json:"xattrs,omitempty"` // names and values
	Size    int64       `json:"size,omitempty"`
	Target  []byte      `json:"target,omitempty"` // of a symbolic link
}

type packExtent struct{ Offset, Length int64 }

// packSize is the length of a pack, and the most that its files take on ext4.
type packSize struct{ Length, Bytes, Inodes int64 }

const (
	// maxOpenDepth bounds the descriptors of a packer, since a container can nest directories without end.
	maxOpenDepth = 64
	// maxPackedXattrBytes of one file keep an entry within a message. Of the usual file systems only XFS holds more.
	maxPackedXattrBytes = 128 << 10
)

// packer is one pass over changes.
type packer struct {
	changes
	out    io.Writer // nil in a pass that only measures
	size   packSize
	lower  view // the root of all layers but the highest
	links  map[[2]uint64]int64
	depth  int
	buffer []byte
}

// pack is like walk, but writes a pack.
func (c changes) pack(ctx context.Context, to io.Writer) (packSize, error) {
	all, err := openView(slices.Concat(c.base, c.layers), c.owners)
	if err != nil {
		return packSize{}, err
	}
	defer all.close()

	p := &packer{changes: c, out: to, lower: all.withoutHighest(), links: map[[2]uint64]int64{}}
	p.buffer = make([]byte, 256<<10)

	top, base := all.split(len(c.layers))
	if err := p.addChildren(ctx, top, base); err != nil {
		return packSize{}, err
	}

	err = blobshare.WriteMessage(p, packEntry{})
	return p.size, err
}

func (p *packer) Write(data []byte) (int, error) {
	if err := p.count(int64(len(data))); err != nil {
		return 0, err
	}
	if p.out == nil {
		return len(data), nil
	}
	return p.out.Write(data)
}

func (p *packer) count(length int64) error {
	p.size.Length += length
	return p.limit.take(length)
}

func (p *packer) addChildren(ctx context.Context, top, base view) error {
	var dirs []string // they come last, since top may be closed meanwhile
	err := top.visit(func(name string) error {
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}

		n, err := top.find(name)
		if n == nil {
			return err
		}
		defer n.Close()

		p.size.Bytes += 3 * int64(12+len(name)) // the blocks of a large directory may be half empty
		if n.kind() == unix.S_IFDIR {
			dirs = append(dirs, name)
			return nil
		}

		return p.addFile(ctx, n, base, name)
	})

	for i := 0; i < len(dirs) && err == nil; i++ {
		err = p.addDirectory(ctx, top, base, dirs[i])
	}

	return err
}

func (p *packer) describe(n *inode) (packEntry, error) {
	e := packEntry{Mode: n.stat.Mode, UID: p.innerID(n.stat.Uid), GID: p.innerID(n.stat.Gid)}
	e.Seconds, e.Nanos = n.stat.Mtim.Unix()
	p.size.Inodes++

	switch n.kind() {
	case unix.S_IFIFO:
		return e, nil
	case unix.S_IFLNK:
		target, err := n.readLink()
		e.Target = []byte(target)
		if len(target) >= 60 { // a shorter one lies in the inode
			p.size.Bytes += blockBytes
		}
		return e, err
	}

	total := 0
	err := p.visitXattrs(n, p.buffer, func(name string, value []byte) error {
		total += len(name) + len(value)
		if total <= maxPackedXattrBytes {
			e.Xattrs = append(e.Xattrs, [2][]byte{[]byte(name), slices.Clone(value)})
		}
		return nil
	})
	if total > 0 {
		p.size.Bytes += blockBytes
	}

	return e, err
}

func (p *packer) addFile(ctx context.Context, n *inode, base view, name string) error {
	// As in a layer, sockets and devices only hide what the base has.
	if kind := n.kind(); kind == unix.S_IFCHR || kind == unix.S_IFBLK || kind == unix.S_IFSOCK {
		if isInBase, err := base.shows(name); !isInBase {
			return err
		}
		p.size.Inodes++
		return blobshare.WriteMessage(p, packEntry{Name: []byte(name), Mode: unix.S_IFCHR})
	}

	key := [2]uint64{uint64(n.stat.Dev), n.stat.Ino} //nolint:unconvert // its type varies
	if link := p.links[key]; link != 0 {
		return blobshare.WriteMessage(p, packEntry{Name: []byte(name), Link: link})
	}

	e, err := p.describe(n)
	if err != nil {
		return err
	}

	e.Name = []byte(name)
	if n.stat.Nlink > 1 {
		e.Link = int64(len(p.links)) + 1
		p.links[key] = e.Link
		p.size.Bytes += 64 // see packReader.links
	}
	if n.kind() != unix.S_IFREG {
		return blobshare.WriteMessage(p, e)
	}

	e.Size = n.stat.Size
	if err := blobshare.WriteMessage(p, e); err != nil {
		return err
	}

	return p.addExtents(ctx, n)
}

func (p *packer) addExtents(ctx context.Context, n *inode) error {
	file, err := os.Open(n.procPath())
	if err != nil {
		return errors.Unwrap(err) // that path tells nobody anything
	}
	defer file.Close()

	for count, at := 0, int64(0); ; count++ {
		extent, err := findExtent(file, at, n.stat.Size)
		if err == nil {
			err = binary.Write(p, binary.BigEndian, extent)
		}
		if err != nil || extent.Length == 0 {
			return err
		}

		p.size.Bytes += (extent.Length + blockBytes - 1) / blockBytes * blockBytes
		if count%128 == 4 { // an inode lists four extents, and a block at least 128
			p.size.Bytes += blockBytes
		}

		if p.out == nil {
			err = p.count(extent.Length)
		} else {
			err = copyExactly(p, contextReader{ctx, io.NewSectionReader(file, extent.Offset, extent.Length)},
				extent.Length, p.buffer)
		}
		if err != nil {
			return err
		}

		at = extent.Offset + extent.Length
	}
}

// findExtent returns the first data of a file from an offset on, or the zero value.
func findExtent(file *os.File, from, size int64) (packExtent, error) {
	if from >= size {
		return packExtent{}, nil
	}

	start, err := file.Seek(from, unix.SEEK_DATA)
	if errors.Is(err, unix.ENXIO) || err == nil && start >= size {
		return packExtent{}, nil
	} else if err != nil {
		return packExtent{}, err
	}

	end, err := file.Seek(start, unix.SEEK_HOLE)
	return packExtent{start, min(end, size) - start}, err
}

func copyExactly(to io.Writer, from io.Reader, length int64, buffer []byte) error {
	copied, err := io.CopyBuffer(to, io.LimitReader(from, length), buffer)
	if err == nil && copied < length {
		return io.ErrUnexpectedEOF
	}
	return err
}

func (p *packer) addDirectory(ctx context.Context, parent, parentInBase view, name string) error {
	n, err := parent.find(name)
	if n == nil {
		return err
	}

	end, err := p.describe(n)
	n.Close()
	if err != nil {
		return err
	}

	top, err := p.lower.enterRenamed(parent, parentInBase, name)
	if err != nil {
		return err
	}
	defer top.close()

	var base view
	if !top.isOpaque {
		base, err = parentInBase.enter(name)
		if err != nil {
			return err
		}
		defer base.close()
	}

	p.size.Bytes += blockBytes
	begin := packEntry{Name: []byte(name), Mode: unix.S_IFDIR, IsOpaque: top.isOpaque}
	if err := blobshare.WriteMessage(p, begin); err != nil {
		return err
	}
	if err := p.descend(ctx, parent, top, base); err != nil {
		return err
	}

	return blobshare.WriteMessage(p, end)
}

// descend is addChildren. It closes a deep parent meanwhile.
func (p *packer) descend(ctx context.Context, parent, top, base view) error {
	p.depth++
	defer func() { p.depth-- }()

	if p.depth <= maxOpenDepth || len(parent.dirs) != 1 || len(top.dirs) == 0 {
		return p.addChildren(ctx, top, base)
	}

	before, err := parent.dirs[0].Stat()
	if err != nil {
		return err
	}

	parent.close()
	if err := p.addChildren(ctx, top, base); err != nil {
		return err
	}

	reopened, err := openIn(top.dirs[0], "..", unix.O_DIRECTORY)
	if err != nil {
		return err
	}

	parent.dirs[0] = reopened
	if after, _ := reopened.Stat(); !os.SameFile(before, after) {
		return fmt.Errorf("the directory %s was moved while it was read", printable(top.dirs[0].Name()))
	}

	return nil
}
