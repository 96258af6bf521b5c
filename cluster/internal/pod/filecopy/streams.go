package filecopy

import (
	"context"
	"io"
)

// streamError comes from the caller's stream or its limit, and so says nothing about a file or an archive's format.
type streamError struct{ error }

func (e streamError) Unwrap() error { return e.error }

// source is the caller's input, within a limit.
type source struct {
	from           io.Reader
	read, maxBytes int64
	hasEnded       bool
}

// openSource reads in another goroutine if ctx can end, so that its end ends a Read that blocks.
func openSource(ctx context.Context, from io.Reader, maxBytes int64) (_ *source, release func()) {
	if ctx.Done() == nil {
		return &source{from: from, maxBytes: maxBytes}, func() {}
	}

	r, w := io.Pipe()
	go func() {
		_, err := io.Copy(w, struct{ io.Reader }{from})
		w.CloseWithError(err)
	}()

	stop := context.AfterFunc(ctx, func() { w.CloseWithError(ctx.Err()) })
	return &source{from: r, maxBytes: maxBytes}, func() {
		stop()
		r.Close()
	}
}

func (s *source) Read(p []byte) (int, error) {
	n, err := s.from.Read(p)
	s.read += int64(n)

	switch {
	case s.read > s.maxBytes:
		return 0, streamError{tooLarge(s.maxBytes)}
	case err == io.EOF: //nolint:errorlint // a wrapped EOF is a failure, and must not commit a part of a file
		s.hasEnded = true
	case err != nil:
		return n, streamError{err}
	}

	return n, err
}

// sink is the caller's output, within a limit.
type sink struct {
	to                io.Writer
	cancelled         func() error
	written, maxBytes int64
}

func (s *sink) checkRoom(bytes int64) error {
	if bytes > s.maxBytes-s.written {
		return tooLarge(s.maxBytes)
	}
	return s.cancelled()
}

func (s *sink) Write(p []byte) (int, error) {
	if err := s.checkRoom(int64(len(p))); err != nil {
		return 0, err
	}

	n, err := s.to.Write(p)
	s.written += int64(n)
	if err != nil {
		return n, streamError{err}
	}

	return n, nil
}
