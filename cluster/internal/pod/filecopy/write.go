package filecopy

import (
	"archive/tar"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"path"
	"slices"
	"strings"
	"syscall"

	"github.com/clusterparts/clusterparts/cluster/session"
)

// WriteFile is that of session.Backend.
func WriteFile(ctx context.Context, tree Tree, name string, content io.Reader, opts session.WriteOptions) error {
	place, mode, err := findPlace(tree, name)
	if err != nil {
		return fileError("writing", name, err)
	}

	attributes := Attributes{Mode: cmp.Or(opts.Mode.Perm(), mode)}
	if opts.Attributes != nil {
		attributes.Extended = *opts.Attributes
	}

	in, release := openSource(ctx, content, opts.MaxBytes)
	defer release()

	create := func(temporary string) error { return tree.Create(temporary, in, attributes) }
	return writeWhole(ctx, tree, func(s *staging) error {
		return fileError("writing", name, s.addFile(place, false, create))
	})
}

// findPlace follows the links at the end of a path, which a rename would replace. It also returns the default mode.
func findPlace(tree Tree, place string) (string, fs.FileMode, error) {
	for range maxLinks {
		dir, name := Split(place)
		if !IsPlainName(name) {
			return "", 0, syscall.EISDIR
		}

		info, err := tree.Lstat(place)
		switch {
		case errors.Is(err, fs.ErrNotExist):
			return place, 0o644, nil
		case err != nil:
			return "", 0, err
		case info.Mode().Type() != fs.ModeSymlink:
			return place, info.Mode().Perm(), nil
		}

		target, err := tree.Readlink(place)
		if err != nil {
			return "", 0, err
		}
		place = followLink(dir, target)
	}

	return "", 0, syscall.ELOOP
}

// CopyIn is that of session.Backend.
func CopyIn(ctx context.Context, tree Tree, dir string, archive io.Reader, opts session.WriteOptions) error {
	in, release := openSource(ctx, archive, opts.MaxBytes)
	defer release()

	return writeWhole(ctx, tree, func(s *staging) error {
		u := &unpacker{staging: s, dir: "/" + strings.Trim(dir, "/"), source: in, archive: tar.NewReader(in)}
		if err := s.makeDirs(u.dir, 0o755); err != nil {
			return fileError("making the directory", dir, err)
		}
		return u.unpackAll()
	})
}

// unpacker stages the entries of an archive.
type unpacker struct {
	*staging
	dir      string
	source   *source
	archive  *tar.Reader
	unpacked int64 // bytes, which sparse files make more than the archive has
}

func (u *unpacker) unpackAll() error {
	for {
		header, err := u.archive.Next()
		if err == io.EOF {
			break
		} else if err != nil {
			return archiveError(err)
		}

		if err := u.unpackEntry(header); err != nil {
			return fileError("unpacking", header.Name, err)
		}
	}

	if u.source.hasEnded { // package tar takes an archive that is cut between two entries for a whole one
		return archiveError(errors.New("its end marker is missing"))
	}

	// Padding may follow, and a decompressor reports a wrong checksum only at its end.
	if _, err := io.Copy(io.Discard, u.source); err != nil {
		return archiveError(err)
	}

	return nil
}

// archiveError hides the parser's io.ErrUnexpectedEOF, which to a session means a broken connection.
func archiveError(err error) error {
	if _, isStreams := errors.AsType[streamError](err); isStreams {
		return fmt.Errorf("reading the archive: %w", err)
	}
	return fmt.Errorf("the archive is damaged (%s): %w", err.Error(), fs.ErrInvalid)
}

// Read reads the content of the present entry.
func (u *unpacker) Read(p []byte) (int, error) {
	n, err := u.archive.Read(p)
	if err != nil && err != io.EOF {
		return n, archiveError(err)
	}
	return n, err
}

func (u *unpacker) unpackEntry(header *tar.Header) error {
	if header.Typeflag == tar.TypeXGlobalHeader { // git writes its commit there
		return nil
	}

	place, err := u.placeOf(header.Name)
	if err != nil {
		return err
	}

	attributes := Attributes{Mode: fs.FileMode(header.Mode).Perm()}
	if header.ModTime.Unix() > 0 { // package tar writes 0 for a time that was left out
		attributes.Modified = header.ModTime
	}

	switch header.Typeflag {
	case tar.TypeDir:
		return u.unpackDir(place, attributes)
	case tar.TypeReg, tar.TypeGNUSparse:
		return u.unpackFile(place, header.Size, attributes)
	case tar.TypeSymlink:
		return u.unpackSymlink(place, header.Linkname)
	case tar.TypeLink:
		return u.unpackHardLink(place, header.Linkname)
	}

	return fmt.Errorf("it has the type %q; must be a file, a directory or a link: %w", header.Typeflag, fs.ErrInvalid)
}

func (u *unpacker) placeOf(name string) (string, error) {
	clean := path.Clean(name)
	if err := CheckDepth(clean); err != nil {
		return "", err
	}
	if name == "" || path.IsAbs(name) || slices.Contains(strings.Split(name, "/"), "..") {
		return "", fmt.Errorf(`a name must be relative, and without "..": %w`, fs.ErrInvalid)
	}

	if clean == "." {
		return u.dir, nil
	}
	return join(u.dir, clean), nil
}

// unpackDir leaves a directory that was there as it is.
func (u *unpacker) unpackDir(place string, attributes Attributes) error {
	if err := u.makeDirs(place, attributes.Mode|0o700); err != nil {
		return err
	}
	if made := u.dirs[place]; made != nil {
		made.final = &attributes
	}
	return nil
}

func (u *unpacker) unpackFile(place string, size int64, attributes Attributes) error {
	if size > u.source.maxBytes-u.unpacked {
		return tooLarge(u.source.maxBytes)
	}
	u.unpacked += size

	return u.addFile(place, false, func(temporary string) error { return u.tree.Create(temporary, u, attributes) })
}

func (u *unpacker) unpackSymlink(place, target string) error {
	if target == "" {
		return fmt.Errorf("the link has no target: %w", fs.ErrInvalid)
	}
	return u.addFile(place, true, func(temporary string) error { return u.tree.Symlink(target, temporary) })
}

func (u *unpacker) unpackHardLink(place, target string) error {
	targetPlace, err := u.placeOf(target)
	existing := u.byPath[targetPlace]
	if err != nil || existing == nil || existing.isSymlink {
		return fmt.Errorf("a hard link must name an earlier file of the archive: %w", fs.ErrInvalid)
	}

	link := func(temporary string) error { return u.tree.Link(existing.temporaryPath(), temporary) }
	return u.addFile(place, false, link)
}
