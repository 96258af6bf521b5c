package filetree

import (
	"archive/tar"
	"compress/gzip"
	"fmt"
	"io"
	"maps"
	"os"
	"path"
	"slices"
	"strings"
	"time"
)

// Extract makes a tree equal to a tar archive that is compressed with gzip, and syncs it. It leaves reserve bytes free
// on the disk. Only the archive's end shows that it is whole, so after an error the tree is of no use.
func Extract(root *os.Root, r io.Reader, reserve int64) error {
	b, err := newBuilder(root, reserve)
	if err != nil {
		return err
	}
	defer b.close()

	if err := b.addImplied("."); err != nil {
		return err
	}
	if err := readArchive(r, b.extractEntry); err != nil {
		return err
	}

	return b.finish()
}

// VerifyArchive reads an archive to its end, and returns the sum of its files' sizes.
func VerifyArchive(r io.Reader) (u Usage, err error) {
	err = readArchive(r, func(e entry, _ io.Reader) error {
		u.Bytes += e.Size
		if e.Path != "." {
			u.Files++
		}
		return nil
	})
	return u, err
}

func readArchive(r io.Reader, visit func(entry, io.Reader) error) error {
	compressed, err := gzip.NewReader(r)
	if err != nil {
		return archiveError(err)
	}

	archive := tar.NewReader(compressed)
	for {
		h, err := archive.Next()
		if err == io.EOF {
			break
		}
		if err != nil {
			return archiveError(err)
		}

		isDevice := h.Typeflag == tar.TypeBlock || h.Typeflag == tar.TypeChar && (h.Devmajor != 0 || h.Devminor != 0)
		if isDevice || h.Typeflag == tar.TypeXGlobalHeader {
			continue
		}

		e := entryOf(h)
		if err := e.validate(); err != nil {
			return err
		}
		if err := visit(e, archive); err != nil {
			return err
		}
	}

	// The length and the checksum follow the archive's own end.
	if _, err := io.Copy(io.Discard, compressed); err != nil {
		return archiveError(err)
	}

	return nil
}

func archiveError(err error) error { return fmt.Errorf("%w: reading the archive: %w", ErrDamaged, err) }

func entryOf(h *tar.Header) entry {
	e := entry{
		Path:    path.Clean(h.Name),
		Target:  h.Linkname,
		Kind:    h.Typeflag,
		Mode:    h.FileInfo().Mode() & modeBits,
		UID:     int64(h.Uid),
		GID:     int64(h.Gid),
		Seconds: h.ModTime.Unix(),
		Nanos:   int64(h.ModTime.Nanosecond()),
	}

	switch h.Typeflag {
	case tar.TypeReg, tar.TypeGNUSparse:
		e.Kind, e.Size = kindFile, h.Size
	case tar.TypeLink:
		e.Target = path.Clean(h.Linkname)
	}

	for _, key := range slices.Sorted(maps.Keys(h.PAXRecords)) {
		if name, isXattr := strings.CutPrefix(key, xattrRecord); isXattr {
			e.Xattrs = append(e.Xattrs, xattr{Name: []byte(name), Value: []byte(h.PAXRecords[key])})
		}
	}

	return e
}

// addImplied makes a directory that an archive does not list, and its parents.
func (b *builder) addImplied(at string) error {
	if _, exists := b.kindAt(at); exists {
		return nil
	}

	if at != "." {
		if err := b.addImplied(path.Dir(at)); err != nil {
			return err
		}
	}

	_, err := b.add(entry{
		Path:    at,
		Kind:    kindDirectory,
		Mode:    0o755,
		UID:     int64(os.Geteuid()),
		GID:     int64(os.Getegid()),
		Seconds: time.Now().Unix(),
	})

	return err
}

func (b *builder) extractEntry(e entry, r io.Reader) error {
	if err := b.addImplied(path.Dir(e.Path)); err != nil {
		return err
	}

	c, err := b.add(e)
	if c == nil {
		return err
	}
	defer c.file.Close()

	for offset := int64(0); offset < e.Size; offset += chunkSize {
		data := b.buffer[:min(chunkSize, e.Size-offset)]
		if _, err := io.ReadFull(r, data); err != nil {
			return archiveError(err)
		}
		if err := c.advance(offset, int64(len(data))); err != nil {
			return err
		}
		if err := c.write(offset, data); err != nil {
			return err
		}
	}

	return c.finish()
}
