// Package envd answers what E2B's clients ask of envd, the daemon that E2B runs in each sandbox: calls for processes,
// files and watches. Here each call becomes calls of the pod's session, so an image needs no daemon.
//
// The package knows nothing of keys. Its caller finds the sandbox, and checks that the request may use it.
package envd

import (
	"context"
	"errors"
	"io"
	"net/http"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/session"
	"github.com/clusterparts/clusterparts/cluster/state"
)

// Version is the version of envd that sandboxes claim. Clients decide by it which features they may use.
const Version = "0.6.4"

const (
	// patience bounds a wait for a node that does not answer, or for room for a command.
	patience      = 30 * time.Second
	retryInterval = 250 * time.Millisecond
)

// Sandbox is the target of a request.
type Sandbox struct {
	ID      string
	PodKey  string
	Env     map[string]string `json:"-"` // of each command
	Disk    int64             // the limit, in bytes
	MaxRead int64             // the largest download, in bytes

	// Explain returns an [*Error] if the sandbox's state is the cause of a session's error, or else that error.
	Explain func(context.Context, error) error `json:"-"`
}

// Server is safe for concurrent use. Its goroutines end with its node.
type Server struct {
	node  *cluster.Node
	mux   *http.ServeMux
	users userCache
}

// NewServer returns the Server of a node. Polled watches need the [Addon] on all servers.
func NewServer(node *cluster.Node) *Server {
	s := &Server{node: node, mux: http.NewServeMux()}

	const process, filesystem = "/process.Process/", "/filesystem.Filesystem/"

	s.mux.Handle(streaming(process+"Start", startProcess))
	s.mux.Handle(streaming(process+"Connect", connectProcess))
	s.mux.Handle(unary(process+"List", listProcesses))
	s.mux.Handle(unary(process+"Update", resizeTerminal))
	s.mux.Handle(unary(process+"SendInput", sendInput))
	s.mux.Handle(unary(process+"CloseStdin", closeInput))
	s.mux.Handle(unary(process+"SendSignal", sendSignal))

	s.mux.Handle(unary(filesystem+"Stat", statFile))
	s.mux.Handle(unary(filesystem+"ListDir", listDirectory))
	s.mux.Handle(unary(filesystem+"MakeDir", makeDirectory))
	s.mux.Handle(unary(filesystem+"Move", moveFile))
	s.mux.Handle(unary(filesystem+"Remove", removeFile))

	s.mux.Handle(streaming(filesystem+"WatchDir", watchDirectory))
	s.mux.Handle(unary(filesystem+"CreateWatcher", createWatcher))
	s.mux.Handle(unary(filesystem+"GetWatcherEvents", pollWatcher))
	s.mux.Handle(unary(filesystem+"RemoveWatcher", removeWatcher))

	s.mux.Handle("GET /files", transfer(downloadFile))
	s.mux.Handle("POST /files", transfer(uploadFiles))
	s.mux.HandleFunc("GET /health", func(w http.ResponseWriter, _ *http.Request) {
		w.WriteHeader(http.StatusNoContent)
	})
	s.mux.HandleFunc("/", func(w http.ResponseWriter, r *http.Request) {
		errorf(http.StatusNotImplemented, "%s %.100s is not served", r.Method, r.URL.Path).Reply(w, r)
	})

	return s
}

// Serve answers a request that may use the sandbox.
func (s *Server) Serve(w http.ResponseWriter, r *http.Request, box Sandbox) {
	c := &call{target: newTarget(s.node, box), users: &s.users, in: r, out: w}
	s.mux.ServeHTTP(w, r.WithContext(context.WithValue(r.Context(), callKey{}, c)))
}

// target is a sandbox as a node reaches it.
type target struct {
	Sandbox
	node    *cluster.Node
	session *session.Session
}

func newTarget(node *cluster.Node, box Sandbox) target {
	return target{Sandbox: box, node: node, session: node.Session(box.PodKey)}
}

// call is one request.
type call struct {
	target
	users *userCache
	in    *http.Request
	out   http.ResponseWriter
}

type callKey struct{}

func callOf(ctx context.Context) *call { return ctx.Value(callKey{}).(*call) }

// rideOut repeats a step while the sandbox's node does not answer, as during a restart of the node's program.
func (t target) rideOut(ctx context.Context, step func() error) error {
	var deadline time.Time
	for {
		began := time.Now()
		err := step()
		if !errors.Is(err, io.ErrUnexpectedEOF) && !errors.Is(err, state.ErrNotRunning) {
			return err
		}

		cause, isKnown := errors.AsType[*Error](t.Explain(ctx, err))
		if isKnown && cause.Status != http.StatusServiceUnavailable {
			return cause
		}

		// A step that has lasted is a stream that has worked, so this outage is a new one.
		if deadline.IsZero() || time.Since(began) > patience/2 {
			deadline = time.Now().Add(patience)
		}
		if time.Now().After(deadline) || !t.wait(ctx, retryInterval) {
			return err
		}
	}
}

// wait returns false if ctx ends or the node stops first.
func (t target) wait(ctx context.Context, d time.Duration) bool {
	select {
	case <-time.After(d):
		return true
	case <-ctx.Done():
		return false
	case <-t.node.Done():
		return false
	}
}
