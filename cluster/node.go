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

	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/internal/control/addonhost"
	"github.com/clusterparts/clusterparts/cluster/nodestats"
	"github.com/clusterparts/clusterparts/cluster/session"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/dns"
	"github.com/clusterparts/clusterparts/internal/chans"
	"github.com/clusterparts/clusterparts/membership"
	"github.com/clusterparts/clusterparts/netpolicy"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/table"
	"github.com/clusterparts/clusterparts/service"
	"github.com/clusterparts/clusterparts/service/proxy"
)

// ErrNoStore is returned on a node whose Parts.Store is left out, by the methods that need a store. ErrNoStore is also
// returned on a worker, by the methods that are only for servers.
var ErrNoStore = schema.ErrNoStore

// Node is one node of a cluster. The node's tables hold the desired state, and work on every node. The application may
// use the node's parts, but the node feeds and closes them. All methods are safe for concurrent use.
type Node struct {
	Tables

	// KV is the cluster's store on either kind of node, for table.NewOn and for fenced writes. On a server, KV is
	// Store. On a worker, the calls of KV and of the tables go to a server, and fail with raftstore.ErrDenied unless
	// the [WorkerRules] permit them.
	KV table.Store
	// Share has the same tables and KV, but reads only the data that the node itself holds.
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

	name      string
	addr      netip.AddrPort // advertised
	done      chan struct{}
	outdated  chan struct{}
	wiring    nodeWiring
	server    serverCalls
	streams   podStreams
	internals *addonhost.Host
}

// Share reads the data that a node itself holds. A server holds everything, so its Share has the node's own tables. A
// worker holds its row, its pods, the objects that its pods name, and the part of the network that concerns the
// worker; other nodes and their pods are reduced to that part. On a worker, reads and watches need no server, and may
// be stale. Writes take the same path as writes to Node.KV.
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
		waitNodeRevision(ctx context.Context, node string, rev raftstore.Revision) error
		cause() error
		close() error
		shutdown(context.Context, stopIntent) error
		leave(context.Context, RemoveOptions) error
		checkMajority(context.Context) error
		setAttributes(func(*membership.Attributes)) error
		dialAddon(ctx context.Context, node, addon string) (net.Conn, error)
		diskUsage(ctx context.Context) []workload.DiskUsage
		podUsage(ctx context.Context, prefix string) ([]Usage, error)
		machineUsage(ctx context.Context, nodes []string) ([]MachineUsage, error)
		summarize(context.Context, nodestats.Parts) (*nodestats.Summary, error)
		dialAsGateway(ctx context.Context, network, address string) (net.Conn, error)
		createDNSService(context.Context) error
		deriveKey(purpose string) []byte
		config() Config
		stats() Stats
		latestEvents() []Event
		followEvents(context.Context, func(Event) bool) error
		handler() http.Handler
		clearPods() error
	}

	// podStreams is a *podstream.Client.
	podStreams interface {
		Session(podKey string) *session.Session
		ClientSession(podKey string, mayPut func(key string) error) *session.Session
		Logs(ctx context.Context, podKey string, opts LogOptions) (io.ReadCloser, error)
		Exec(ctx context.Context, podKey string, opts ExecOptions) error
		DialPod(ctx context.Context, podKey string, port uint16) (net.Conn, error)
	}
)

// Open starts a node, and returns once the node listens. The node joins its cluster in the background, for as long as
// that takes. Calls on the node's tables wait for the cluster, as does [Node.WaitReady]. Only a worker that has not
// saved its servers' settings yet waits for a server in Open, for up to 5 s.
//
// Errors: joined *clusterparts.FieldErrors for the Config, and the errors of the parts' Open functions. After an error
// nothing stays open.
func Open(cfg Config) (*Node, error) {
	isWorker, own := cfg.isWorker(), ownSettings{cfg.Failover, cfg.PodNetwork, cfg.Addons}
	runsOnlyImages := cfg.Run == nil && cfg.runtime().Containers
	pods := cfg.podKind()
	if err := cfg.defaultAndValidate(isWorker); err != nil {
		return nil, err
	}

	dir, err := filepath.Abs(cfg.Dir) // pods have other working directories
	if err != nil {
		return nil, fmt.Errorf("cluster: resolving Config.Dir %s: %w", cfg.Dir, err)
	}
	cfg.Dir = dir

	w := newWiring(cfg)
	w.runsOnlyImages = runsOnlyImages
	if isWorker {
		w.role, w.server = newWorker(w, own), noServer{}
	} else {
		s := &server{wiring: w, podKind: pods}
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

// Config returns the node's Config with its defaults filled in, for addons. The Logger in the result also records
// events. The caller must not modify the maps, slices and values that the result points to.
func (n *Node) Config() Config { return n.wiring.config() }

// Addr returns the address at which other nodes reach this node, and which they can name in Config.Join. The port of a
// worker is 0.
func (n *Node) Addr() netip.AddrPort { return n.addr }

// IsWorker reports whether the node is a worker, which has only its share of the store: see Config.Token.
func (n *Node) IsWorker() bool { return n.KV != nil && n.Store == nil }

// Done is closed when the node has stopped and closed its parts: after Close, or because of a fault.
func (n *Node) Done() <-chan struct{} { return n.done }

// WaitReady waits until the node takes part in the cluster: the node has caught up with the store, serves names and
// services, and is Up in the table Nodes. A server that is to vote also has its vote. WaitReady returns the reason why
// the node stopped, or ctx's error together with what the node waits for.
func (n *Node) WaitReady(ctx context.Context) error { return n.wiring.waitReady(ctx) }

// WaitRevision waits until the names, proxies and policies of this node and of all nodes that are Up have reached a
// revision, such as the revision that a Put returned. WaitRevision does not wait for a worker that has made no progress
// for 0.8 × Config.Failover. [WaitNodeRevision] waits for a single node.
//
// Errors: ctx's error, and the reason why the node stopped.
func (n *Node) WaitRevision(ctx context.Context, rev raftstore.Revision) error {
	return n.wiring.waitRevision(ctx, rev)
}

// Leader returns the name of the node that schedules and runs the controllers, as far as this node knows, or "". The
// leader of the store may be another node. On a worker, Leader always returns "".
func (n *Node) Leader() string { return n.server.leader() }

// Err returns nil until Done is closed. After Close or Shutdown, the error matches clusterparts.ErrClosed. Otherwise
// the error is the fault that stopped the node:
//
//   - a fault of the store;
//   - raftstore.ErrRemoved if the node was forgotten;
//   - a *clusterparts.FieldError if the Config contradicts the cluster's settings, or another server has the name;
//     also if a node without credentials was to run a process: see Config.Insecure;
//   - state.ErrTokenExpired, state.ErrRevoked or state.ErrUnknownCredential if the token was refused;
//   - state.ErrOtherCluster if no address in Config.Join belongs to the token's cluster;
//   - raftstore.ErrCluster on a worker whose servers were restored from a backup. The worker can be opened again;
//   - [ErrCloned] on a worker whose key is in use on another machine;
//   - [ErrOutdated] on a worker that has learned other settings from its servers. The worker can be opened again.
func (n *Node) Err() error {
	if !chans.IsClosed(n.done) {
		return nil
	}
	return n.wiring.cause()
}

// Close stops the node at once; to the other nodes this looks like a crash. Pods that can survive the node process keep
// running, with their links and rules, and the next Open of the directory finds them again. Close waits for the calls
// of Config.Run, so Run must not call Close. Close may be called any number of times.
func (n *Node) Close() error { return n.wiring.close() }

// Shutdown stops the node gracefully for a restart, and closes the node. The node gets no new pods, and hands over any
// leadership. Pods that can survive the node process stay on the node for at least a minute, or for Config.Failover if
// that is longer. The other pods are taken out of their services, stopped within their grace period, and rescheduled.
// Shutdown ignores disruption budgets, so call [Node.Drain] first if they matter. A server keeps its vote; if it may
// not return, call [Node.GracefulStop].
//
// If ctx ends, or the cluster has had no majority for 0.6 × Config.Failover, Shutdown closes the node at once and
// returns the reason. Some nodes close at once too, and return no error for that: a server without a majority because
// other servers have stopped gracefully, a node whose machine has lost the node's address, and a worker whose outdated
// settings are refused.
func (n *Node) Shutdown(ctx context.Context) error { return n.wiring.shutdown(ctx, willReturn) }
