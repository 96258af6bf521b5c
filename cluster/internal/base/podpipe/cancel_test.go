package podpipe

import (
	"context"
	"errors"
	"fmt"
	"io"
	"testing"
	"testing/iotest"
)

func TestOnlyEOFItselfEndsAnInputWithoutCancelling(t *testing.T) {
	hungUp := fmt.Errorf("the server has hung up: %w", io.EOF)

	for end, want := range map[error]error{io.EOF: nil, hungUp: hungUp, io.ErrClosedPipe: io.ErrClosedPipe} {
		ctx, cancel := context.WithCancelCause(t.Context())
		_, err := io.ReadAll(CancellingReader{From: iotest.ErrReader(end), Cancel: cancel})
		if cause := context.Cause(ctx); !errors.Is(err, want) || !errors.Is(cause, want) {
			t.Errorf("after %q the read ends with %v, and the call with %v; want %v", end, err, cause, want)
		}
	}
}
