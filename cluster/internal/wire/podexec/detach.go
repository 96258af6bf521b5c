package podexec

import (
	"context"
	"errors"
	"io"

	"github.com/clusterparts/clusterparts/cluster/state"
)

// DetachingInput is a Stdin whose end also ends an attachment, as Kubernetes' clients expect. The pod's node decides
// when, since only it knows that the container has got all of the input.
type DetachingInput struct{ io.Reader }

var errEndOfInput = errors.New("the input has ended")

func runUntilEndOfInput(
	ctx context.Context, o state.ExecOptions, run func(context.Context, state.ExecOptions) error,
) error {
	ctx, detach := context.WithCancelCause(ctx)
	defer detach(nil)

	o.Stdin = watchedInput{o.Stdin, detach}
	err := run(ctx, o)
	if errors.Is(context.Cause(ctx), errEndOfInput) {
		return nil
	}

	return err
}

type watchedInput struct {
	input  io.Reader
	detach context.CancelCauseFunc
}

func (w watchedInput) Read(b []byte) (int, error) {
	n, err := w.input.Read(b)
	if err == io.EOF {
		w.detach(errEndOfInput)
	}
	return n, err
}
