package etcdapi

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/health"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/keepalive"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/raftstore"
)

// Version is the version of etcd whose API is served. Clients choose features by it.
const Version = "3.7.3"

// maxMessageBytes is etcd's limit for a request, with its allowance for gRPC. The store's own is lower.
const maxMessageBytes = 2 << 20

// Server serves etcd's API for one node of a store. All methods are safe for concurrent use.
type Server struct {
	cfg   Config
	store *raftstore.Store
	users userTable
	addr  netip.AddrPort

	ctx        context.Context // ends with the reason why the server stops
	stop       context.CancelCauseFunc
	done       chan struct{}
	goroutines sync.WaitGroup

	status atomic.Pointer[nodeStatus]
	health *health.Server
	joined chan struct{} // closed once the store has been ready

	isDraining atomic.Bool
	inFlight   atomic.Int64 // requests that are not streams

	requests, failures, denials, events atomic.Uint64
	connections, streams, watches       atomic.Int64
}

// Open starts a server and returns once it listens. The store need not be ready. Errors: joined *clusterparts.FieldErrors for the
// Config, or raftstore.ErrListen.
func Open(cfg Config) (*Server, error) {
	if err := cfg.setDefaults(); err != nil {
		return nil, err
	}
	listener, err := cfg.Network.Listen(context.Background(), "tcp", cfg.Listen)
	if err != nil {
		return nil, fmt.Errorf("etcdapi: %w: %w", raftstore.ErrListen, err)
	}
	s := &Server{cfg: cfg, store: cfg.Store, users: newUserTable(cfg.Permissions), done: make(chan struct{}), health: health.NewServer()}
	s.joined = make(chan struct{})
	s.ctx, s.stop = context.WithCancelCause(context.Background())
	if a, err := netip.ParseAddrPort(listener.Addr().String()); err == nil {
		s.addr = netip.AddrPortFrom(a.Addr().Unmap(), a.Port())
	}
	if cfg.TLS == nil && s.addr.IsValid() && !s.addr.Addr().IsLoopback() {
		cfg.Logger.Warn("serving etcd's API without TLS: anyone who can reach this address can read and write everything", "address", s.addr)
	}
	s.refreshStatus()
	go s.serveUntilStopped(listener) // Close waits for it
	return s, nil
}

// services returns what gRPC and the JSON gateway serve.
func (s *Server) services() map[*grpc.ServiceDesc]any {
	return map[*grpc.ServiceDesc]any{
		&pb.KV_ServiceDesc: kvService{Server: s}, &pb.Watch_ServiceDesc: watchService{Server: s},
		&pb.Lease_ServiceDesc: leaseService{Server: s}, &pb.Cluster_ServiceDesc: clusterService{Server: s},
		&pb.Maintenance_ServiceDesc: maintenanceService{Server: s}, &pb.Auth_ServiceDesc: authService{Server: s},
	}
}

func (s *Server) serveUntilStopped(listener net.Listener) {
	defer close(s.done)
	rpc := grpc.NewServer(
		grpc.UnaryInterceptor(s.interceptRequest), grpc.StreamInterceptor(s.interceptStream),
		grpc.MaxRecvMsgSize(maxMessageBytes), grpc.WaitForHandlers(true), grpc.ConnectionTimeout(handshakeTimeout),
		grpc.NumStreamWorkers(64), // they keep their stacks, which a new goroutine would have to grow for each request
		grpc.KeepaliveEnforcementPolicy(keepalive.EnforcementPolicy{MinTime: 5 * time.Second, PermitWithoutStream: true}),
	)
	for description, service := range s.services() {
		rpc.RegisterService(description, service)
	}
	healthpb.RegisterHealthServer(rpc, s.health)
	web := &http.Server{
		Handler: s.newJSONGateway(), ReadHeaderTimeout: handshakeTimeout, IdleTimeout: 2 * time.Minute,
		BaseContext: func(net.Listener) context.Context { return s.ctx }, ConnContext: contextWithPeer,
		ConnState: func(_ net.Conn, state http.ConnState) { // http.Server.Close does not wait for handlers
			if state == http.StateNew {
				s.goroutines.Add(1)
			} else if state == http.StateClosed {
				s.goroutines.Done()
			}
		},
		ErrorLog: slog.NewLogLogger(s.cfg.Logger.Handler(), slog.LevelDebug),
	}
	forRPC, forWeb := newConnQueue(s.ctx, listener.Addr()), newConnQueue(s.ctx, listener.Addr())
	s.goroutines.Go(func() { _ = rpc.Serve(forRPC) }) // a queue fails only when the server stops
	s.goroutines.Go(func() { _ = web.Serve(forWeb) })
	s.goroutines.Go(func() { s.acceptConnections(listener, forRPC, forWeb) })

	s.goroutines.Go(func() {
		if s.store.WaitReady(s.ctx) == nil {
			close(s.joined)
		}
	})

	s.followStore()
	_ = listener.Close()
	_ = web.Close()
	rpc.Stop()
	s.goroutines.Wait()
}

// Close ends all connections, and returns when the server's goroutines have ended. The error is always nil.
func (s *Server) Close() error {
	s.stop(fmt.Errorf("etcdapi: %w", clusterparts.ErrClosed))
	<-s.done
	return nil
}

// Shutdown refuses new requests with etcd's "server stopped", gives those that are under way until ctx ends, and closes the server.
// It does not wait for streams, whose clients go on with another node.
func (s *Server) Shutdown(ctx context.Context) error {
	s.isDraining.Store(true)
	s.health.Shutdown()
	for isIdle := false; !isIdle && ctx.Err() == nil; {
		isIdle = s.inFlight.Load() == 0
		select { // once more after the last, whose response is still to be sent
		case <-time.After(10 * time.Millisecond):
		case <-ctx.Done():
		}
	}
	return s.Close()
}

// Done is closed when the server has stopped, after Close or with its store.
func (s *Server) Done() <-chan struct{} { return s.done }

// Err is nil until Done is closed. Then it matches clusterparts.ErrClosed, or is the reason why the store stopped.
func (s *Server) Err() error {
	select {
	case <-s.done:
		return context.Cause(s.ctx)
	default:
		return nil
	}
}

// Addr returns the address on which the server listens.
func (s *Server) Addr() netip.AddrPort { return s.addr }

// Stats is a snapshot of a server's counters.
type Stats struct {
	Connections int
	Streams     int // of watches, keep-alives and ranges
	Watches     int

	Requests uint64 // and streams
	Failures uint64 // of those, that ended with an error
	Denied   uint64 // requests and watches that Config.Permissions forbade
	Events   uint64 // queued for watches
}

// Stats returns the server's counters.
func (s *Server) Stats() Stats {
	return Stats{
		Connections: int(s.connections.Load()), Streams: int(s.streams.Load()), Watches: int(s.watches.Load()),
		Requests: s.requests.Load(), Failures: s.failures.Load(), Denied: s.denials.Load(), Events: s.events.Load(),
	}
}
