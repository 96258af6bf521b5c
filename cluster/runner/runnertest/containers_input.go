package runnertest

import (
	"bytes"
	"context"
	"math"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/session"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

const (
	inputBytes    = 32 << 10 // readUntil holds as much again
	inputPage     = 4 << 10  // so much goes in at once or not at all
	inputPatience = 5 * time.Second
)

// inputPipe is the input of a started command. Like the kernel's pipes, it takes some bytes that nobody reads.
type inputPipe struct {
	mu       sync.Mutex
	unread   bytes.Buffer
	isClosed bool
	changed  chan struct{} // closed and replaced at each change
}

func newInputPipe() *inputPipe { return &inputPipe{changed: make(chan struct{})} }

func (p *inputPipe) Read(buffer []byte) (int, error) {
	p.mu.Lock()
	defer p.mu.Unlock()

	for p.unread.Len() == 0 && !p.isClosed {
		_ = p.awaitChange(context.Background(), math.MaxInt64) // neither ends
	}

	p.noteChange()
	return p.unread.Read(buffer)
}

func (p *inputPipe) write(ctx context.Context, data []byte, patience time.Duration) (n int, err error) {
	p.mu.Lock()
	defer p.mu.Unlock()

	for n < len(data) && err == nil {
		switch page := data[n:min(n+inputPage, len(data))]; {
		case p.isClosed:
			err = session.ErrNoInput
		case p.unread.Len()+len(page) > inputBytes:
			err = p.awaitChange(ctx, patience)
		default:
			p.unread.Write(page)
			n += len(page)
			p.noteChange()
		}
	}

	return n, err
}

func (p *inputPipe) close() {
	p.mu.Lock()
	defer p.mu.Unlock()

	p.isClosed = true
	p.noteChange()
}

// noteChange needs mu.
func (p *inputPipe) noteChange() {
	close(p.changed)
	p.changed = make(chan struct{})
}

// awaitChange needs mu, and lets go of it while it waits.
func (p *inputPipe) awaitChange(ctx context.Context, patience time.Duration) error {
	changed := p.changed
	p.mu.Unlock()
	defer p.mu.Lock()

	select {
	case <-changed:
		return nil
	case <-time.After(patience):
		return session.ErrInputFull
	case <-ctx.Done():
		return ctx.Err()
	}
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
