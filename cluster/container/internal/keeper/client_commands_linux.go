package keeper

import (
	"bufio"
	"cmp"
	"context"
	"encoding/binary"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"slices"
)

// The calls of this file need FeatureCommands. Each may be repeated after ErrGone.

// StartCommand starts the process that a file in the run's directory describes, unless the run has that command. With
// no file it only checks for the command.
func (c *Client) StartCommand(ctx context.Context, ref Ref, command Command, process string) error {
	_, err := c.askAboutCommands(ctx, message{Op: opStartCommand, Ref: ref, Command: command, Process: process})
	return err
}

// SignalCommand sends a signal to the process group of a command, or SIGKILL to all its descendants.
func (c *Client) SignalCommand(ctx context.Context, ref Ref, id string, signal int) error {
	_, err := c.askAboutCommands(ctx, message{Op: opSignalCommand, Ref: ref, Command: Command{ID: id}, Signal: signal})
	return err
}

// RemoveCommand kills a command unless it has ended by itself, and deletes its files.
func (c *Client) RemoveCommand(ctx context.Context, ref Ref, id string) error {
	_, err := c.askAboutCommands(ctx, message{Op: opRemoveCommand, Ref: ref, Command: Command{ID: id}})
	return err
}

// ListCommands returns the commands of a run, sorted by ID.
func (c *Client) ListCommands(ctx context.Context, ref Ref) ([]CommandState, error) {
	return c.askAboutCommands(ctx, message{Op: opListCommands, Ref: ref})
}

// ReadGiven returns the file with GivenSuffix of a command. It needs no keeper.
func (d Dir) ReadGiven(ref Ref, id string) ([]byte, error) {
	return os.ReadFile(filepath.Join(d.Run(ref), commandPrefix+id+GivenSuffix))
}

func (c *Client) askAboutCommands(ctx context.Context, m message) ([]CommandState, error) {
	conn, _, err := c.dial()
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })()

	if err := send(conn, m); err != nil {
		return nil, whyBroken(ctx)
	}

	return receiveStates(ctx, conn)
}

func whyBroken(ctx context.Context) error { return cmp.Or(context.Cause(ctx), ErrGone) }

// receiveStates reads the answers of a call up to its last.
func receiveStates(ctx context.Context, conn *net.UnixConn) (states []CommandState, err error) {
	for {
		m, err := receive(conn)
		m.files.close()
		if err != nil {
			return nil, whyBroken(ctx)
		}
		if m.Event.Command == nil {
			return states, m.Event.err()
		}

		states = append(states, *m.Event.Command)
	}
}

// Follower is a connection that follows a started command.
type Follower struct {
	// State is that of the call's beginning, and after Copy that of its end.
	State CommandState
	// Input is the command's terminal, or with Follow.Writes its input. Input is nil if that has ended.
	Input *os.File

	conn   *net.UnixConn
	frames *os.File
}

// FollowCommand connects to a command. The caller closes the Follower.
func (c *Client) FollowCommand(ctx context.Context, ref Ref, id string, follow Follow) (*Follower, error) {
	frames, theirs, err := os.Pipe()
	if err != nil {
		return nil, fmt.Errorf("making the pipe for the output: %w", err)
	}
	defer theirs.Close()

	conn, _, err := c.dial()
	if err != nil {
		frames.Close()
		return nil, err
	}

	f := &Follower{conn: conn, frames: frames}
	m := message{Op: opFollowCommand, Ref: ref, Command: Command{ID: id}, Follow: follow}
	m.files = files{fileFrames: theirs}
	if err := f.greet(ctx, m); err != nil {
		f.Close()
		return nil, err
	}

	return f, nil
}

func (f *Follower) greet(ctx context.Context, request message) error {
	defer context.AfterFunc(ctx, func() { f.conn.Close() })()

	if err := send(f.conn, request); err != nil {
		return whyBroken(ctx)
	}

	m, err := receive(f.conn)
	defer m.files.close()
	if err != nil {
		return whyBroken(ctx)
	}
	if m.Event.Command == nil {
		return m.Event.err()
	}

	f.State = *m.Event.Command
	f.Input = cmp.Or(m.files.take(fileTerminal), m.files.take(fileStdin))
	return nil
}

// Copy writes the command's output, and returns how many bytes the writers have taken. Call it once.
func (f *Follower) Copy(ctx context.Context, stdout, stderr io.Writer) (count int64, err error) {
	defer context.AfterFunc(ctx, f.Close)()

	writers := map[frameKind]io.Writer{frameStdout: stdout, frameStderr: stderr}
	frames := frameReader{source: bufio.NewReader(f.frames)}
	for ctx.Err() == nil && frames.next() {
		if w := writers[frames.kind]; w != nil {
			n, err := w.Write(frames.data)
			count += int64(n)
			if err != nil || n < len(frames.data) {
				return count, fmt.Errorf("writing its output: %w", cmp.Or(err, io.ErrShortWrite))
			}
		} else if frames.kind == frameInputEnded {
			f.Input.Close()
		}
	}

	if ctx.Err() != nil { // the keeper may have sent more, and the end
		return count, context.Cause(ctx)
	}

	states, err := receiveStates(ctx, f.conn)
	if len(states) > 0 {
		f.State = states[0]
	}

	return count, err
}

// WatchInput takes the place of Copy for a follower that skips all output. It closes Input and then the channel when
// the input, the command or the connection has ended.
func (f *Follower) WatchInput() <-chan struct{} {
	ended := make(chan struct{})
	go func() {
		defer close(ended)

		frames := frameReader{source: f.frames}
		frames.next()
		f.Input.Close()
	}()

	return ended
}

// CloseInput ends the input of a command without a terminal, for all followers. It may be called during Copy.
func (f *Follower) CloseInput() {
	f.Input.Close()
	_ = send(f.conn, message{Op: opCloseInput}) // Copy reports a keeper that has died
}

// Close leaves the command running. It may be called at any time.
func (f *Follower) Close() {
	f.conn.Close()
	f.frames.Close()
	f.Input.Close()
}

type frameReader struct {
	source io.Reader
	kind   frameKind
	data   []byte
}

// next reports whether there was another whole frame.
func (r *frameReader) next() bool {
	var header [frameHeaderSize]byte
	if _, err := io.ReadFull(r.source, header[:]); err != nil {
		return false
	}

	length := binary.LittleEndian.Uint32(header[1:])
	if length > maxRingRead {
		return false
	}

	r.kind = frameKind(header[0])
	r.data = slices.Grow(r.data[:0], int(length))[:length]
	_, err := io.ReadFull(r.source, r.data)
	return err == nil
}
