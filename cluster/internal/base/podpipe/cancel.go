package podpipe

import (
	"context"
	"fmt"
	"io"
)

// CancellingReader is the input of a call. It cancels the call when the input breaks off, so that the call does not
// succeed on a part.
type CancellingReader struct {
	From   io.Reader
	Cancel context.CancelCauseFunc
}

// Read takes only io.EOF itself for the end. A wrapped one is a failure, as of an HTTP request whose server hangs up.
func (r CancellingReader) Read(p []byte) (int, error) {
	n, err := r.From.Read(p)
	if err != nil && err != io.EOF {
		r.Cancel(fmt.Errorf("reading the input: %w", err))
	}
	return n, err
}

// CancellingWriter is the output of a call. It cancels the call when the output cannot be delivered.
type CancellingWriter struct {
	To     io.Writer
	Cancel context.CancelCauseFunc
}

// Write writes to To.
func (w CancellingWriter) Write(p []byte) (int, error) {
	n, err := w.To.Write(p)
	if err != nil {
		w.Cancel(fmt.Errorf("writing its output: %w", err))
	}
	return n, err
}
