package podstream

import (
	"context"
	"encoding/json"
	"errors"
	"net"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/pod/podlog"
	"github.com/clusterparts/clusterparts/cluster/internal/rows/events"
	"github.com/clusterparts/clusterparts/cluster/internal/rows/view"
	"github.com/clusterparts/clusterparts/cluster/internal/wire/peer"
	"github.com/clusterparts/clusterparts/cluster/internal/wire/podexec"
	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/cluster/session"
	"github.com/clusterparts/clusterparts/cluster/state"
)

// Pods are the pods that run on the local node.
type Pods interface {
	Exec(ctx context.Context, key string, placement uint64, container string, e runner.Exec) error
	DialPod(ctx context.Context, key string, placement uint64, port uint16) (net.Conn, error)
	Session(
		ctx context.Context, key string, placement uint64, container string,
	) (_ session.Backend, ended <-chan struct{}, _ error)
}

// Server is the side of the streams on a pod's node. Set the fields before calling Handlers.
type Server struct {
	Node string
	Logs *podlog.Logs
	Pods Pods // nil if the node runs none
	// Caches returns the node's caches, or nil until they are loaded.
	Caches func() *view.View
	// KeepAlive is how often the follower of a log is told that the node is still there.
	KeepAlive time.Duration
	// DialTimeout limits the connecting to a pod's port.
	DialTimeout time.Duration
}

// Handlers returns the handlers of the requests of a [Client], by name.
func (s *Server) Handlers() map[string]peer.Handler {
	logs := &podlog.Server{Logs: s.Logs, Ended: s.hasPlacementEnded, KeepAlive: s.KeepAlive}
	return map[string]peer.Handler{
		podlog.Request:         logs.Accept,
		podexec.Request:        s.acceptExec,
		dialRequest:            s.acceptDial,
		podexec.SessionRequest: s.acceptSession,
	}
}

// hasPlacementEnded reports whether a pod is known to run no more on this node.
func (s *Server) hasPlacementEnded(q podlog.Query) bool {
	v := s.Caches()
	if v == nil || v.Pods.Revision() < q.Revision {
		return false
	}

	row, exists := v.Pods.Get(q.Pod)
	here := exists && row.Value.Status.Node == s.Node && row.Value.Status.Placement == q.Placement
	return !here || row.Value.Finished()
}

// decodeTarget refuses a request that is malformed, or that comes to a node without pods.
func (s *Server) decodeTarget(args json.RawMessage, target any) error {
	if err := json.Unmarshal(args, target); err != nil || s.Pods == nil {
		return errors.Join(err, errors.New("it runs no such pod"))
	}
	return nil
}

func (s *Server) acceptExec(_ string, args json.RawMessage) (func(context.Context, *peer.Conn) error, error) {
	var to podexec.Target
	if err := s.decodeTarget(args, &to); err != nil {
		return nil, err
	}

	run := func(ctx context.Context, o state.ExecOptions) error {
		return s.Pods.Exec(ctx, to.Pod, to.Placement, o.Container, runner.Exec{
			Command: o.Command,
			Stdin:   o.Stdin,
			Stdout:  o.Stdout,
			Stderr:  o.Stderr,
			TTY:     o.TTY,
			Resize:  o.Resize,
		})
	}

	return func(ctx context.Context, c *peer.Conn) error { return podexec.Serve(ctx, c, run) }, nil
}

func (s *Server) acceptDial(_ string, args json.RawMessage) (func(context.Context, *peer.Conn) error, error) {
	var to dialTarget
	if err := s.decodeTarget(args, &to); err != nil {
		return nil, err
	}

	return func(ctx context.Context, c *peer.Conn) error {
		dialing, cancel := context.WithTimeout(ctx, s.DialTimeout)
		defer cancel()

		pod, err := s.Pods.DialPod(dialing, to.Pod, to.Placement, to.Port)
		if err != nil {
			stopped := errors.Is(err, state.ErrNotRunning)
			return c.SendLine(dialResult{Error: events.Shorten(err.Error()), Stopped: stopped})
		}

		return c.Join(ctx, pod, func() error { return c.SendLine(dialResult{}) })
	}, nil
}
