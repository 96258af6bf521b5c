package session

import (
	"context"
	"errors"
	"fmt"
	"io"

	"github.com/clusterparts/clusterparts/cluster/workload"
)

var (
	// ErrPaused means that the call needs the container's processes, and the pod is paused.
	ErrPaused = errors.New("session: the pod is paused")
	// ErrLimit means that files or a snapshot are larger than the call allows, that the container has [MaxCommands],
	// or that a call has waited for its turn in vain.
	ErrLimit = errors.New("session: a limit is exceeded")
	// ErrNoCommand means that the present run of the container has no command with the ID.
	ErrNoCommand = errors.New("session: there is no such command")
	// ErrDropped means that the output at an offset has been dropped to stay within Command.MaxOutput, or that a
	// watch has lost changes.
	ErrDropped = errors.New("session: that part of the output has been dropped")
)

// Session names one container of a pod. A Session holds no connection, so it costs nothing and is never closed. All
// methods are safe for concurrent use.
type Session struct {
	container string
	backendOf func(container string) Backend
}

// New returns the session of a pod's main container. Most programs get a Session from a node or a client instead.
// backendOf returns the backend of a container, and gets "" for the main container.
func New(backendOf func(container string) Backend) *Session { return &Session{backendOf: backendOf} }

// Container returns the session of another container of the same pod.
func (s *Session) Container(name string) *Session {
	return &Session{container: name, backendOf: s.backendOf}
}

func (s *Session) backend() Backend {
	if s.backendOf == nil {
		return Backend{}
	}
	return s.backendOf(s.container)
}

// Backend does the work of a [Session] in one container. A runner gives its Backend to runner.Running.SessionWith.
//
// Each function keeps the contract of the method with its name. The arguments are valid, limits have their defaults,
// and no writer is nil. The error for a command that has failed has a method ExitCode() int, and may have ExitReason()
// string. A function writes nothing after it has returned, but need not wait for a Read. Calls are concurrent. For a
// function that is nil, the method returns errors.ErrUnsupported.
type Backend struct {
	Run      func(ctx context.Context, c Command, streams Streams) error
	Start    func(ctx context.Context, id string, c Command) error
	Attach   func(ctx context.Context, id string, opts AttachOptions) (next int64, err error)
	Signal   func(ctx context.Context, id string, signal int) error
	Remove   func(ctx context.Context, id string) error
	Commands func(ctx context.Context) ([]CommandStatus, error)
	Describe func(ctx context.Context, id string) (Command, error)
	Send     func(ctx context.Context, id string, data []byte, end bool) (n int, err error)
	Resize   func(ctx context.Context, id string, size workload.TerminalSize) error

	WriteFile func(ctx context.Context, path string, content io.Reader, opts WriteOptions) error
	ReadFile  func(ctx context.Context, path string, to io.Writer, opts ReadOptions) error
	CopyIn    func(ctx context.Context, dir string, archive io.Reader, opts WriteOptions) error
	CopyOut   func(ctx context.Context, path string, to io.Writer, opts ReadOptions) error

	// ReadDir and Watch call each on the calling goroutine, and stop at its first error.
	Stat      func(ctx context.Context, path string, opts FileOptions) (FileInfo, error)
	ReadDir   func(ctx context.Context, dir string, opts FileOptions, each func(FileInfo) error) error
	Watch     func(ctx context.Context, dir string, opts FileOptions, each func(FileEvent) error) error
	Mkdir     func(ctx context.Context, dir string, opts FileOptions) error
	Rename    func(ctx context.Context, from, to string, opts FileOptions) error
	RemoveAll func(ctx context.Context, path string, opts FileOptions) error

	Snapshot func(ctx context.Context, name string, opts SnapshotOptions) (image string, err error)
}

func unsupported(method string) error {
	return fmt.Errorf("session: the pod's runner does not offer %s: %w", method, errors.ErrUnsupported)
}
