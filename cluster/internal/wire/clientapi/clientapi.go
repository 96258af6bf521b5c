// Package clientapi is a server's side of the methods of remote.Client that the store does not answer: logs, exec,
// sessions, connections to pods, usage, events and drains.
//
// Clients have no permissions of their own for these methods. Each request needs the access to the store that would
// give the client the same knowledge or power. Package relay has the formats of the requests.
package clientapi

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/internal/wire/peer"
	"github.com/clusterparts/clusterparts/cluster/internal/wire/podexec"
	"github.com/clusterparts/clusterparts/cluster/internal/wire/relay"
	"github.com/clusterparts/clusterparts/cluster/session"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/raftstore"
)

// Config is what the handlers need of their node. All fields are required.
type Config struct {
	Node string
	// Authorize returns nil if the store with that ID is the node's, and would allow ops to a client with those names
	// in its certificate.
	Authorize func(clusterID string, names []string, ops ...raftstore.Op) error
	// DialTimeout limits DialPod.
	DialTimeout time.Duration
	// Session is podstream.Client.ClientSession.
	Session func(podKey string, mayPut func(key string) error) *session.Session

	// These are the node's methods of the same names.
	Logs         func(ctx context.Context, podKey string, opts state.LogOptions) (io.ReadCloser, error)
	Exec         func(ctx context.Context, podKey string, opts state.ExecOptions) error
	DialPod      func(ctx context.Context, podKey string, port uint16) (net.Conn, error)
	Usage        func(ctx context.Context, prefix string) ([]workload.Usage, error)
	Events       func() []state.Event
	WaitRevision func(context.Context, raftstore.Revision) error
	Drain        func(ctx context.Context, name string) error
	ForgetWith   func(ctx context.Context, name string, opts state.RemoveOptions) error
}

type server struct{ cfg Config }

// Handlers returns the handlers of all requests of clients, by name.
func Handlers(cfg Config) map[string]peer.ClientHandler {
	s := &server{cfg: cfg}
	return map[string]peer.ClientHandler{
		relay.Logs:             s.serveLogs,
		podexec.Request:        s.serveExec,
		relay.Dial:             s.serveDial,
		relay.Call:             s.serveCall,
		podexec.SessionRequest: s.serveSession,
	}
}

func (s *server) serveLogs(ctx context.Context, c *peer.Conn, names []string, args json.RawMessage) error {
	return relay.Serve(ctx, c, func(ctx context.Context) (io.ReadCloser, error) { return s.openLog(ctx, names, args) })
}

// openLog needs permission to read the pod's row.
func (s *server) openLog(ctx context.Context, names []string, args json.RawMessage) (io.ReadCloser, error) {
	var q relay.LogQuery
	if err := json.Unmarshal(args, &q); err != nil {
		return nil, err
	}

	if err := s.cfg.Authorize(q.Cluster, names, onKey(raftstore.GetKey, schema.Pods+q.Pod)); err != nil {
		return nil, err
	}

	return s.cfg.Logs(ctx, q.Pod, state.LogOptions{
		Tail:       q.Tail,
		Follow:     q.Follow,
		Container:  q.Container,
		Previous:   q.Previous,
		Timestamps: q.Timestamps,
		Since:      q.Since,
		Stream:     q.Stream,
	})
}

func (s *server) serveExec(ctx context.Context, c *peer.Conn, names []string, args json.RawMessage) error {
	return podexec.Serve(ctx, c, func(ctx context.Context, opts state.ExecOptions) error {
		return s.exec(ctx, names, args, opts)
	})
}

// exec needs permission to write the pod's row: such a client can run anything in the pod's place.
func (s *server) exec(ctx context.Context, names []string, args json.RawMessage, opts state.ExecOptions) error {
	var to podexec.Target
	if err := json.Unmarshal(args, &to); err != nil {
		return err
	}

	if err := s.cfg.Authorize(to.Cluster, names, onKey(raftstore.PutKey, schema.Pods+to.Pod)); err != nil {
		return err
	}

	return s.cfg.Exec(ctx, to.Pod, opts)
}

func (s *server) serveSession(ctx context.Context, c *peer.Conn, names []string, args json.RawMessage) error {
	return podexec.ServeSession(ctx, c, func(context.Context) (*session.Session, <-chan struct{}, error) {
		found, err := s.findSession(names, args)
		return found, nil, err
	})
}

// findSession needs the same permission as exec, also for reading files, which may be Secrets.
func (s *server) findSession(names []string, args json.RawMessage) (*session.Session, error) {
	var to podexec.Target
	if err := json.Unmarshal(args, &to); err != nil {
		return nil, err
	}

	mayPut := func(key string) error { return s.cfg.Authorize(to.Cluster, names, onKey(raftstore.PutKey, key)) }
	if err := mayPut(schema.Pods + to.Pod); err != nil {
		return nil, err
	}

	return s.cfg.Session(to.Pod, mayPut).Container(to.Container), nil
}

func (s *server) serveDial(ctx context.Context, c *peer.Conn, names []string, args json.RawMessage) error {
	pod, err := s.dialPod(ctx, names, args)
	if err != nil {
		return relay.SendResult(c, err)
	}

	return c.Join(ctx, pod, func() error { return relay.SendResult(c, nil) })
}

// dialPod needs the same permission as exec, since it too passes all network policies.
func (s *server) dialPod(ctx context.Context, names []string, args json.RawMessage) (net.Conn, error) {
	var q relay.DialQuery
	if err := json.Unmarshal(args, &q); err != nil {
		return nil, err
	}

	if err := s.cfg.Authorize(q.Cluster, names, onKey(raftstore.PutKey, schema.Pods+q.Pod)); err != nil {
		return nil, err
	}

	ctx, cancel := context.WithTimeout(ctx, s.cfg.DialTimeout)
	defer cancel()

	return s.cfg.DialPod(ctx, q.Pod, q.Port)
}

// serveCall serves the methods that have a single result.
func (s *server) serveCall(ctx context.Context, c *peer.Conn, names []string, args json.RawMessage) error {
	return relay.Serve(ctx, c, func(ctx context.Context) (io.ReadCloser, error) { return s.call(ctx, names, args) })
}

// call returns the method's result as JSON.
func (s *server) call(ctx context.Context, names []string, args json.RawMessage) (io.ReadCloser, error) {
	var q relay.CallQuery
	if err := json.Unmarshal(args, &q); err != nil {
		return nil, err
	}

	needs, method := s.findMethod(ctx, q)
	if err := s.cfg.Authorize(q.Cluster, names, needs...); err != nil {
		return nil, err
	}

	result, err := method()
	if err != nil {
		return nil, err
	}

	data, err := json.Marshal(result)
	return io.NopCloser(bytes.NewReader(data)), err
}

// findMethod returns the method that a query names, and the access to the store that the method needs.
func (s *server) findMethod(ctx context.Context, q relay.CallQuery) (needs []raftstore.Op, method func() (any, error)) {
	switch q.Method {
	case relay.Usage:
		needs = append(needs, onPrefix(raftstore.GetKey, schema.Pods+q.Name))
		method = func() (any, error) { return s.cfg.Usage(ctx, q.Name) }
	case relay.Events:
		needs = append(needs, onPrefix(raftstore.GetKey, workload.Prefix))
		method = func() (any, error) { return s.cfg.Events(), nil }
	case relay.WaitRevision:
		method = func() (any, error) { return nil, s.cfg.WaitRevision(ctx, q.Revision) }
	case relay.Drain:
		needs = append(needs, onKey(raftstore.PutKey, schema.Nodes+q.Name))
		method = func() (any, error) { return nil, s.cfg.Drain(ctx, q.Name) }
	case relay.ForgetWith: // it changes the store's voters
		needs = append(needs, onPrefix(raftstore.DeleteKey, ""))
		method = func() (any, error) { return s.forget(ctx, q) }
	default:
		method = func() (any, error) {
			return nil, fmt.Errorf("%w: %s does not know the method %.40q", raftstore.ErrVersion, s.cfg.Node, q.Method)
		}
	}

	return needs, method
}

// forget returns a refusal as its result, since an error travels only as a text.
func (s *server) forget(ctx context.Context, q relay.CallQuery) (*state.LossError, error) {
	err := s.cfg.ForgetWith(ctx, q.Name, state.RemoveOptions{Force: q.Force})
	if loss, isLoss := errors.AsType[*state.LossError](err); isLoss {
		return loss, nil
	}
	return nil, err
}

func onKey(kind raftstore.Kind, key string) raftstore.Op { return raftstore.Op{Kind: kind, Key: key} }

func onPrefix(kind raftstore.Kind, prefix string) raftstore.Op {
	return raftstore.Op{Kind: kind, Range: &raftstore.Range{Prefix: prefix}}
}
