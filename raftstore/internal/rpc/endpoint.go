// Package rpc connects the nodes of a store, and its clients. One port carries Raft's connections, the store's own
// calls and the clients' sessions. Each connection begins with a hello that says which of them it is.
package rpc

import (
	"context"
	"crypto/tls"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/certs"
	"github.com/clusterparts/clusterparts/raftstore/internal/datadir"
)

// Config configures an Endpoint. TLS, Advertise, MayVote, CheckNode, IsRaftStuck and OnRaftConnClosed are optional.
type Config struct {
	Network   clusterparts.Network
	TLS       *tls.Config
	Listen    string
	Advertise string // defaults to the bound address
	Cluster   string // the cluster's name

	Identity         func() datadir.Identity
	Addresses        func(datadir.NodeID) []string    // addresses to try after the one that the node advertised
	MayVote          func(name string) bool           // which nodes may open Raft connections; nil allows all
	IsRaftStuck      func() bool                      // while true, new inbound Raft connections are closed
	OnRaftConnClosed func(datadir.NodeID)             // an inbound Raft connection from that node has ended
	Handle           func(c Request, reply ReplyFunc) // must not block for long

	// CheckNode returns why a peer may not be a node, or "". It is asked whichever side dials. nil allows all.
	CheckNode func(name string, certificateNames []string) string

	AdmitClient func(certificateNames []string) error // nil: there are no clients
	// ServeClient runs on a goroutine of its own, and returns the last message of the reply.
	ServeClient func(context.Context, *ServerCall) []byte

	Timeout     time.Duration // for a dial including the hello; calls get twice as long
	RedialDelay time.Duration // pause after a failed dial

	Logger *slog.Logger
}

// Endpoint owns a node's listener and all its connections. It is safe for concurrent use.
type Endpoint struct {
	RejectedClients atomic.Uint64 // because there were too many
	DeniedNodes     atomic.Uint64 // inbound connections that Config.CheckNode has rejected

	cfg       Config
	serverTLS *tls.Config
	listener  net.Listener
	addr      netip.AddrPort
	raft      *StreamLayer
	onCaller  func(Caller)  // see WatchCallers
	disrupted chan struct{} // see Disruptions

	ctx  context.Context // canceled when stop is closed
	stop chan struct{}

	mu            sync.Mutex
	cancel        context.CancelFunc
	disconnected  bool
	wg            sync.WaitGroup
	open          map[*conn]struct{}
	unidentified  []*conn // inbound connections before their hello, oldest first
	peerAddrs     map[datadir.NodeID]peerAddress
	clients       map[string]*Client
	sessions      map[*serverSession]struct{}
	isDismissing  bool
	shortageAt    time.Time // when warnOfShortage last logged
	refused       Refusals
	warnedAt      map[string]time.Time   // last warning, by reason, direction and host
	backoffs      map[string]dialBackoff // by node ID and address
	lastRefusal   error                  // of an outbound connection
	lastRefusalAt time.Time
	failures      map[string]connFailure       // by "to address" or "from host"
	seeds         map[string]*resolvedSeed     // by host:port
	traffic       map[string]*Traffic          // by node name
	twins         map[datadir.NodeID]time.Time // when each has last called
}

const (
	maxPeerAddrs = 4096
	maxOpen      = 4096 // connections; a pair of nodes needs fewer than ten
	// maxUnidentified limits the inbound connections that have not sent a hello; each costs a goroutine. The oldest is
	// closed rather than the newest refused, so that idle connections cannot lock out nodes, which send their hello at
	// once.
	maxUnidentified = 256
)

// errClosed is the error of calls after Disconnect.
var errClosed = fmt.Errorf("rpc: %w", clusterparts.ErrClosed)

// Listen binds the address. Connections are accepted only after Serve.
func Listen(cfg Config) (*Endpoint, error) {
	e := &Endpoint{
		cfg: cfg, stop: make(chan struct{}), open: map[*conn]struct{}{},
		peerAddrs: map[datadir.NodeID]peerAddress{}, clients: map[string]*Client{},
		warnedAt: map[string]time.Time{}, backoffs: map[string]dialBackoff{}, traffic: map[string]*Traffic{},
		failures: map[string]connFailure{}, seeds: map[string]*resolvedSeed{}, sessions: map[*serverSession]struct{}{},
		twins: map[datadir.NodeID]time.Time{},
	}

	e.raft = &StreamLayer{endpoint: e, accepted: make(chan *raftConn), closed: make(chan struct{})}
	e.disrupted = make(chan struct{}, 1)
	e.ctx, e.cancel = context.WithCancel(context.Background())
	ctx, cancel := context.WithTimeout(e.ctx, helloTimeout)
	defer cancel()

	l, err := cfg.Network.Listen(ctx, "tcp", cfg.Listen)
	if err != nil {
		e.cancel()
		return nil, err
	}

	e.listener = l
	if a, err := netip.ParseAddrPort(l.Addr().String()); err == nil {
		e.addr = netip.AddrPortFrom(a.Addr().Unmap(), a.Port())
	}

	e.cfg.Advertise = completeAdvertise(cfg.Advertise, e.addr)
	if cfg.TLS != nil {
		e.serverTLS = certs.Mutual(cfg.TLS)
	}

	return e, nil
}

// Addr returns the bound address.
func (e *Endpoint) Addr() netip.AddrPort { return e.addr }

// Advertise returns the address at which peers reach this node.
func (e *Endpoint) Advertise() string { return e.cfg.Advertise }

// Serve begins to accept connections.
func (e *Endpoint) Serve() {
	e.goUnlessDisconnected(e.acceptConnections)
	e.goUnlessDisconnected(func() { certs.FollowSecrets(e.cfg.TLS, e.stop, e.closeWithdrawnConns) })
}

// Disconnect closes the listener and all connections without waiting for goroutines. After it returns, nothing is sent
// or received.
func (e *Endpoint) Disconnect() {
	e.mu.Lock()
	if e.disconnected {
		e.mu.Unlock()
		return
	}

	e.disconnected = true
	all := make([]*conn, 0, len(e.open))
	for c := range e.open {
		all = append(all, c)
	}
	e.mu.Unlock()

	close(e.stop)
	e.cancel()
	_ = e.listener.Close()

	for _, c := range all {
		c.closeAbruptly()
	}
}

// Close disconnects, and waits until all goroutines have ended and Raft's transport has closed the connections that it
// accepted.
func (e *Endpoint) Close() {
	e.Disconnect()
	e.wg.Wait()
	e.raft.inUse.Wait()
}

// goUnlessDisconnected runs f on a goroutine that Close waits for, and reports whether it did.
func (e *Endpoint) goUnlessDisconnected(f func()) bool {
	e.mu.Lock()
	defer e.mu.Unlock()
	if !e.disconnected {
		e.wg.Go(f)
	}
	return !e.disconnected
}

// Connections returns the number of open connections, without those of clients.
func (e *Endpoint) Connections() int {
	e.mu.Lock()
	defer e.mu.Unlock()
	return max(len(e.open)-len(e.sessions), 0) // a session outlasts its connection for a moment
}

// peerAddress is the address that a node advertises, and when that was last heard.
type peerAddress struct {
	addr    string
	heardAt time.Time
}

// SetPeerAddress records the address that a node advertises.
func (e *Endpoint) SetPeerAddress(id datadir.NodeID, addr string) {
	if addr == "" || !id.Valid() {
		return
	}
	e.mu.Lock()
	if len(e.peerAddrs) < maxPeerAddrs || e.peerAddrs[id].addr != "" {
		e.peerAddrs[id] = peerAddress{addr, time.Now()}
	}
	e.mu.Unlock()
}

// PeerAddress returns the address that a node advertised, or "".
func (e *Endpoint) PeerAddress(id datadir.NodeID) string {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.peerAddrs[id].addr
}

// ReleaseDeparted drops the addresses, counters and failures of the nodes that are not members and have not been heard
// since a time. A node that is about to join keeps calling.
func (e *Endpoint) ReleaseDeparted(members []datadir.NodeID, heardSince time.Time) {
	e.mu.Lock()
	defer e.mu.Unlock()

	names := map[string]bool{}
	for _, id := range members {
		names[id.Name()] = true
	}
	for id, a := range e.peerAddrs {
		if a.heardAt.Before(heardSince) && !slices.Contains(members, id) {
			delete(e.peerAddrs, id)
		} else {
			names[id.Name()] = true
		}
	}

	maps.DeleteFunc(e.traffic, func(name string, _ *Traffic) bool { return !names[name] })
	maps.DeleteFunc(e.failures, func(_ string, f connFailure) bool { return f.at.Before(heardSince) })
	maps.DeleteFunc(e.backoffs, func(_ string, b dialBackoff) bool { return b.until.Before(heardSince) })
}

// conn is a connection that the Endpoint tracks until it is closed.
type conn struct {
	net.Conn
	endpoint *Endpoint      // nil in a client
	peer     datadir.NodeID // set on outbound connections
	traffic  *Traffic       // nil before the hello, and for clients
	caller   datadir.NodeID // set on inbound connections of nodes; guarded by Endpoint.mu
	isGuest  bool
	isSecure atomic.Bool // the TLS handshake has succeeded
	once     sync.Once
	err      error
}

func (c *conn) Close() error {
	c.once.Do(func() {
		if c.endpoint != nil {
			c.endpoint.mu.Lock()
			delete(c.endpoint.open, c)
			if c.caller != "" {
				c.endpoint.noteDisruption()
			}
			c.endpoint.mu.Unlock()
		}
		c.err = c.Conn.Close()
	})
	return c.err
}

// closeAbruptly skips TLS's close_notify, which can block for seconds if the peer is gone.
func (c *conn) closeAbruptly() {
	if t, ok := c.Conn.(*tls.Conn); ok {
		_ = t.NetConn().Close()
	}
	_ = c.Close()
}

// registerConn starts tracking a connection. After Disconnect it closes the connection and returns nil.
func (e *Endpoint) registerConn(nc net.Conn) *conn {
	c := &conn{Conn: nc, endpoint: e}
	e.mu.Lock()

	ended := e.disconnected
	if !ended {
		e.open[c] = struct{}{}
	}
	e.mu.Unlock()

	if ended {
		_ = nc.Close()
		return nil
	}

	return c
}
