// Package podexec carries a command's input, output and result over a connection: from a client to its node, and from
// there to the pod's.
//
// Both directions are frames of a kind, a length of four bytes, and that many bytes. The caller's first frame has the
// command or the call of a session, and the other side's last one the result.
package podexec

import (
	"cmp"
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/wire/peer"
	"github.com/clusterparts/clusterparts/cluster/session"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/manifest"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/internal/validation"
)

// Request is the name of the request with a Target, between nodes and from clients.
const Request = "exec"

// Target is the pod that a request is for.
type Target struct {
	Pod       string `json:"pod"`
	Placement uint64 `json:"placement,omitempty"` // between nodes
	Cluster   string `json:"cluster,omitempty"`   // from a client: the ID of the store that it keeps to
	Container string `json:"container,omitempty"` // for a session
}

// The kinds of frames. A reader skips those that it does not know.
const (
	kindAlive = iota
	kindStart
	kindStdin // an empty one ends the input
	kindResize
	kindStdout
	kindStderr
	kindResult
	kindTaken // the command has read a frame of a terminal's input
	kindReuse // the caller's last frame, after a result with Reusable
)

const (
	maxCommand = 512 << 10
	maxFrame   = 8 * maxCommand // however JSON escapes it
	chunk      = 32 << 10
	// window is how many frames of a terminal's input may be unread. The other side has room for them, so a resize
	// never waits behind one.
	window    = 32
	keepAlive = 2 * time.Second
	patience  = 5 * keepAlive
)

type start struct {
	Container string   `json:"container,omitempty"`
	Command   [][]byte `json:"command,omitempty"` // it need not be UTF-8
	Stdin     bool     `json:"stdin,omitempty"`
	TTY       bool     `json:"tty,omitempty"`
	Detach    bool     `json:"detach,omitempty"` // see DetachingInput
	Call      *call    `json:"call,omitempty"`   // for a session, in place of Container and Command
}

// queueLength is how many frames of input the serving side holds. Only a command can have a resize behind them.
func (s *start) queueLength() int {
	if s.Call != nil && len(s.Call.Command.Args) == 0 && s.Call.Method != methodAttach {
		return 2
	}
	return window + 1 // and the end
}

// Validate checks what a user gives.
func Validate(podKey string, o state.ExecOptions) error {
	errs, size := validation.FieldErrors{Object: "Exec"}, 0
	checkPodKey(&errs, podKey)

	for i, word := range o.Command {
		size += len(word) + 1
		if strings.Contains(word, "\x00") {
			errs.Add(fmt.Sprintf("Command[%d]", i), "must not contain NUL")
		}
	}

	if size > maxCommand {
		errs.Addf("Command", "has %d bytes; must have at most %d", size, maxCommand)
	}

	return errs.Err()
}

func checkPodKey(errs *validation.FieldErrors, key string) {
	namespace, name, _ := strings.Cut(key, "/")
	if manifest.DNSLabel(namespace) != "" || manifest.DNSSubdomain(name) != "" {
		errs.Addf("podKey", "is %.80q; must be a pod's namespace/name", key)
	}
}

// link is one end of a connection. It may have one reader and many writers.
type link struct {
	conn net.Conn
	mu   sync.Mutex // held across a write, so that frames do not mix

	hasSentLast atomic.Bool
}

func (l *link) send(kind byte, data []byte) error {
	l.mu.Lock()
	defer l.mu.Unlock()

	if l.hasSentLast.Load() { // the connection may be another request's by now
		return net.ErrClosed
	}
	l.hasSentLast.Store(kind == kindResult || kind == kindReuse)

	_, err := l.conn.Write(append(binary.BigEndian.AppendUint32([]byte{kind}, uint32(len(data))), data...))
	return err
}

func (l *link) sendJSON(kind byte, v any) error {
	data, _ := json.Marshal(v) // plain fields
	return l.send(kind, data)
}

// receive fails if the other side is silent for too long.
func (l *link) receive() (kind byte, data []byte, err error) {
	var head [5]byte
	_ = l.conn.SetReadDeadline(time.Now().Add(patience))
	if _, err := io.ReadFull(l.conn, head[:]); err != nil {
		return 0, nil, err
	}

	size := binary.BigEndian.Uint32(head[1:])
	if size > maxFrame {
		return 0, nil, fmt.Errorf("a frame has %d bytes", size)
	}

	data = make([]byte, size)
	_, err = io.ReadFull(l.conn, data)
	return head[0], data, err
}

// keepAlive returns when ctx ends or the connection has.
func (l *link) keepAlive(ctx context.Context) {
	for retry.Sleep(ctx, keepAlive) && l.send(kindAlive, nil) == nil {
	}
}

type frameWriter struct {
	*link
	kind byte
}

func (w frameWriter) Write(b []byte) (n int, err error) {
	for n < len(b) && err == nil {
		part := b[n:min(n+chunk, len(b))]
		if err = w.send(w.kind, part); err == nil {
			n += len(part)
		}
	}
	return n, err
}

// Call runs a command through a connection that Serve has the other end of, and closes it.
func Call(ctx context.Context, c net.Conn, o state.ExecOptions) error {
	s := start{Container: o.Container, TTY: o.TTY}
	_, s.Detach = o.Stdin.(DetachingInput)
	for _, word := range o.Command {
		s.Command = append(s.Command, []byte(word))
	}

	_, err := exchange(ctx, c, s, session.Streams{Stdin: o.Stdin, Stdout: o.Stdout, Stderr: o.Stderr, Resize: o.Resize})
	return err
}

// exchange sends the first frame, carries the streams until the result has come, and closes the connection.
func exchange(ctx context.Context, c net.Conn, s start, o session.Streams) (answer, error) {
	var beside sync.WaitGroup
	defer beside.Wait()
	defer c.Close()

	calling, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	defer context.AfterFunc(calling, func() { c.Close() })()

	l := &link{conn: c}
	s.Stdin = o.Stdin != nil
	if l.sendJSON(kindStart, s) == nil { // otherwise the read fails too
		beside.Go(func() { l.keepAlive(calling) })
		beside.Go(func() { l.sendSizes(calling, o.Resize) })
	}

	// Other input is only held back by the connection, so that it does not depend on the output being read.
	var unread chan struct{}
	if s.TTY {
		unread = make(chan struct{}, window)
	}
	if o.Stdin != nil {
		go l.sendInput(calling, o.Stdin, unread, cancel) // nothing can end its Read
	}

	for {
		kind, data, err := l.receive()
		switch to := map[byte]io.Writer{kindStdout: o.Stdout, kindStderr: o.Stderr}[kind]; {
		case err != nil: // the end of ctx may close the connection before it reaches calling
			return answer{}, cmp.Or(context.Cause(calling), context.Cause(ctx),
				fmt.Errorf("cluster: the connection to the pod broke off (%s): %w",
					err.Error(), io.ErrUnexpectedEOF))
		case kind == kindResult:
			a, err := decodeResult(data)
			if a.Reusable {
				l.offerForReuse()
			}
			return a, err
		case kind == kindTaken && len(unread) > 0:
			<-unread
		case to != nil:
			if _, err := to.Write(data); err != nil {
				return answer{}, fmt.Errorf("cluster: writing the output: %w", err)
			}
		}
	}
}

// reusable returns the connection if this end could use it for another request, and otherwise nil.
func (l *link) reusable() *peer.Conn {
	if c, ok := l.conn.(*peer.Conn); ok && c.CanReuse() {
		return c
	}
	return nil
}

func (l *link) offerForReuse() {
	if c := l.reusable(); c != nil {
		_ = c.SetWriteDeadline(time.Now().Add(keepAlive)) // input may be on its way
		if l.send(kindReuse, nil) == nil {
			c.Reuse()
		}
	}
}

// sendInput fails the call if the input does, since the command would take the part that it got for all.
func (l *link) sendInput(ctx context.Context, input io.Reader, unread chan<- struct{}, fail func(error)) {
	for buffer := make([]byte, chunk); ; {
		n, err := input.Read(buffer)
		if n > 0 && unread != nil {
			select {
			case unread <- struct{}{}:
			case <-ctx.Done():
				return
			}
		}

		switch {
		case n > 0 && l.send(kindStdin, buffer[:n]) != nil: // the command has ended
			return
		case err == io.EOF: // a wrapped one is a failure, as of an HTTP request whose server hangs up
			_ = l.send(kindStdin, nil)
			return
		case err != nil:
			fail(fmt.Errorf("cluster: reading the input: %w", err))
			return
		}
	}
}

func (l *link) sendSizes(ctx context.Context, sizes <-chan workload.TerminalSize) {
	for {
		select {
		case size, open := <-sizes:
			if !open || l.sendJSON(kindResize, size) != nil {
				return
			}
		case <-ctx.Done():
			return
		}
	}
}

// Serve answers a Call with run, whose context ends when the caller has gone. It closes the connection.
func Serve(ctx context.Context, c net.Conn, run func(context.Context, state.ExecOptions) error) error {
	return serve(ctx, c, func(ctx context.Context, s start, streams session.Streams) (answer, error) {
		o := state.ExecOptions{
			Container: s.Container,
			Stdin:     streams.Stdin,
			Stdout:    streams.Stdout,
			Stderr:    streams.Stderr,
			TTY:       s.TTY,
			Resize:    streams.Resize,
		}
		for _, word := range s.Command {
			o.Command = append(o.Command, string(word))
		}

		if s.Detach && s.Stdin {
			return answer{}, runUntilEndOfInput(ctx, o, run)
		}
		return answer{}, run(ctx, o)
	})
}

// serve is the other end of exchange.
func serve(ctx context.Context, c net.Conn, run func(context.Context, start, session.Streams) (answer, error)) error {
	var beside sync.WaitGroup
	defer beside.Wait()
	defer c.Close()

	l := &link{conn: c}
	kind, data, err := l.receive()
	if err != nil {
		return err
	}
	if kind != kindStart {
		return errors.New("the first frame has no command")
	}

	var s start
	if err := json.Unmarshal(data, &s); err != nil {
		return fmt.Errorf("decoding the command: %w", err)
	}

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	input, toInput := io.Pipe()
	sizes := make(chan workload.TerminalSize, 1)

	streams := session.Streams{Stdout: frameWriter{l, kindStdout}, Stderr: frameWriter{l, kindStderr}, Resize: sizes}
	if s.Stdin {
		streams.Stdin = input
	}

	gone := make(chan struct{})
	beside.Go(func() { l.keepAlive(ctx); cancel() }) // it notices the end while the input is not read
	queue := make(chan []byte, s.queueLength())
	beside.Go(func() { l.passInput(queue, toInput, s.TTY) })

	beside.Go(func() {
		l.receiveInput(queue, sizes)
		cancel()
		c.Close() // a write may wait
		toInput.CloseWithError(io.ErrUnexpectedEOF)
		close(queue)
		close(gone)
	})

	values, err := run(ctx, s, streams)
	input.Close()
	values.Reusable = s.Call != nil && l.reusable() != nil
	err = l.sendJSON(kindResult, describeResult(values, err))

	select { // to close with input unread would reset the connection, and could lose the result
	case <-gone:
	case <-time.After(patience):
	}

	return err
}

// passInput gives the command its input.
func (l *link) passInput(queue <-chan []byte, input *io.PipeWriter, confirms bool) {
	for data := range queue {
		if len(data) == 0 {
			input.Close()
			continue
		}

		_, _ = input.Write(data) // the command may have ended
		if confirms {
			_ = l.send(kindTaken, nil) // receiveInput notices a broken connection
		}
	}
}

func (l *link) receiveInput(input chan<- []byte, sizes chan workload.TerminalSize) {
	for {
		var size workload.TerminalSize
		switch kind, data, err := l.receive(); {
		case err != nil || kind == kindStdin && len(data) > chunk:
			return
		case kind == kindReuse && l.hasSentLast.Load() && l.reusable() != nil:
			l.reusable().Reuse()
			return
		case kind == kindStdin:
			input <- data
		case kind == kindResize && json.Unmarshal(data, &size) == nil:
			select { // only the latest counts
			case <-sizes:
			default:
			}
			sizes <- size
		}
	}
}
