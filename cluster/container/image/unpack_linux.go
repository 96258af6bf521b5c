package image

import (
	"context"
	"errors"
	"io"
	"io/fs"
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

var errNeedsLowerLayers = errors.New("the layer cannot be unpacked alone")

// unpacker writes one layer. containerd's archive package keeps its files below the root; this adds limits, and the
// form that overlayfs reads.
type unpacker struct {
	layer
	blobFile string
	root     string
	lower    []string // lowest first
	owners   idMaps
	left     allowance

	realNames realNames // set by apply
}

// unpackLayer unpacks the last of the layers, and returns the room that it takes. After an error its directory is half
// made.
func unpackLayer(
	ctx context.Context, dir directory, layers []layer, owners idMaps, left allowance,
) (bytes int64, err error) {
	l := layers[len(layers)-1]
	u := &unpacker{
		layer:    l,
		blobFile: dir.abs(blobPath(l.blob.Digest)),
		root:     dir.abs(l.dir + "/fs"),
		owners:   owners,
		left:     left,
	}
	for _, below := range layers[:len(layers)-1] {
		u.lower = append(u.lower, dir.abs(below.dir+"/fs"))
	}

	for _, unpack := range []func(context.Context) (int64, error){u.unpackAlone, u.unpackOnOverlay} {
		if err := errors.Join(dir.removeLayer(l.dir), os.MkdirAll(u.root, 0o700), os.Chmod(u.root, 0o755)); err != nil {
			return 0, err
		}
		bytes, err = unpack(ctx)
		if !errors.Is(err, errNeedsLowerLayers) {
			break
		}
	}

	if err == nil {
		err = left.take(bytes)
	}
	if err == nil {
		err = u.realNames.restore(ctx, u.root)
	}

	return bytes, err
}

func (u *unpacker) unpackAlone(ctx context.Context) (int64, error) {
	parents := slices.Clone(u.lower) // where a directory that is only implied gets its mode and owner from
	slices.Reverse(parents)

	marks := newWhiteoutMarker(u.root, parents)
	err := overlay.OnThread(func() error {
		err := u.apply(ctx, u.root, archive.WithParents(parents), archive.WithConvertWhiteout(marks.convert))
		// Above all, a hard link to a file of a lower layer does not find it.
		if len(u.lower) > 0 && (errors.Is(err, errNeedsLowerLayers) || errors.Is(err, unix.ENOENT) ||
			errors.Is(err, unix.ENOTDIR)) {
			return errNeedsLowerLayers
		}
		return blameLayer(err, u.root)
	})

	if err != nil {
		return 0, err
	}

	return measureTree(u.root, func(dir string) error { return marks.setOpaque(dir, u.owners) })
}

func (u *unpacker) unpackOnOverlay(ctx context.Context) (int64, error) {
	work, merged := filepath.Dir(u.root)+"/work", filepath.Dir(u.root)+"/merged"
	if err := errors.Join(os.Mkdir(work, 0o700), os.Mkdir(merged, 0o700)); err != nil {
		return 0, err
	}

	stack := overlay.Stack{Layers: u.lower, Upper: u.root, Work: work, UserXattrs: u.owners.isUserNamespace()}
	err := stack.With(merged, func() error {
		return blameLayer(u.apply(ctx, merged, archive.WithConvertWhiteout(newWrittenPaths().applyWhiteout)), merged)
	})

	if err == nil {
		err = errors.Join(os.RemoveAll(work), os.Remove(merged))
	}
	if err != nil {
		return 0, err
	}

	return measureTree(u.root, func(string) error { return nil })
}

// blameLayer makes ErrInvalid of an error of apply, unless it is the machine's.
func blameLayer(err error, root string) error {
	ofMachine := []error{unix.EIO, unix.EPERM, unix.EACCES, unix.EROFS, unix.EMFILE, unix.ENFILE, unix.ENOMEM}
	isLinkToDirectory := errors.As(err, new(*os.LinkError)) && errors.Is(err, unix.EPERM)
	if err == nil || isFinal(err) ||
		!isLinkToDirectory && slices.ContainsFunc(ofMachine, func(e error) bool { return errors.Is(err, e) }) {
		return err
	}
	return invalidf("%s", strings.ReplaceAll(err.Error(), root, ""))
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

	// Decompressing and hashing run on another core, while this one makes the files.
	digester := u.diffID.Algorithm().Digester()
	hashed, stop := readAhead(io.TeeReader(plain, digester.Hash()))
	defer stop()

	// The stream has an allowance of its own, for what is no entry: padding, and whatever follows the end.
	streamLeft := u.left
	stream := contextReader{ctx, io.TeeReader(hashed, &streamLeft)}

	// The library would warn the program's global logger of attributes that it drops.
	quiet := log.WithLogger(ctx, logrus.NewEntry(&logrus.Logger{Level: logrus.PanicLevel}))
	filter := newEntryFilter(u.owners, u.left)
	if _, err := archive.Apply(quiet, root, stream, append(options, archive.WithFilter(filter.admit))...); err != nil {
		return err
	}

	u.realNames = filter.realNames
	for name, size := range filter.sparse {
		punchHoles(ctx, root, name, size)
	}

	if _, err := io.Copy(io.Discard, stream); err != nil {
		return err
	}

	if digester.Digest() != u.diffID { // the right digest is not told: the blob may be another caller's
		return invalidf("it does not unpack to %s, as the configuration says", u.diffID)
	}

	return nil
}

// measureTree returns the room that a tree takes, and visits its directories. It follows no link.
func measureTree(root string, visit func(dir string) error) (bytes int64, err error) {
	err = filepath.Walk(root, func(path string, info fs.FileInfo, err error) error {
		if err != nil {
			return err
		}

		stat := info.Sys().(*syscall.Stat_t) //nolint:errcheck // on Linux it is
		if info.IsDir() {
			bytes += stat.Blocks * 512
			return visit(path)
		}

		bytes += stat.Blocks * 512 / max(int64(stat.Nlink), 1)
		return nil
	})

	return bytes, err
}
