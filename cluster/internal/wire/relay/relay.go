// Package relay passes a stream that a node has opened on to a client. A client asks the node that serves it, not the
// pod's: so it gets what that node's own call does, and needs a way to no other node.
package relay

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"sync"
	"sync/atomic"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/wire/peer"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/internal/errorkind"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/raftstore"
)

const (
	keepAlive = 2 * time.Second
	patience  = 5 * keepAlive
	maxText   = 600 // bytes of an error, which fit a line however JSON escapes them
)

// Logs is the name of the request with a LogQuery.
const Logs = "logs"

// LogQuery has the arguments of Node.Logs.
type LogQuery struct {
	Cluster   string `json:"cluster"` // the ID of the store that the client keeps to
	Pod       string `json:"pod"`
	Tail      int    `json:"tail,omitempty"`
	Follow    bool   `json:"follow,omitempty"`
	Container string `json:"container,omitempty"`
	Previous  bool   `json:"previous,omitempty"`

	Timestamps bool            `json:"timestamps,omitempty"`
	Since      time.Time       `json:"since,omitzero"`
	Stream     state.LogStream `json:"stream,omitempty"`
}

// frame is a line of the answer. An empty one shows that the node is still there.
type frame struct {
	Open  bool   `json:"open,omitempty"`  // the call has succeeded
	Bytes int    `json:"bytes,omitempty"` // of the stream, which follow the line
	Error string `json:"error,omitempty"` // ends the answer
	Kind  string `json:"kind,omitempty"`

	// IsShed marks raftstore.ErrOverloaded. As a kind, it would not match ErrNoLeader for a client that lacks the name.
	IsShed bool `json:"shed,omitempty"`
}

// kinds are the errors that a client can tell apart, the most telling first.
var kinds = errorkind.List{
	{Name: "broken", Err: io.ErrUnexpectedEOF},
	{Name: "moved", Err: state.ErrPodMoved},
	{Name: "denied", Err: raftstore.ErrDenied},
	{Name: "cluster", Err: raftstore.ErrCluster},
	{Name: "missing", Err: raftstore.ErrNotFound},
	{Name: "leaderless", Err: raftstore.ErrNoLeader},
	{Name: "stopped", Err: state.ErrNotRunning},
	{Name: "in use", Err: state.ErrNodeInUse},
	{Name: "conflict", Err: raftstore.ErrConflict},
	{Name: "version", Err: raftstore.ErrVersion},
	{Name: "no majority", Err: raftstore.ErrNoMajority},
}

const kindEnd = "end"

// Serve sends what open returns, until that or the client ends.
func Serve(ctx context.Context, c *peer.Conn, open func(context.Context) (io.ReadCloser, error)) error {
	var wg sync.WaitGroup
	defer wg.Wait()
	defer c.Close()

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	out := &sender{conn: c}
	wg.Go(func() { // the client sends nothing more, so this returns when it has gone
		_, _ = c.Read(make([]byte, 1))
		cancel()
	})

	wg.Go(func() {
		for retry.Sleep(ctx, keepAlive) {
			_ = out.send(frame{}, nil) // the Read fails too
		}
	})

	stream, err := open(ctx)
	if err == nil {
		defer stream.Close()
		err = out.send(frame{Open: true}, nil)
	}

	if err == nil {
		_, err = io.Copy(out, stream)
	}

	return out.send(describeEnd(err), nil)
}

func describeEnd(err error) frame {
	if err == nil {
		return frame{Error: io.EOF.Error(), Kind: kindEnd}
	}

	text := err.Error()
	return frame{
		Error:  text[:min(len(text), maxText)],
		Kind:   kinds.NameOf(err),
		IsShed: errors.Is(err, raftstore.ErrOverloaded),
	}
}

type sender struct {
	mu   sync.Mutex
	conn *peer.Conn
}

func (s *sender) Write(b []byte) (int, error) { return len(b), s.send(frame{Bytes: len(b)}, b) }

func (s *sender) send(f frame, data []byte) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	err := s.conn.SendLine(f)
	if err == nil && len(data) > 0 {
		_, err = s.conn.Write(data)
	}
	return err
}

// Receive waits until the node has opened the stream, and returns it. c closes when ctx ends. An error, and the
// stream's Close, close c and call release.
func Receive(ctx context.Context, c *peer.Conn, release func()) (io.ReadCloser, error) {
	s := &stream{conn: c, cause: func() error { return context.Cause(ctx) }, release: release}
	for !s.open && s.err == nil {
		s.receiveFrame()
	}
	if s.err != nil {
		s.Close()
		return nil, s.err
	}
	return s, nil
}

type stream struct {
	conn    *peer.Conn
	cause   func() error
	release func()
	closed  atomic.Bool

	open bool
	left int // of the present frame
	err  error
}

func (s *stream) receiveFrame() {
	var f frame
	_ = s.conn.SetReadDeadline(time.Now().Add(patience))
	if err := s.conn.ReceiveLine(&f); err != nil {
		s.err = s.explainBreak(err.Error())
		return
	}

	s.open, s.left = s.open || f.Open, f.Bytes
	if f.Error == "" {
		return
	}

	switch {
	case f.Kind == kindEnd:
		s.err = io.EOF
	case s.open:
		s.err = s.explainBreak(f.Error)
	default:
		s.err = errors.New(f.Error)
	}

	s.err = cmp.Or(f.knownError(), s.err)
}

// knownError returns nil unless the frame has an error of one of the kinds.
func (f frame) knownError() error {
	if f.IsShed {
		return errorkind.New(f.Error, raftstore.ErrOverloaded)
	}
	if kind := kinds.Find(f.Kind); kind != nil {
		return errorkind.New(f.Error, kind)
	}
	return nil
}

func (s *stream) Read(b []byte) (int, error) {
	for s.err == nil && s.left <= 0 {
		s.receiveFrame()
	}

	if s.err != nil {
		return 0, s.err
	}

	_ = s.conn.SetReadDeadline(time.Now().Add(patience))
	n, err := s.conn.Read(b[:min(len(b), s.left)])

	s.left -= n
	if err != nil {
		s.err = s.explainBreak(err.Error())
	}

	return n, s.err
}

// explainBreak takes the reason as a text, so that the error cannot match io.EOF.
func (s *stream) explainBreak(reason string) error {
	if s.closed.Load() {
		return fs.ErrClosed
	}
	if cause := s.cause(); cause != nil {
		return fmt.Errorf("cluster: reading from the server: %w", cause)
	}
	return fmt.Errorf("cluster: the stream from the server broke off (%s): %w", reason, io.ErrUnexpectedEOF)
}

func (s *stream) Close() error {
	s.closed.Store(true)
	s.conn.Close()
	s.release()
	return nil
}
