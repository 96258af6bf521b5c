package image

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/clusterparts/clusterparts/cluster/container/internal/blobshare"
)

// packReader writes the files of a pack into a writable layer. Any image can bring a pack, so nothing in it is trusted:
// each name is made anew, in a directory that the reader has made.
type packReader struct {
	in          io.Reader
	to          blobshare.Writable
	opaqueXattr string

	dir    *os.File // the present one
	depth  int
	links  *os.File // has a name for each packEntry.Link, since the first may be out of reach of a path
	buffer []byte
}

func readPack(ctx context.Context, in io.Reader, to blobshare.Writable, owners idMaps) error {
	links, err := os.MkdirTemp(to.Work, "links")
	if err != nil {
		return err
	}
	defer os.RemoveAll(links) //nolint:errcheck // no container sees it

	r := &packReader{in: contextReader{ctx, in}, to: to, opaqueXattr: owners.xattrClass() + "overlay.opaque"}
	r.buffer = make([]byte, 256<<10)
	r.links, err = os.Open(links)
	if err != nil {
		return err
	}
	defer r.links.Close()

	r.dir, err = os.Open(to.Upper)
	if err != nil {
		return err
	}
	defer func() { r.dir.Close() }()

	for {
		var e packEntry
		if err := blobshare.ReadMessage(r.in, &e); err != nil {
			return fmt.Errorf("reading the next file: %w", err)
		}

		if len(e.Name) == 0 && r.depth == 0 {
			return nil
		}
		if err := r.apply(e); err != nil {
			return fmt.Errorf("writing %s: %w", printable(string(e.Name)), err)
		}
	}
}

func (r *packReader) fd() int { return int(r.dir.Fd()) }

func (r *packReader) apply(e packEntry) error {
	name, link := string(e.Name), strconv.FormatInt(e.Link, 10)
	switch {
	case name == "":
		return r.leaveDirectory(e)
	case name == "." || name == ".." || strings.Contains(name, "/"):
		return invalidf("it is no name of a file")
	case e.Mode == 0:
		return r.addLink(link, name)
	}

	var err error
	switch e.Mode & unix.S_IFMT {
	case unix.S_IFDIR:
		return r.enterDirectory(name, e.IsOpaque)
	case unix.S_IFCHR:
		return unix.Mknodat(r.fd(), name, unix.S_IFCHR, 0)
	case unix.S_IFIFO:
		err = unix.Mknodat(r.fd(), name, unix.S_IFIFO, 0)
	case unix.S_IFLNK:
		err = unix.Symlinkat(string(e.Target), r.fd(), name)
	case unix.S_IFREG:
		err = r.writeFile(name, e.Size)
	default:
		err = invalidf("it has the mode %o", e.Mode)
	}

	if err == nil && e.Link != 0 {
		err = unix.Linkat(r.fd(), name, int(r.links.Fd()), link, 0)
	}
	if err != nil {
		return err
	}

	return r.setAttributes(name, e)
}

func (r *packReader) addLink(link, name string) error {
	err := unix.Linkat(int(r.links.Fd()), link, r.fd(), name, 0)
	if errors.Is(err, unix.EMLINK) { // the file has as many names as it may
		return unix.Renameat2(int(r.links.Fd()), link, r.fd(), name, unix.RENAME_NOREPLACE)
	}
	return err
}

func (r *packReader) enterDirectory(name string, isOpaque bool) error {
	if err := unix.Mkdirat(r.fd(), name, 0o700); err != nil {
		return err
	}
	if err := r.changeDirectory(name); err != nil {
		return err
	}

	r.depth++
	if isOpaque {
		return unix.Fsetxattr(r.fd(), r.opaqueXattr, []byte("y"), 0)
	}
	return nil
}

// leaveDirectory sets the attributes last, since the files would inherit some, and change the time.
func (r *packReader) leaveDirectory(e packEntry) error {
	if err := r.setAttributes(".", e); err != nil {
		return err
	}

	r.depth--
	return r.changeDirectory("..")
}

func (r *packReader) changeDirectory(name string) error {
	next, err := openIn(r.dir, name, unix.O_DIRECTORY)
	if err != nil {
		return err
	}

	r.dir.Close()
	r.dir = next
	return nil
}

func (r *packReader) writeFile(name string, size int64) error {
	file, err := openIn(r.dir, name, unix.O_WRONLY|unix.O_CREAT|unix.O_EXCL)
	if err != nil {
		return err
	}
	defer file.Close()

	for {
		var extent packExtent
		if err := binary.Read(r.in, binary.BigEndian, &extent); err != nil {
			return err
		}
		if extent.Length == 0 {
			return file.Truncate(size)
		}

		if err := copyExactly(io.NewOffsetWriter(file, extent.Offset), r.in, extent.Length, r.buffer); err != nil {
			return err
		}
	}
}

// outerID is the inverse of changes.innerID. As in a lower layer, an ID that the container lacks is nobody's.
func (r *packReader) outerID(id uint32) uint32 {
	const nobody = 65534
	if r.to.IDs != 0 && id >= r.to.IDs {
		id = nobody
	}
	return r.to.FirstID + id
}

// setAttributes begins with the owner, whose change drops setuid and capabilities.
func (r *packReader) setAttributes(name string, e packEntry) error {
	uid, gid := int(r.outerID(e.UID)), int(r.outerID(e.GID))
	err := unix.Fchownat(r.fd(), name, uid, gid, unix.AT_SYMLINK_NOFOLLOW)
	if err != nil && !errors.Is(err, unix.EINVAL) { // an ordinary user's node lacks most IDs
		return os.NewSyscallError("chown", err)
	}

	if e.Mode&unix.S_IFMT != unix.S_IFLNK {
		if err := unix.Fchmodat(r.fd(), name, e.Mode&0o7777, 0); err != nil {
			return os.NewSyscallError("chmod", err)
		}
	}

	for _, xattr := range e.Xattrs {
		if err := r.setXattr(name, string(xattr[0]), xattr[1]); err != nil {
			return os.NewSyscallError("setxattr", err)
		}
	}

	modified, _ := unix.TimeToTimespec(time.Unix(e.Seconds, e.Nanos)) // one that is out of range becomes 1970
	times := []unix.Timespec{modified, modified}
	return os.NewSyscallError("utimensat", unix.UtimesNanoAt(r.fd(), name, times, unix.AT_SYMLINK_NOFOLLOW))
}

// setXattr leaves out what this file system cannot hold, which must not cost the pod all its files.
func (r *packReader) setXattr(file, name string, value []byte) error {
	if !isSavedXattr(name) {
		return invalidf("it has the extended attribute %s", printable(name))
	}

	err := unix.Lsetxattr(fmt.Sprint("/proc/self/fd/", r.fd(), "/", file), name, outerXattr(name, value, r.outerID), 0)
	if slices.Contains([]error{unix.ENOTSUP, unix.E2BIG, unix.ERANGE, unix.ENOSPC}, err) {
		return nil
	}
	return err
}
