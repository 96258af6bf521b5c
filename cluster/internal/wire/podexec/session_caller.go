package podexec

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"

	"github.com/clusterparts/clusterparts/cluster/internal/base/snapshots"
	"github.com/clusterparts/clusterparts/cluster/internal/wire/filecall"
	"github.com/clusterparts/clusterparts/cluster/session"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/manifest"
	"github.com/clusterparts/clusterparts/internal/validation"
)

// Dialer is how the calls of a session reach a pod. A client sets only UntilClosed and Dial.
type Dialer struct {
	// UntilClosed returns a context that also ends when the node or the client is closed.
	UntilClosed func(context.Context) (context.Context, context.CancelFunc)
	// Dial sends a [SessionRequest], and returns its connection. method names the kind of the call.
	Dial func(ctx context.Context, podKey, container, method string) (net.Conn, error)
	// Registry returns that of the calling node, or nil. MayPut becomes snapshots.Request.MayPut.
	Registry func() snapshots.Receiver
	MayPut   func(key string) error
}

// Unreachable marks a failure to connect like a connection that has broken, so that one test tells a caller to try
// again. It leaves the error as it is if ctx has ended, or the call has not got its turn.
func Unreachable(ctx context.Context, err error) error {
	if ctx.Err() != nil || errors.Is(err, session.ErrLimit) {
		return err
	}
	return fmt.Errorf("%w%.0w", err, io.ErrUnexpectedEOF) // only for errors.Is
}

// FollowsCommand reports whether the calls of a method last as long as a command does.
func FollowsCommand(method string) bool { return method == methodRun || method == methodAttach }

// NewSession returns a session that sends each call as a request of its own to [ServeSession].
func NewSession(d Dialer, podKey string) *session.Session {
	return session.New(func(container string) session.Backend {
		c := &caller{dialer: d, podKey: podKey, container: container}
		backend := session.Backend{
			Run:      c.runCommand,
			Start:    c.startCommand,
			Attach:   c.attachCommand,
			Describe: c.describeCommand,
			Send:     c.sendInput,
			Resize:   c.resizeTerminal,
			Signal:   c.signalCommand,
			Remove:   c.removeCommand,
			Commands: c.listCommands,
			Snapshot: c.takeSnapshot,
		}

		filecall.Sender(c.sendFileCall).Offer(&backend)
		return backend
	})
}

// caller sends the calls for one container.
type caller struct {
	dialer            Dialer
	podKey, container string
}

func (c *caller) sendCall(ctx context.Context, q call, streams session.Streams) (answer, error) {
	errs := validation.FieldErrors{Object: "Session"}
	checkPodKey(&errs, c.podKey)
	if c.container != "" && manifest.DNSLabel(c.container) != "" {
		errs.Addf("Container", "is %.80q; must be a container's name", c.container)
	}
	if err := errs.Err(); err != nil {
		return answer{}, err
	}

	ctx, release := c.dialer.UntilClosed(ctx)
	defer release()

	conn, err := c.dialer.Dial(ctx, c.podKey, c.container, cmp.Or(q.File.Method, q.Method))
	if err != nil {
		return answer{}, err
	}

	if q.Command.Size != (workload.TerminalSize{}) {
		q.Method += sizedSuffix
	}

	return exchange(ctx, conn, start{Call: &q, TTY: q.Command.TTY}, streams)
}

func (c *caller) runCommand(ctx context.Context, command session.Command, streams session.Streams) error {
	_, err := c.sendCall(ctx, call{Method: methodRun, Command: command}, streams)
	return err
}

func (c *caller) startCommand(ctx context.Context, id string, command session.Command) error {
	_, err := c.sendCall(ctx, call{Method: methodStart, Name: id, Command: command}, session.Streams{})
	return err
}

// attachCommand counts the output here, since what the node has sent may not have arrived.
func (c *caller) attachCommand(ctx context.Context, id string, opts session.AttachOptions) (int64, error) {
	next := opts.Offset
	q := call{Method: methodAttach, Name: id, Offset: opts.Offset, NoWait: opts.NoWait, CloseStdin: opts.CloseStdin}

	a, err := c.sendCall(ctx, q, session.Streams{
		Stdin:  opts.Stdin,
		Stdout: offsetWriter{opts.Stdout, &next},
		Stderr: offsetWriter{opts.Stderr, &next},
		Resize: opts.Resize,
	})
	if errors.Is(err, session.ErrDropped) {
		next = max(next, a.Next)
	}

	return next, err
}

func (c *caller) describeCommand(ctx context.Context, id string) (session.Command, error) {
	a, err := c.sendCall(ctx, call{Method: methodDescribe, Name: id}, session.Streams{})
	return a.Command, err
}

// sendInput bounds the count, since the caller may slice by it, and the pod's node may be compromised.
func (c *caller) sendInput(ctx context.Context, id string, data []byte, end bool) (int, error) {
	a, err := c.sendCall(ctx, call{Method: methodSend, Name: id, Input: data, CloseStdin: end}, session.Streams{})
	return min(max(a.Sent, 0), len(data)), err
}

func (c *caller) resizeTerminal(ctx context.Context, id string, size workload.TerminalSize) error {
	_, err := c.sendCall(ctx, call{Method: methodResize, Name: id, Size: size}, session.Streams{})
	return err
}

func (c *caller) signalCommand(ctx context.Context, id string, signal int) error {
	_, err := c.sendCall(ctx, call{Method: methodSignal, Name: id, Signal: signal}, session.Streams{})
	return err
}

func (c *caller) removeCommand(ctx context.Context, id string) error {
	_, err := c.sendCall(ctx, call{Method: methodRemove, Name: id}, session.Streams{})
	return err
}

func (c *caller) listCommands(ctx context.Context) ([]session.CommandStatus, error) {
	a, err := c.sendCall(ctx, call{Method: methodCommands}, session.Streams{})
	return a.Commands, err
}

// takeSnapshot lets the node's registry, if there is one, talk with the runner through the call's streams.
func (c *caller) takeSnapshot(ctx context.Context, name string, opts session.SnapshotOptions) (string, error) {
	send := func(ctx context.Context, link snapshots.Link) (string, error) {
		q := call{Method: methodSnapshot, Name: name, Snapshot: opts}
		a, err := c.sendCall(ctx, q, session.Streams{Stdin: link.Reader, Stdout: link.Writer})
		return a.Image, err
	}

	var receive snapshots.Receiver
	if c.dialer.Registry != nil {
		receive = c.dialer.Registry()
	}
	if receive == nil {
		return send(ctx, snapshots.Link{})
	}

	return receive(ctx, snapshots.Request{
		Pod:       c.podKey,
		Container: c.container,
		Name:      name,
		MaxBytes:  opts.MaxBytes,
		MayPut:    c.dialer.MayPut,
		Call:      send,
	})
}

// offsetWriter advances an offset by what its writer has taken.
type offsetWriter struct {
	to     io.Writer
	offset *int64
}

func (w offsetWriter) Write(p []byte) (int, error) {
	n, err := w.to.Write(p)
	*w.offset += int64(n)
	return n, err
}
