package podexec

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"sync"

	"github.com/clusterparts/clusterparts/cluster/internal/base/snapshots"
	"github.com/clusterparts/clusterparts/cluster/internal/wire/filecall"
	"github.com/clusterparts/clusterparts/cluster/session"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/chans"
	"github.com/clusterparts/clusterparts/raftstore"
)

// SessionRequest is the name of the request with a Target for one call of a session. The name differs from [Request],
// which has no field for a command's user.
const SessionRequest = "session"

// The methods of a session.
const (
	methodRun      = "run"
	methodStart    = "start"
	methodAttach   = "attach"
	methodDescribe = "describe"
	methodSend     = "send"
	methodResize   = "resize"
	methodSignal   = "signal"
	methodRemove   = "remove"
	methodCommands = "commands"
	methodFile     = "file"
	methodSnapshot = "snapshot"
)

// sizedSuffix follows the method of a command with a Size.
const sizedSuffix = "Sized"

// call is a method of a session with its arguments. Files travel as standard input and output.
type call struct {
	Method string `json:"method"`
	Name   string `json:"name,omitempty"` // a command's ID, or an image's name

	Command    session.Command         `json:"command,omitzero"`
	Signal     int                     `json:"signal,omitempty"`
	Input      []byte                  `json:"input,omitempty"`
	Size       workload.TerminalSize   `json:"size,omitzero"`
	Offset     int64                   `json:"offset,omitempty"`
	NoWait     bool                    `json:"noWait,omitempty"`
	CloseStdin bool                    `json:"closeStdin,omitempty"`
	File       filecall.Call           `json:"file,omitzero"`
	Snapshot   session.SnapshotOptions `json:"snapshot,omitzero"`
}

// answer is what a method returns beside its error.
type answer struct {
	Next     int64           `json:"next,omitempty"`
	Sent     int             `json:"sent,omitempty"`
	Command  session.Command `json:"command,omitzero"`
	Commands commandList     `json:"commands,omitempty"`
	Image    string          `json:"image,omitempty"`

	// Reusable says that the connection can carry another request.
	Reusable bool `json:"reusable,omitempty"`
}

// commandList is bounded before it is decoded, since a compromised node can make a status of three bytes.
type commandList []session.CommandStatus

func (l *commandList) UnmarshalJSON(data []byte) error {
	const maxBytes = session.MaxCommands << 10
	if len(data) > maxBytes {
		return fmt.Errorf("%w: the pod's node lists too many commands", session.ErrLimit)
	}

	return json.Unmarshal(data, (*[]session.CommandStatus)(l))
}

// Finder returns the session that a request is for. ended is closed when the container's run ends, and may be nil.
type Finder func(context.Context) (s *session.Session, ended <-chan struct{}, err error)

// ServeSession answers one call of a session that [NewSession] has made, and closes the connection. The call goes to
// the session that find returns, which checks the arguments again.
func ServeSession(ctx context.Context, c net.Conn, find Finder) error {
	return serve(ctx, c, func(ctx context.Context, first start, streams session.Streams) (answer, error) {
		if first.Call == nil {
			return answer{}, errors.New("the first frame has no call")
		}

		s, ended, err := find(ctx)
		if err != nil {
			return answer{}, err
		}

		return first.Call.invokeUntil(ctx, ended, s, streams)
	})
}

// invokeUntil also ends the input, so that a stalled upload holds no file of a container that is gone.
func (c *call) invokeUntil(
	ctx context.Context, ended <-chan struct{}, s *session.Session, streams session.Streams,
) (answer, error) {
	var watcher sync.WaitGroup
	defer watcher.Wait()

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	watcher.Go(func() {
		select {
		case <-ended:
		case <-ctx.Done():
		}

		cancel()
		if input, closes := streams.Stdin.(io.Closer); closes {
			input.Close()
		}
	})

	a, err := c.invoke(ctx, s, streams)
	wasInterrupted := errors.Is(err, context.Canceled) || errors.Is(err, io.ErrClosedPipe)
	if wasInterrupted && chans.IsClosed(ended) {
		return a, fmt.Errorf("%w: the container's run has ended during the call", state.ErrNotRunning)
	}

	return a, err
}

func (c *call) invoke(ctx context.Context, s *session.Session, streams session.Streams) (a answer, err error) {
	switch c.Method {
	case methodRun, methodRun + sizedSuffix:
		err = s.Run(ctx, c.Command, streams)
	case methodStart, methodStart + sizedSuffix:
		err = s.Start(ctx, c.Name, c.Command)
	case methodAttach:
		a.Next, err = s.Attach(ctx, c.Name, session.AttachOptions{
			Offset:     c.Offset,
			NoWait:     c.NoWait,
			Stdin:      streams.Stdin,
			Stdout:     streams.Stdout,
			Stderr:     streams.Stderr,
			Resize:     streams.Resize,
			CloseStdin: c.CloseStdin,
		})
	case methodDescribe:
		a.Command, err = s.Describe(ctx, c.Name)
	case methodSend:
		a.Sent, err = s.Send(ctx, c.Name, c.Input, c.CloseStdin)
	case methodResize:
		err = s.Resize(ctx, c.Name, c.Size)
	case methodSignal:
		err = s.Signal(ctx, c.Name, c.Signal)
	case methodRemove:
		err = s.Remove(ctx, c.Name)
	case methodCommands:
		a.Commands, err = s.Commands(ctx)
	case methodFile:
		err = c.invokeFileCall(ctx, s, streams)
	case methodSnapshot:
		if streams.Stdin != nil {
			c.Snapshot.Registry = snapshots.Link{Reader: streams.Stdin, Writer: streams.Stdout}
		}
		a.Image, err = s.Snapshot(ctx, c.Name, c.Snapshot)
	default:
		err = fmt.Errorf("%w: a node does not know the method %.40q of sessions", raftstore.ErrVersion, c.Method)
	}

	return a, err
}
