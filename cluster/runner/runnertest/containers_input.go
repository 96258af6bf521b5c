package runnertest

import (
	"context"
	"io"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/session"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/chans"
)

const (
	inputBytes    = 32 << 10 // readUntil holds as much again
	inputPatience = 5 * time.Second
)

// inputPipe is the input of a started command. Like the kernel's pipes, it takes some bytes that nobody reads.
type inputPipe struct {
	bytes  chan byte
	closed chan struct{}
	close  func()
}

func newInputPipe() *inputPipe {
	p := &inputPipe{bytes: make(chan byte, inputBytes), closed: make(chan struct{})}
	p.close = sync.OnceFunc(func() { close(p.closed) })
	return p
}

// Read has one caller, whose buffer is not empty.
func (p *inputPipe) Read(buffer []byte) (n int, err error) {
	select {
	case buffer[0] = <-p.bytes:
		n++
	case <-p.closed:
	}

	for ; n < len(buffer) && len(p.bytes) > 0; n++ {
		buffer[n] = <-p.bytes
	}

	if n == 0 {
		return 0, io.EOF
	}
	return n, nil
}

func (p *inputPipe) write(ctx context.Context, data []byte, patience time.Duration) (int, error) {
	stalled := time.NewTimer(patience)
	defer stalled.Stop()

	for n, b := range data {
		if chans.IsClosed(p.closed) {
			return n, session.ErrNoInput
		}

		select {
		case p.bytes <- b:
			stalled.Reset(patience)
		case <-p.closed:
			return n, session.ErrNoInput
		case <-stalled.C:
			return n, session.ErrInputFull
		case <-ctx.Done():
			return n, ctx.Err()
		}
	}

	return len(data), nil
}

func (c *container) sendInput(ctx context.Context, id string, data []byte, end bool) (int, error) {
	s, err := c.findCommand(id)
	if err != nil {
		return 0, err
	}
	if s.hasEnded() {
		return 0, session.ErrEnded
	}

	n, err := s.input.write(ctx, data, inputPatience)
	if err == nil && end {
		s.input.close()
	}

	return n, err
}

// resizeTerminal only answers, since a Program has no terminal.
func (c *container) resizeTerminal(_ context.Context, id string, _ workload.TerminalSize) error {
	s, err := c.findCommand(id)
	switch {
	case err != nil:
		return err
	case s.hasEnded():
		return session.ErrEnded
	case !s.given.TTY:
		return &clusterparts.FieldError{Object: "Session.Resize", Path: "id", Reason: "needs a command with TTY"}
	}

	return nil
}
