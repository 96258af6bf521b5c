package filecall

import (
	"context"
	"errors"
	"fmt"
	"io"

	"github.com/clusterparts/clusterparts/cluster/session"
)

// maxListingBytes bounds the records of one ReadDir, with entryBytes more for each. It is above what an honest node
// sends, unless most files have large attributes.
const (
	maxListingBytes = 128 << 20
	entryBytes      = 256
)

// Sender brings a call to [Call.Invoke]. At most one of in and out is not nil. A Sender writes to out only on the
// calling goroutine. What comes back is bounded here, since the pod's node may be compromised.
type Sender func(ctx context.Context, c Call, in io.Reader, out io.Writer) error

// Offer sets all functions for files in a backend.
func (send Sender) Offer(b *session.Backend) {
	b.WriteFile, b.CopyIn = send.uploader(WriteFile), send.uploader(CopyIn)
	b.ReadFile, b.CopyOut = send.downloader(ReadFile), send.downloader(CopyOut)
	b.Mkdir, b.RemoveAll = send.changer(Mkdir), send.changer(RemoveAll)
	b.Rename, b.Stat, b.ReadDir, b.Watch = send.rename, send.stat, send.readDir, send.watch
}

func (send Sender) uploader(method string) func(context.Context, string, io.Reader, session.WriteOptions) error {
	return func(ctx context.Context, path string, from io.Reader, opts session.WriteOptions) error {
		return send(ctx, Call{Method: method, Path: []byte(path), Write: opts}, from, nil)
	}
}

func (send Sender) downloader(method string) func(context.Context, string, io.Writer, session.ReadOptions) error {
	return func(ctx context.Context, path string, to io.Writer, opts session.ReadOptions) error {
		limited := &limitedWriter{to: to, left: opts.MaxBytes}
		return send(ctx, Call{Method: method, Path: []byte(path), Read: opts}, nil, limited)
	}
}

func (send Sender) changer(method string) func(context.Context, string, session.FileOptions) error {
	return func(ctx context.Context, path string, opts session.FileOptions) error {
		return send(ctx, Call{Method: method, Path: []byte(path), Options: opts}, nil, nil)
	}
}

func (send Sender) rename(ctx context.Context, from, to string, opts session.FileOptions) error {
	return send(ctx, Call{Method: Rename, Path: []byte(from), To: []byte(to), Options: opts}, nil, nil)
}

func (send Sender) stat(ctx context.Context, path string, opts session.FileOptions) (session.FileInfo, error) {
	var found *record
	out := &recordWriter{each: func(r *record, _ int) error {
		found = r
		return nil
	}}

	if err := send(ctx, Call{Method: Stat, Path: []byte(path), Options: opts}, nil, out); err != nil {
		return session.FileInfo{}, err
	}
	if found == nil {
		return session.FileInfo{}, errors.New("the pod's node has not described the file")
	}

	return found.fileInfo(), nil
}

func (send Sender) readDir(
	ctx context.Context, dir string, opts session.FileOptions, each func(session.FileInfo) error,
) error {
	total := 0
	out := &recordWriter{each: func(r *record, size int) error {
		total += size + entryBytes
		if total > maxListingBytes {
			return fmt.Errorf("%w: the listing has more than %d bytes", session.ErrLimit, maxListingBytes)
		}
		return each(r.fileInfo())
	}}

	return send(ctx, Call{Method: ReadDir, Path: []byte(dir), Options: opts}, nil, out)
}

func (send Sender) watch(
	ctx context.Context, dir string, opts session.FileOptions, each func(session.FileEvent) error,
) error {
	out := &recordWriter{each: func(r *record, _ int) error {
		return each(session.FileEvent{Op: r.Op, Name: string(r.Name)})
	}}

	return send(ctx, Call{Method: Watch, Path: []byte(dir), Options: opts}, nil, out)
}

type limitedWriter struct {
	to   io.Writer
	left int64
}

func (w *limitedWriter) Write(p []byte) (int, error) {
	w.left -= int64(len(p))
	if w.left < 0 {
		return 0, fmt.Errorf("%w: the pod's node sends more than MaxBytes", session.ErrLimit)
	}

	return w.to.Write(p)
}
