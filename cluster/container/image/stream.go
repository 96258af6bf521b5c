package image

import (
	"bufio"
	"bytes"
	"context"
	"io"
	"sync"

	"github.com/klauspost/compress/gzip"
	"github.com/klauspost/compress/zstd"

	"github.com/clusterparts/clusterparts/internal/retry"
)

// decompress goes by the first bytes, because media types are often wrong, and an archive has none.
func decompress(r io.Reader) (io.ReadCloser, error) {
	buffered := bufio.NewReaderSize(r, 256<<10)
	switch magic, _ := buffered.Peek(4); {
	case bytes.HasPrefix(magic, []byte{0x1f, 0x8b}):
		return gzip.NewReader(buffered)
	case string(magic) == "\x28\xb5\x2f\xfd" ||
		len(magic) == 4 && magic[0]&0xf0 == 0x50 && string(magic[1:]) == "\x2a\x4d\x18":
		// Or a frame to skip.
		// The limit of zstd(1).
		d, err := zstd.NewReader(buffered, zstd.WithDecoderConcurrency(1), zstd.WithDecoderMaxWindow(128<<20))
		if err != nil {
			return nil, err
		}
		return d.IOReadCloser(), nil
	}

	return io.NopCloser(buffered), nil
}

// readAhead reads r in a goroutine of its own, one buffer ahead of the caller. After stop, r is not read any more.
func readAhead(r io.Reader) (_ io.Reader, stop func()) {
	const bufferBytes = 1 << 20
	out, in := io.Pipe()

	var reading sync.WaitGroup
	reading.Go(func() {
		buffered := bufio.NewWriterSize(in, bufferBytes)
		err := retry.CatchPanic(func() error { // r decodes a stranger's bytes
			_, err := buffered.ReadFrom(r)
			return err
		})

		_ = buffered.Flush() // it fails only after stop
		in.CloseWithError(err)
	})

	return bufio.NewReaderSize(out, bufferBytes), func() {
		out.Close()
		reading.Wait()
	}
}

// contextReader lives for one call.
type contextReader struct {
	ctx context.Context
	io.Reader
}

func (r contextReader) Read(p []byte) (int, error) {
	if r.ctx.Err() != nil {
		return 0, context.Cause(r.ctx)
	}
	return r.Reader.Read(p)
}

// allowance is how many more bytes may be unpacked.
type allowance struct {
	bytes    int64
	exceeded error
}

// unpackAllowance returns the lower of the two limits for an image of that packed size, of which a part is verified.
func (s *settings) unpackAllowance(verified, packed int64) allowance {
	if limit := s.expansionLimit(verified); limit < s.MaxImageBytes-packed {
		return allowance{limit, tooLargef("%d bytes unpack to more than %d; %s", verified, limit, raiseExpansion)}
	}
	return allowance{
		s.MaxImageBytes - packed,
		tooLargef("it takes more than %d bytes; %s", s.MaxImageBytes, raiseBytes),
	}
}

func (a *allowance) take(bytes int64) error {
	if bytes > a.bytes {
		return a.exceeded
	}
	a.bytes -= bytes
	return nil
}

func (a *allowance) Write(p []byte) (int, error) {
	if err := a.take(int64(len(p))); err != nil {
		return 0, err
	}
	return len(p), nil
}
