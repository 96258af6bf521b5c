package cluster

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"path/filepath"

	"github.com/clusterparts/clusterparts/cluster/internal/schema"
	"github.com/clusterparts/clusterparts/dns"
	"github.com/clusterparts/clusterparts/internal/chans"
	"github.com/clusterparts/clusterparts/membership"
	"github.com/clusterparts/clusterparts/netpolicy"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/table"
	"github.com/clusterparts/clusterparts/service"
	"github.com/clusterparts/clusterparts/service/proxy"
)

// ErrNoStore is returned by the methods that need a store, on a node whose Parts.Store is left out, and by those that
// are only for servers, on a worker.
var ErrNoStore = schema.ErrNoStore

// Node is one node of a cluster. Its tables say what is wanted, and work on every node. Its parts are there to be used,
// but the node feeds and closes them. All methods are safe for concurrent use.
type Node struct {
	Tables

	// KV is the cluster's store on either kind of node, for table.NewOn and fenced writes. On a server it is Store. On
	// a worker its calls, and those of the tables, go to a server, and fail with raftstore.ErrDenied beyond what
	// [WorkerRules] permit.
	KV table.Store
	// Share is the same, but reads only what the node holds itself.
	Share Share

	Store     *raftstore.Store    // nil on a worker
	Members   *membership.Members // nil on a worker
	Endpoints *service.Tracker    // the services with their endpoints
	Dialer    *proxy.Dialer       // dials services by name, as the node: "web.default:http"
	Proxy     *proxy.Proxy
	Zone      *dns.Zone
	DNS       *dns.Server
	Policy    *netpolicy.Tracker // the policies in force
	Enforcer  *netpolicy.Enforcer

	name    string
	addr    netip.AddrPort // advertised
	done    chan struct{}
	wiring  nodeWiring
	server  serverCalls
	streams podStreams
}

// Share reads what a node holds itself. On a server that is everything, and these are the node's own tables. On a
// worker it is its row, its pods and what they name, and of the network what concerns it, with other nodes and their
// pods cut down to that. Reads and watches need no server there, and may be stale. Writes go where those of Node.KV go.
type Share struct {
	Tables
	KV table.Store
}

// The private fields of a Node are interfaces, since Go compiles each generic type that a program can reach, also
// through private fields, anew for each edit of that program. It does not look behind an interface.
type (
	// nodeWiring is a *wiring.
	nodeWiring interface {
		waitReady(context.Context) error
		waitRevision(context.Context, raftstore.Revision) error
		cause() error
		close() error
		shutdown(context.Context) error
		leave(context.Context) error
		setAttributes(func(*membership.Attributes)) error
		dialAddon(ctx context.Context, node, addon string) (net.Conn, error)
		podUsage(ctx context.Context, prefix string) ([]Usage, error)
		config() Config
		stats() Stats
		latestEvents() []Event
		followEvents(context.Context, func(Event) bool) error
		handler() http.Handler
		clearPods() error
	}

	// podStreams is a *podstream.Client.
	podStreams interface {
		Logs(ctx context.Context, podKey string, opts LogOptions) (io.ReadCloser, error)
		Exec(ctx context.Context, podKey string, opts ExecOptions) error
		DialPod(ctx context.Context, podKey string, port uint16) (net.Conn, error)
	}
)

// Open starts a node, and returns once it listens. It joins in the background, for as long as that takes. Calls on its
// tables wait for the cluster, as does [Node.WaitReady].
//
// Errors: joined *clusterparts.FieldErrors for the Config, and those of the parts' Open functions. On error nothing
// stays open.
func Open(cfg Config) (*Node, error) {
	isWorker := cfg.isWorker()
	if err := cfg.defaultAndValidate(isWorker); err != nil {
		return nil, err
	}

	dir, err := filepath.Abs(cfg.Dir) // pods have other working directories
	if err != nil {
		return nil, fmt.Errorf("cluster: resolving Config.Dir %s: %w", cfg.Dir, err)
	}
	cfg.Dir = dir

	w := newWiring(cfg)
	if isWorker {
		w.role, w.server = newWorker(w), noServer{}
	} else {
		s := &server{wiring: w}
		w.role, w.server = s, s
	}

	if err := w.role.open(); err != nil {
		return nil, errors.Join(err, w.close())
	}

	w.startLoops()
	return w.Node, nil
}

// Name returns Config.Name.
func (n *Node) Name() string { return n.name }

// Config returns the node's Config with its defaults, for addons. Its Logger also records events. Do not modify what it
// points to.
func (n *Node) Config() Config { return n.wiring.config() }

// Addr returns the address at which other nodes reach this one. Its String goes into their Config.Join. A worker has
// the port 0.
func (n *Node) Addr() netip.AddrPort { return n.addr }

// IsWorker reports whether the node is a worker, which has only its share of the store: see Config.Token.
func (n *Node) IsWorker() bool { return n.KV != nil && n.Store == nil }

// Done is closed when the node has stopped and closed its parts: after Close, or because of a fault.
func (n *Node) Done() <-chan struct{} { return n.done }

// WaitReady waits until the node takes part: it has caught up with the store, serves names and services, and is among
// the Nodes as Up. The error is why the node stopped, or ctx's error with what the node waits for.
func (n *Node) WaitReady(ctx context.Context) error { return n.wiring.waitReady(ctx) }

// WaitRevision waits until the names, proxies and policies of all nodes that are Up, and of this one, have reached a
// revision, such as the one that a Put returned. It does not wait for a worker that has made no progress for 0.8
// Failover. Errors: ctx's, and why the node stopped.
func (n *Node) WaitRevision(ctx context.Context, rev raftstore.Revision) error {
	return n.wiring.waitRevision(ctx, rev)
}

// Leader returns the name of the node that schedules and runs the controllers, as far as this one knows, or "". It need
// not be the leader of the store. A worker knows none.
func (n *Node) Leader() string { return n.server.leader() }

// Err is nil until Done is closed. Then it matches clusterparts.ErrClosed, or is the fault: that of the store,
// raftstore.ErrRemoved if the node was forgotten, or a *clusterparts.FieldError for a Config that contradicts the
// cluster's. For a token that was refused it matches state.ErrTokenExpired, ErrRevoked or ErrUnknownCredential, or
// state.ErrOtherCluster if no address in Join belongs to its cluster. A worker whose servers were restored from a
// backup has raftstore.ErrCluster, and can be opened again.
func (n *Node) Err() error {
	if !chans.IsClosed(n.done) {
		return nil
	}
	return n.wiring.cause()
}

// Close stops the node at once; to the others it has crashed. Pods that can outlive the node process keep running, with
// their links and rules, and the next Open of the directory finds them again. Close waits for the calls of Config.Run,
// so they must not call it. It may be called any number of times.
func (n *Node) Close() error { return n.wiring.close() }

// Shutdown stops the node in good order for a restart, and closes it. The node gets no new pods, and hands over what it
// leads. Pods that can outlive its process stay its own for at least a minute, or for Failover if that is longer. The
// others are taken out of their services, stopped within their grace period, and rescheduled; disruption budgets are
// not asked, so call [Node.Drain] first if they matter.
//
// If ctx ends, or the cluster has had no majority for 0.6 Failover, Shutdown closes the node at once and returns the
// reason. That is how the last nodes of a cluster stop.
func (n *Node) Shutdown(ctx context.Context) error { return n.wiring.shutdown(ctx) }
