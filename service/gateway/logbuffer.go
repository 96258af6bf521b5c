package gateway

import (
	"io"
	"sync"
	"time"
)

// LogBuffer gathers the lines of an access log, and writes them at 64 KiB or after 100 ms. Buffering saves a system
// call for each request, but the last lines are lost if the process dies. The data of one Write is never split. A
// LogBuffer is safe for concurrent use.
type LogBuffer struct {
	mu    sync.Mutex // held across the write, so that a slow writer slows the requests instead of filling the memory
	w     io.Writer
	lines []byte
	timer *time.Timer // nil: nothing waits
	err   error       // of a write that nobody has been told of
}

const (
	logBufferSize  = 64 << 10
	logBufferDelay = 100 * time.Millisecond
)

// NewLogBuffer returns a buffer in front of w. Call Flush after the gateway has closed.
func NewLogBuffer(w io.Writer) *LogBuffer { return &LogBuffer{w: w} }

// Write buffers all of p. Errors of the underlying writer are returned by Flush.
func (b *LogBuffer) Write(p []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()

	b.lines = append(b.lines, p...)
	if len(b.lines) >= logBufferSize {
		b.writeLines()
	} else if b.timer == nil {
		b.timer = time.AfterFunc(logBufferDelay, func() {
			b.mu.Lock()
			defer b.mu.Unlock()
			b.writeLines()
		})
	}

	return len(p), nil
}

// Flush writes the buffered lines, and returns the last error of the writer since the previous call. The lines of a
// failed write are lost.
func (b *LogBuffer) Flush() (err error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.writeLines()
	err, b.err = b.err, nil
	return err
}

func (b *LogBuffer) writeLines() {
	if b.timer != nil {
		b.timer.Stop()
		b.timer = nil
	}

	if len(b.lines) == 0 {
		return
	}

	if _, err := b.w.Write(b.lines); err != nil {
		b.err = err
	}

	b.lines = b.lines[:0]
}
