package filecopy

import (
	"archive/tar"
	"bufio"
	"context"
	"errors"
	"io"
	"io/fs"
	"os"
	"path"
	"syscall"
	"time"

	"github.com/clusterparts/clusterparts/cluster/session"
)

var errShrunk = errors.New("the file has become shorter during the call")

// ReadFile is that of session.Backend.
func ReadFile(ctx context.Context, tree Tree, name string, to io.Writer, opts session.ReadOptions) error {
	f, info, err := openWithInfo(tree, name)
	if err != nil {
		return fileError("reading", name, err)
	}
	defer f.Close()

	if info.IsDir() {
		return fileError("reading", name, syscall.EISDIR)
	}

	out := &sink{to: to, cancelled: ctx.Err, maxBytes: opts.MaxBytes}
	if err := out.checkRoom(info.Size()); err != nil {
		return fileError("reading", name, err)
	}

	return fileError("reading", name, copyContent(out, f, info.Size()))
}

func openWithInfo(tree Tree, name string) (*os.File, fs.FileInfo, error) {
	f, err := tree.Open(name)
	if err != nil {
		return nil, nil, err
	}

	info, err := f.Stat()
	if err != nil {
		f.Close()
		return nil, nil, err
	}

	return f, info, nil
}

// copyContent leaves out what the file gains meanwhile.
func copyContent(to io.Writer, f *os.File, size int64) error {
	n, err := io.Copy(to, io.LimitReader(f, size))
	if err == nil && n < size {
		return errShrunk
	}
	return err
}

// CopyOut is that of session.Backend.
func CopyOut(ctx context.Context, tree Tree, place string, to io.Writer, opts session.ReadOptions) error {
	info, err := tree.Stat(place)
	if err != nil {
		return fileError("reading", place, err)
	}

	name := ""
	if !info.IsDir() {
		_, name = Split(place)
	}

	buffered := bufio.NewWriterSize(to, 32<<10)
	out := &sink{to: buffered, cancelled: ctx.Err, maxBytes: opts.MaxBytes}
	p := &packer{tree: tree, sink: out, archive: tar.NewWriter(out)}
	children, err := p.packOpened(place, name)
	if err != nil {
		return fileError("reading", place, err)
	}

	if err := p.packChildren(place, name, children); err != nil {
		return err
	}

	if err := p.archive.Close(); err != nil {
		return fileError("ending the archive of", place, err)
	}

	return buffered.Flush()
}

// packer writes an archive. In its methods, place is a path in the tree, and name is the same in the archive.
type packer struct {
	tree    Tree
	sink    *sink
	archive *tar.Writer
	names   nameBudget
}

func (p *packer) packChildren(dirPlace, dirName string, children []string) error {
	for _, child := range children {
		place, name := join(dirPlace, child), path.Join(dirName, child)
		below, err := p.packEntry(place, name)

		_, isStreams := errors.AsType[streamError](err)
		isLeftOut := !isStreams && (errors.Is(err, ErrSpecial) || errors.Is(err, fs.ErrNotExist))
		if err != nil && !isLeftOut {
			return fileError("reading", place, err)
		}

		if err := p.packChildren(place, name, below); err != nil {
			return err
		}
	}

	return nil
}

// packEntry returns the names within a directory.
func (p *packer) packEntry(place, name string) (children []string, _ error) {
	if err := CheckDepth(name); err != nil {
		return nil, err
	}

	info, err := p.tree.Lstat(place)
	if err != nil {
		return nil, err
	}
	if info.Mode().Type() != fs.ModeSymlink {
		return p.packOpened(place, name)
	}

	header := headerOf(tar.TypeSymlink, name, info)
	header.Linkname, err = p.tree.Readlink(place)
	if err != nil {
		return nil, err
	}

	return nil, p.archive.WriteHeader(header)
}

// packOpened is packEntry for a file or a directory. The top directory, whose name is empty, gets no entry.
func (p *packer) packOpened(place, name string) (children []string, _ error) {
	f, info, err := openWithInfo(p.tree, place)
	if err != nil {
		return nil, err
	}
	defer f.Close()

	if !info.IsDir() {
		return nil, p.packFile(f, name, info)
	}

	if name != "" {
		if err := p.archive.WriteHeader(headerOf(tar.TypeDir, name+"/", info)); err != nil {
			return nil, err
		}
	}

	return p.names.listSorted(f, place)
}

func (p *packer) packFile(f *os.File, name string, info fs.FileInfo) error {
	header := headerOf(tar.TypeReg, name, info)
	header.Size = info.Size()
	if err := p.sink.checkRoom(header.Size); err != nil {
		return err
	}

	if err := p.archive.WriteHeader(header); err != nil {
		return err
	}

	return copyContent(p.archive, f, header.Size)
}

// headerOf has no owner and no setuid bit, since whoever unpacks the archive may be root.
func headerOf(kind byte, name string, info fs.FileInfo) *tar.Header {
	return &tar.Header{
		Typeflag: kind,
		Name:     name,
		Mode:     int64(info.Mode().Perm()),
		ModTime:  info.ModTime().Truncate(time.Second), // package tar would round it, perhaps into the future
	}
}
