package session

import (
	"context"
	"errors"

	"github.com/clusterparts/clusterparts/cluster/workload"
)

var (
	// ErrEnded means that the call needs a command that runs, and the command has ended.
	ErrEnded = errors.New("session: the command has ended")
	// ErrNoInput means that a command was started without input, or that a caller or the command has closed the input.
	ErrNoInput = errors.New("session: the command's input is not open")
	// ErrInputFull means that a command's input is full, and that the command has made no room for 5 s.
	ErrInputFull = errors.New("session: the command does not read its input")
)

// maxSendBytes is the most that one call of a backend gets.
const maxSendBytes = 1 << 20

// Send writes to the input of a started command, and returns when the command's pipe or terminal has all of data. The
// command need not have read the last 64 KiB yet. With end, Send then closes the input, or types Ctrl-D in a terminal.
// Closing a closed input is not an error. The data of concurrent calls can mix if it exceeds 4 KiB.
//
// n is how many bytes the input has taken. If ctx has ended or the connection has broken, it may have taken more.
//
// Errors: [ErrNoCommand]; [ErrEnded]; [ErrNoInput]; [ErrInputFull]; [ErrPaused].
func (s *Session) Send(ctx context.Context, id string, data []byte, end bool) (n int, err error) {
	args := argumentsOf("Send")
	args.checkID(id)
	if err := args.Err(); err != nil {
		return 0, err
	}

	send := s.backend().Send
	if send == nil {
		return 0, unsupported("Send")
	}

	for {
		part := data[:min(len(data), maxSendBytes)]
		data = data[len(part):]
		isLast := len(data) == 0

		taken, err := send(ctx, id, part, end && isLast)
		n += taken
		if err != nil || isLast {
			return n, err
		}
	}
}

// Resize returns when the terminal of a started command has a new size, whose sides are at least 1. The id must be that
// of a command with TTY.
//
// Errors: [ErrNoCommand]; [ErrEnded]; [ErrPaused].
func (s *Session) Resize(ctx context.Context, id string, size workload.TerminalSize) error {
	args := argumentsOf("Resize")
	args.checkID(id)
	args.checkSize("size", size)
	if err := args.Err(); err != nil {
		return err
	}

	resize := s.backend().Resize
	if resize == nil {
		return unsupported("Resize")
	}

	return resize(ctx, id, size)
}

func (a *arguments) checkSize(field string, size workload.TerminalSize) {
	if size.Width == 0 || size.Height == 0 {
		a.Addf(field, "has %d columns and %d rows; must have at least 1 of each", size.Width, size.Height)
	}
}
