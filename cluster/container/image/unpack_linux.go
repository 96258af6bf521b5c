package image

import (
	"archive/tar"
	"context"
	"errors"
	"io"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"github.com/containerd/containerd/v2/pkg/archive"
	"github.com/containerd/log"
	"github.com/sirupsen/logrus"
	"golang.org/x/sys/unix"

	"github.com/clusterparts/clusterparts/cluster/container/internal/overlay"
)

const (
	whiteoutPrefix = ".wh."
	opaqueWhiteout = ".wh..wh..opq"
	directoryBytes = 4096
	headerBytes    = 512
)

var errNeedsLowerLayers = errors.New("the layer cannot be unpacked alone")

// unpacker writes one layer. containerd's archive package keeps its files below the root; this adds limits, and the form that overlayfs reads.
type unpacker struct {
	layer
	blobFile string
	root     string
	lower    []string // lowest first
	owners   idMaps

	left       allowance
	lastParent string          // of the entry before
	written    map[string]bool // entries that are no whiteouts, and the directories above them
	opaque     map[string]bool // directories that hide the lower layers'
}

// unpackLayer unpacks the last of the layers, and returns the room that it takes. After an error its directory is half made.
func unpackLayer(ctx context.Context, dir directory, layers []layer, owners idMaps, left allowance) (int64, error) {
	l := layers[len(layers)-1]
	u := &unpacker{layer: l, blobFile: dir.abs(blobPath(l.blob.Digest)), root: dir.abs(l.dir + "/fs"), owners: owners}
	for _, below := range layers[:len(layers)-1] {
		u.lower = append(u.lower, dir.abs(below.dir+"/fs"))
	}
	var err error
	for _, unpack := range []func(context.Context) error{u.unpackAlone, u.unpackOnOverlay} {
		u.left, u.lastParent = left, ""
		if err = errors.Join(dir.removeLayer(l.dir), os.MkdirAll(u.root, 0o700), os.Chmod(u.root, 0o755)); err != nil {
			return 0, err
		}
		// Above all, a hard link to a file of a lower layer does not find it.
		err = unpack(ctx)
		if len(u.lower) == 0 || !errors.Is(err, errNeedsLowerLayers) && !errors.Is(err, unix.ENOENT) && !errors.Is(err, unix.ENOTDIR) {
			break
		}
	}
	if err != nil {
		return 0, u.blame(err)
	}
	bytes, err := u.finish()
	if err == nil {
		err = left.take(bytes)
	}
	return bytes, err
}

// blame tells a fault of the layer from one of the machine.
func (u *unpacker) blame(err error) error {
	isLinkToDirectory := errors.As(err, new(*os.LinkError)) && errors.Is(err, unix.EPERM)
	for _, ours := range []error{unix.EIO, unix.EPERM, unix.EACCES, unix.EROFS, unix.EMFILE, unix.ENFILE, unix.ENOMEM, unix.ENODEV, context.Canceled} {
		if errors.Is(err, ours) && !isLinkToDirectory {
			return err
		}
	}
	if isFinal(err) {
		return err
	}
	return invalidf("%s", strings.NewReplacer(u.root, "", filepath.Dir(u.root)+"/merged", "").Replace(err.Error()))
}

func (u *unpacker) unpackAlone(ctx context.Context) error {
	u.written, u.opaque = map[string]bool{}, map[string]bool{}
	parents := slices.Clone(u.lower) // where a directory that is only implied gets its mode and owner from
	slices.Reverse(parents)
	return overlay.OnThread(func() error {
		return u.apply(ctx, u.root, archive.WithParents(parents), archive.WithConvertWhiteout(u.convertWhiteout))
	})
}

func (u *unpacker) unpackOnOverlay(ctx context.Context) error {
	u.opaque = nil // the kernel sees to that
	work, merged := filepath.Dir(u.root)+"/work", filepath.Dir(u.root)+"/merged"
	if err := errors.Join(os.Mkdir(work, 0o700), os.Mkdir(merged, 0o700)); err != nil {
		return err
	}
	stack := overlay.Stack{Layers: u.lower, Upper: u.root, Work: work, UserXattrs: u.owners.isUserNamespace()}
	if err := stack.With(merged, func() error { return u.apply(ctx, merged) }); err != nil {
		return err
	}
	return errors.Join(os.RemoveAll(work), os.Remove(merged))
}

func (u *unpacker) apply(ctx context.Context, root string, options ...archive.ApplyOpt) error {
	file, err := os.Open(u.blobFile)
	if err != nil {
		return err
	}
	defer file.Close()
	plain, err := decompress(file)
	if err != nil {
		return err
	}
	defer plain.Close()
	// The stream has an allowance of its own, for what is no entry: padding, and whatever follows the end.
	digester, streamLeft := u.diffID.Algorithm().Digester(), u.left
	stream := contextReader{ctx, io.TeeReader(plain, io.MultiWriter(&streamLeft, digester.Hash()))}
	// The library would warn the program's global logger of attributes that it drops.
	quiet := log.WithLogger(ctx, logrus.NewEntry(&logrus.Logger{Level: logrus.PanicLevel}))
	if _, err := archive.Apply(quiet, root, stream, append(options, archive.WithFilter(u.admit))...); err != nil {
		return err
	}
	if _, err := io.Copy(io.Discard, stream); err != nil {
		return err
	}
	if actual := digester.Digest(); actual != u.diffID {
		return invalidf("it unpacks to %s, and the configuration says %s", actual, u.diffID)
	}
	return nil
}

// admit checks an entry before anything of it is written, and may change it.
func (u *unpacker) admit(h *tar.Header) (bool, error) {
	leavesRoot := func(name string) bool { return !filepath.IsLocal("./" + name) }
	if leavesRoot(h.Name) {
		return false, invalidf("the path %q leaves the root", h.Name)
	}
	if h.Typeflag == tar.TypeLink && leavesRoot(h.Linkname) {
		return false, invalidf("the hard link %q to %q leaves the root", h.Name, h.Linkname)
	}
	if err := errors.Join(u.left.take(h.Size), u.left.take(headerBytes+directoryBytes*u.countNewDirectories(h))); err != nil {
		return false, u.left.exceeded
	}
	h.Uid, h.Gid = u.owners.users.orRoot(h.Uid), u.owners.groups.orRoot(h.Gid)
	// overlayfs would follow these to other files. The library drops trusted.*.
	maps.DeleteFunc(h.PAXRecords, func(key, _ string) bool { return strings.HasPrefix(key, "SCHILY.xattr.user.overlay.") })
	// A runtime makes the devices that a container may have.
	isDevice := h.Typeflag == tar.TypeChar || h.Typeflag == tar.TypeBlock
	return !isDevice || strings.HasPrefix(filepath.Base(h.Name), whiteoutPrefix), nil
}

// countNewDirectories returns at least how many directories an entry makes: a short name can imply a thousand.
func (u *unpacker) countNewDirectories(h *tar.Header) int64 {
	parent := h.Name + "/"
	if h.Typeflag != tar.TypeDir {
		parent = filepath.Dir(h.Name) + "/"
	}
	shared := 0
	for shared < min(len(parent), len(u.lastParent)) && parent[shared] == u.lastParent[shared] {
		shared++
	}
	u.lastParent = parent
	return int64(strings.Count(parent[shared:], "/"))
}

// convertWhiteout reports whether the entry at path is to be written. A whiteout hides only what lies in lower layers.
func (u *unpacker) convertWhiteout(h *tar.Header, path string) (bool, error) {
	dir, base := filepath.Dir(path), filepath.Base(path)
	hidden, isWhiteout := strings.CutPrefix(base, whiteoutPrefix)
	switch hidden = filepath.Join(dir, hidden); {
	case !isWhiteout:
		if h.Typeflag == tar.TypeDir {
			if info, err := os.Lstat(path); err == nil && !info.IsDir() { // it replaces a whiteout, or what stood for one
				u.opaque[path] = true
			}
		}
		for above := path; !u.written[above]; above = filepath.Dir(above) {
			u.written[above] = true
		}
		return true, nil
	case len(u.lower) == 0:
	case base == opaqueWhiteout && dir == u.root: // overlayfs ignores the mark there
		return false, errNeedsLowerLayers
	case base == opaqueWhiteout:
		u.opaque[dir] = true
	case u.written[hidden]:
		u.opaque[hidden] = true
	default:
		if err := os.RemoveAll(hidden); err != nil { // whiteouts below it may have come first
			return false, err
		}
		return false, os.NewSyscallError("mknod", unix.Mknod(hidden, unix.S_IFCHR, 0))
	}
	return false, nil
}

// finish marks the opaque directories, and measures the layer. It walks the tree, since a path that was noted may lead through a
// symbolic link by now.
func (u *unpacker) finish() (bytes int64, err error) {
	attribute := "trusted.overlay.opaque"
	if u.owners.isUserNamespace() {
		attribute = "user.overlay.opaque"
	}
	err = filepath.Walk(u.root, func(path string, info fs.FileInfo, err error) error {
		if err != nil {
			return err
		}
		stat := info.Sys().(*syscall.Stat_t) //nolint:errcheck // on Linux it is
		if !info.IsDir() {
			bytes += stat.Blocks * 512 / max(int64(stat.Nlink), 1)
			return nil
		}
		bytes += stat.Blocks * 512
		if u.opaque[path] {
			return os.NewSyscallError("setxattr", unix.Lsetxattr(path, attribute, []byte("y"), 0))
		}
		if u.opaque != nil && u.owners.isUserNamespace() { // the library copies it from a lower layer to a directory that is only implied
			_ = unix.Lremovexattr(path, attribute)
		}
		return nil
	})
	return bytes, err
}
