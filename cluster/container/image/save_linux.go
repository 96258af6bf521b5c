package image

import (
	"archive/tar"
	"bufio"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"github.com/clusterparts/clusterparts/cluster/container/internal/blobshare"
)

// packFile is the only file of a save whose changes fit no ordinary layer. It has a packSize and a pack.
const packFile = ".clusterparts.pack-1"

var packSizeBytes = int64(binary.Size(packSize{}))

// copyPacked is copyChanges for such a save.
func (s *snapshot) copyPacked(ctx context.Context, c changes, to io.Writer) (int64, error) {
	s.isPacked = true
	if s.container.IsBounded {
		c.limit = s.imageAllowance()
	}

	size, err := c.pack(ctx, nil)
	if err != nil {
		return 0, err
	}
	if err := s.store.makeRoom(ctx, 2*size.Length); err != nil {
		return 0, err
	}

	buffered := bufio.NewWriterSize(to, 64<<10)
	out := tar.NewWriter(buffered)
	h := &tar.Header{Typeflag: tar.TypeReg, Name: packFile, Mode: 0o600, Size: packSizeBytes + size.Length}

	// With this record an earlier store rejects the layer, and does not start the pod without its files.
	// stored: v0.5.0
	setRecord(h, realNameRecord, packFile)

	if err := errors.Join(out.WriteHeader(h), binary.Write(out, binary.BigEndian, size)); err != nil {
		return 0, err
	}
	if _, err := c.pack(ctx, out); err != nil {
		return 0, err
	}

	return h.Size, errors.Join(out.Close(), buffered.Flush())
}

// savedLayer is the highest layer of a saved pod's image, as the store has unpacked it.
type savedLayer struct {
	changes
	form string // its formAnnotation
}

func (s sharedStore) findSave(lease, id string) (_ savedLayer, exists bool) {
	leased, dirs := s.catalog.findLeased(lease, id)
	if leased == nil {
		return savedLayer{}, false
	}

	below := len(withoutLastSave(leased.layers))
	if below == 0 || below == len(dirs) {
		return savedLayer{}, false
	}

	c := changes{layers: dirs[below:], base: dirs[:below], owners: s.cfg.owners}
	c.limit = allowance{math.MaxInt64, ErrTooLarge} // the store has taken the layer
	return savedLayer{c, leased.layers[below].blob.Annotations[formAnnotation]}, true
}

func (s sharedStore) MeasureSave(ctx context.Context, lease, id string) (save blobshare.Save, exists bool, err error) {
	l, exists := s.findSave(lease, id)
	if !exists {
		return save, false, nil
	}

	err = s.call(ctx, "measuring the saved files", func(ctx context.Context) error {
		size, err := l.measure(ctx)
		if err != nil {
			return err
		}

		save = blobshare.Save{Bytes: size.Bytes, Inodes: size.Inodes, IsCounted: l.form != ""}
		return s.makeRoom(ctx, size.Bytes)
	})

	return save, true, err
}

func (l savedLayer) measure(ctx context.Context) (packSize, error) {
	if l.form != ofPack {
		return l.pack(ctx, nil)
	}

	file, size, err := l.openPack()
	if err != nil {
		return size, err
	}
	return size, file.Close()
}

// openPack returns the packFile at the beginning of its pack.
func (l savedLayer) openPack() (file *os.File, size packSize, err error) {
	path := filepath.Join(l.layers[0], packFile)
	info, err := os.Lstat(path)
	if err != nil || !info.Mode().IsRegular() {
		return nil, size, invalidf("its highest layer lacks the file %s", packFile)
	}

	file, err = os.OpenFile(path, os.O_RDONLY|unix.O_NOFOLLOW, 0)
	if err != nil {
		return nil, size, err
	}

	err = binary.Read(file, binary.BigEndian, &size)
	isPossible := size.Length == info.Size()-packSizeBytes && min(size.Bytes, size.Inodes) >= 0 &&
		size.Inodes <= size.Length && size.Bytes/blockBytes <= size.Length
	if err != nil || !isPossible {
		file.Close()
		return nil, size, invalidf("its file %s is damaged", packFile)
	}

	return file, size, nil
}

func (s sharedStore) UnpackSave(ctx context.Context, lease, id string, to blobshare.Writable) error {
	return s.call(ctx, "unpacking the saved files", func(ctx context.Context) error {
		l, exists := s.findSave(lease, id)
		if !exists {
			return fmt.Errorf("%w in the store", ErrNotFound)
		}

		pack, stop, err := l.stream(ctx)
		if err != nil {
			return err
		}
		defer stop()

		return readPack(ctx, bufio.NewReaderSize(pack, 256<<10), to, s.cfg.owners)
	})
}

// stream returns the layer as a pack, until stop is called.
func (l savedLayer) stream(ctx context.Context) (pack io.Reader, stop func(), err error) {
	if l.form == ofPack {
		file, _, err := l.openPack()
		return file, func() { file.Close() }, err
	}

	reader, writer := io.Pipe()
	done := make(chan struct{})
	go func() {
		defer close(done)
		buffered := bufio.NewWriterSize(writer, 256<<10)
		_, err := l.pack(ctx, buffered)
		writer.CloseWithError(errors.Join(err, buffered.Flush()))
	}()

	return reader, func() { reader.Close(); <-done }, nil
}
