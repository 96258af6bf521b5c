package filetree

import (
	"archive/tar"
	"bufio"
	"bytes"
	"compress/gzip"
	"context"
	"crypto/sha256"
	"fmt"
	"hash"
	"io"
	"io/fs"
	"os"
	"time"
)

// xattrRecord begins the key of an extended attribute in a header, as GNU tar and libarchive have it.
const xattrRecord = "SCHILY.xattr."

// archiveComment is in the gzip header. It tells an archive of WriteArchive from the archives of other programs.
const archiveComment = "clusterparts claim"

// IsOwnArchive reports whether WriteArchive has written the beginning of r.
func IsOwnArchive(r io.Reader) bool {
	compressed, err := gzip.NewReader(r)
	return err == nil && compressed.Comment == archiveComment
}

// WriteArchive writes a tree as a tar archive, compressed with gzip. Unless mayChange is set, it fails with ErrChanged
// if the tree changes meanwhile. After any error the archive lacks its end, so that no reader takes it for whole.
func WriteArchive(ctx context.Context, root *os.Root, w io.Writer, mayChange bool) error {
	buffered := bufio.NewWriterSize(w, chunkSize)
	compressed, _ := gzip.NewWriterLevel(buffered, gzip.BestSpeed) // the level is valid
	compressed.Comment = archiveComment
	archive := tar.NewWriter(compressed)

	version, buffer := sha256.New(), make([]byte, chunkSize)
	err := walk(ctx, root, func(v visited) error {
		v.addVersionTo(version)
		if err := archiveEntry(ctx, archive, v, buffer); err != nil {
			return fmt.Errorf("archiving %.200q: %w", v.Path, err)
		}
		return nil
	})

	if err == nil && !mayChange {
		err = checkVersion(ctx, root, version.Sum(nil))
	}
	if err != nil {
		return err
	}

	if err := archive.Close(); err != nil {
		return err
	}
	if err := compressed.Close(); err != nil {
		return err
	}

	return buffered.Flush()
}

func (v visited) addVersionTo(version hash.Hash) {
	fmt.Fprintln(version, v.Path, v.Size, v.status.inode, v.status.changed)
}

func checkVersion(ctx context.Context, root *os.Root, before []byte) error {
	now := sha256.New()
	err := walk(ctx, root, func(v visited) error {
		v.addVersionTo(now)
		return nil
	})

	if err == nil && !bytes.Equal(now.Sum(nil), before) {
		return ErrChanged
	}

	return err
}

func archiveEntry(ctx context.Context, archive *tar.Writer, v visited, buffer []byte) error {
	if err := archive.WriteHeader(v.header()); err != nil {
		return err
	}

	for offset := int64(0); offset < v.Size; offset += chunkSize {
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}

		data := buffer[:min(chunkSize, v.Size-offset)]
		if err := readChunk(v.file, offset, data); err != nil {
			return err
		}
		if _, err := archive.Write(data); err != nil {
			return err
		}
	}

	return nil
}

func (e entry) header() *tar.Header {
	h := &tar.Header{
		Format:     tar.FormatPAX,
		Typeflag:   e.Kind,
		Name:       e.Path,
		Linkname:   e.Target,
		Size:       e.Size,
		Mode:       int64(e.Mode.Perm()),
		Uid:        int(e.UID),
		Gid:        int(e.GID),
		ModTime:    time.Unix(e.Seconds, e.Nanos),
		PAXRecords: map[string]string{},
	}

	if e.Kind == kindDirectory {
		h.Name += "/"
	}

	for i, bit := range []fs.FileMode{fs.ModeSticky, fs.ModeSetgid, fs.ModeSetuid} {
		if e.Mode&bit != 0 {
			h.Mode |= 0o1000 << i
		}
	}

	for _, x := range e.Xattrs {
		h.PAXRecords[xattrRecord+string(x.Name)] = string(x.Value)
	}

	return h
}
