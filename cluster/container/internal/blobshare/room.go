package blobshare

import (
	"context"
	"io"
)

// MakeRoom returns an error unless so many bytes may be written below dir.
type MakeRoom func(ctx context.Context, dir string, bytes int64) error

// Guard returns a writer that asks before each write to w, which is a file below dir. So writers that do not know their
// sizes, or that run at the same time, pass a limit by at most one write each.
func (makeRoom MakeRoom) Guard(ctx context.Context, dir string, w io.Writer) io.Writer {
	return writerFunc(func(p []byte) (int, error) {
		if err := makeRoom(ctx, dir, int64(len(p))); err != nil {
			return 0, err
		}
		return w.Write(p)
	})
}

type writerFunc func([]byte) (int, error)

func (f writerFunc) Write(p []byte) (int, error) { return f(p) }
