package container

import (
	"context"
	"errors"
	"math"
	"os"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/container/internal/keeper"
	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/cluster/session"
)

// inputPatience is how long a command with a full input may read nothing.
const inputPatience = 5 * time.Second

// followInput connects to a command that runs, and skips all its output. The caller closes the Follower.
func (t *target) followInput(ctx context.Context, id string) (f *keeper.Follower, err error) {
	if t.isPaused() {
		return nil, session.ErrPaused
	}

	err = t.callForCommands(ctx, func() (err error) {
		f, err = t.keeper.FollowCommand(ctx, t.ref, id, keeper.Follow{Offset: math.MaxInt64 - 1, Writes: true})
		return err
	})
	if err != nil {
		return nil, err
	}

	if !f.State.Ended.IsZero() || f.State.TTY && f.Input == nil {
		f.Close()
		return nil, session.ErrEnded
	}

	return f, nil
}

// sendInput is session.Backend.Send.
func (t *target) sendInput(ctx context.Context, id string, data []byte, end bool) (int, error) {
	f, err := t.followInput(ctx, id)
	if err != nil {
		return 0, nameCommand(id, err)
	}
	defer f.Close()

	ctx, cancel := t.untilClose(ctx)
	defer cancel()
	defer context.AfterFunc(ctx, f.Close)()

	inputEnded := f.WatchInput()
	n, err := writeInput(f.Input, data)
	switch {
	case err != nil || !end || f.Input == nil:
	case f.State.TTY:
		_, err = writeInput(f.Input, []byte(terminalEOF))
	default:
		f.CloseInput()
		<-inputEnded
	}

	switch {
	case ctx.Err() != nil:
		err = context.Cause(ctx)
	case errors.Is(err, session.ErrInputFull) && t.isPaused():
		err = session.ErrPaused
	}

	return n, nameCommand(id, err)
}

// writeInput takes a nil input for a closed one.
func writeInput(input *os.File, data []byte) (n int, _ error) {
	const page = 4 << 10 // a pipe takes so much at once or not at all

	for n < len(data) {
		_ = input.SetWriteDeadline(time.Now().Add(inputPatience)) // otherwise the write fails too
		written, err := input.Write(data[n:min(n+page, len(data))])
		n += written

		switch isLate := errors.Is(err, os.ErrDeadlineExceeded); {
		case isLate && written == 0:
			return n, session.ErrInputFull
		case err != nil && !isLate:
			return n, session.ErrNoInput
		}
	}

	return n, nil
}

// resizeTerminal is session.Backend.Resize.
func (t *target) resizeTerminal(ctx context.Context, id string, size runner.TerminalSize) error {
	f, err := t.followInput(ctx, id)
	if err != nil {
		return nameCommand(id, err)
	}
	defer f.Close()

	if !f.State.TTY {
		return &clusterparts.FieldError{Object: "Session.Resize", Path: "id", Reason: "needs a command with TTY"}
	}

	keeper.ResizeTerminal(f.Input, size)
	return nil
}
