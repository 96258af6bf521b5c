package keeper

import (
	"context"
	"encoding/binary"
	"fmt"
	"math"
	"net"
	"os"

	"github.com/clusterparts/clusterparts/cluster/session"
)

// A follower gets a command's output through one pipe, so that the two streams keep their order. A frame is its kind,
// the length of its data in 32 bits of little endian, and the data.
type frameKind byte

const (
	frameStdout     frameKind = iota
	frameStderr               // these two are also the values of streamBits
	frameInputEnded           // the command sees the end of its input once each follower has closed its descriptor

	frameHeaderSize = 5
)

func appendFrame(frames []byte, kind frameKind, data []byte) []byte {
	frames = append(frames, byte(kind))
	frames = binary.LittleEndian.AppendUint32(frames, uint32(len(data)))
	return append(frames, data...)
}

// Follow says what a follower wants of a command.
type Follow struct {
	Offset int64 `json:"offset,omitempty"`
	NoWait bool  `json:"noWait,omitempty"` // only the output that exists
	Writes bool  `json:"writes,omitempty"` // the follower has input
}

// serveFollower answers with the command's state before and after the frames. It closes pipe.
func (c *command) serveFollower(conn *net.UnixConn, f Follow, pipe *os.File) error {
	defer pipe.Close()

	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	go func() {
		defer cancel()
		for m, err := receive(conn); err == nil; m, err = receive(conn) {
			m.files.close()
			if m.Op == opCloseInput {
				c.closeInput()
			}
		}
	}()

	state := c.report()
	f.Writes = c.greetFollower(conn, state, f.Writes)
	end := int64(math.MaxInt64)
	if f.NoWait {
		end = state.Written
	}

	err := c.sendFrames(ctx, pipe, f, end)
	if err != nil || !f.NoWait { // otherwise an end since then would come without the last output
		state = c.report()
	}

	answer(conn, Event{Command: &state})
	return err
}

// greetFollower reports whether it has handed over the pipe of the command's input.
func (c *command) greetFollower(conn *net.UnixConn, state CommandState, writes bool) bool {
	c.mu.Lock() // so that the files stay open; the first message of a socket does not wait
	defer c.mu.Unlock()

	handed := files{}
	if c.TTY && c.state.Ended.IsZero() {
		handed[fileTerminal] = c.execution.terminal
	} else if writes {
		handed[fileStdin] = c.input
	}

	_ = send(conn, message{Event: Event{Command: &state}, files: handed}) // the follower may be gone
	return handed[fileStdin] != nil
}

// sendFrames returns at the offset end, or after the last output of a command that has ended.
func (c *command) sendFrames(ctx context.Context, pipe *os.File, f Follow, end int64) error {
	for f.Offset < end {
		frames, changed, err := c.nextFrames(&f, end)
		switch {
		case frames != nil:
			if _, err := pipe.Write(frames); err != nil {
				return err
			}
			c.run.server.reach("command followed")
		case changed != nil:
			select {
			case <-changed:
			case <-ctx.Done():
				return ctx.Err()
			}
		default:
			return err
		}
	}

	return nil
}

// nextFrames advances f. It returns frames, or what to wait for, or neither if nothing will follow.
func (c *command) nextFrames(f *Follow, end int64) (frames []byte, changed <-chan struct{}, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()

	switch hasOutput := f.Offset < c.output.Written; {
	case f.Writes && c.input == nil:
		f.Writes = false
		return appendFrame(nil, frameInputEnded, nil), nil, nil
	case hasOutput && c.removed:
		return nil, nil, session.ErrNoCommand
	case f.Offset < c.output.Dropped:
		return nil, nil, session.ErrDropped
	case hasOutput:
		frames, count, err := c.output.read(f.Offset, min(end, c.output.Written))
		if err != nil {
			return nil, nil, c.explainFailedRead(err)
		}
		f.Offset += count
		return frames, nil, nil
	case !c.state.Ended.IsZero():
		return nil, nil, nil
	case c.changed == nil:
		c.changed = make(chan struct{})
	}

	return nil, c.changed, nil
}

func (c *command) explainFailedRead(err error) error {
	if c.run.doomed.Err() != nil { // its directory is being removed
		return ErrNotRunning
	}
	return fmt.Errorf("reading the command's output: %w", err)
}
