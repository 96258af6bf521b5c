package etcdapi

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"runtime"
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

const clusterVersion = "3.7.0"

// Server serves etcd's API for one node of a store. All methods are safe for concurrent use.
type Server struct {
	cfg       Config
	store     *raftstore.Store
	listeners []boundListener
	services  map[*grpc.ServiceDesc]any // what gRPC and the JSON gateway serve

	users        userTable
	policies     policyCache
	tokenUses    tokenUses
	hashingTurns chan struct{}

	ctx        context.Context // ends with the reason why the server stops
	stop       context.CancelCauseFunc
	done       chan struct{}
	goroutines sync.WaitGroup

	status atomic.Pointer[nodeStatus]
	health *health.Server

	isDraining atomic.Bool
	inFlight   atomic.Int64 // requests that are not streams
	bulkBytes  atomic.Int64 // see maxBulkBytes

	requests, failures, denials, events atomic.Uint64
	connections, streams, watches       atomic.Int64
	metrics                             serverMetrics

	shortageLog, refusalLog logLimit
}

// Open starts a server and returns once it listens. The store need not be ready. Errors: joined
// *clusterparts.FieldErrors for the Config, or raftstore.ErrListen.
func Open(cfg Config) (*Server, error) {
	if err := cfg.setDefaults(); err != nil {
		return nil, err
	}

	s := &Server{
		cfg:    cfg,
		store:  cfg.Store,
		users:  newUserTable(cfg.Permissions),
		done:   make(chan struct{}),
		health: health.NewServer(),
	}

	s.hashingTurns = make(chan struct{}, max(runtime.GOMAXPROCS(0)/2, 1))
	err := errors.Join(s.addServices(), cfg.Store.RaiseTxnLimit(cfg.MaxRequestBytes+encodingSlack))
	if err == nil {
		s.listeners, err = bindListeners(&cfg)
	}
	if err != nil {
		return nil, err
	}

	s.ctx, s.stop = context.WithCancelCause(context.Background())
	s.refreshStatus()
	go s.serveUntilStopped() // Close waits for it
	return s, nil
}

func (s *Server) addServices() error {
	locks := lockService{kvService{Server: s}}
	lock, election, err := locks.describe()
	if err != nil {
		return err
	}

	s.services = map[*grpc.ServiceDesc]any{
		&pb.KV_ServiceDesc: kvService{Server: s}, &pb.Watch_ServiceDesc: watchService{Server: s},
		&pb.Lease_ServiceDesc: leaseService{Server: s}, &pb.Cluster_ServiceDesc: clusterService{Server: s},
		&pb.Maintenance_ServiceDesc: maintenanceService{Server: s}, &pb.Auth_ServiceDesc: authService{Server: s},
		&revisionsService: kvService{Server: s}, lock: locks, election: locks, &healthpb.Health_ServiceDesc: s.health,
	}

	s.metrics.methods = map[string]*methodMetrics{}
	for description := range s.services {
		s.metrics.addService(description)
	}

	return nil
}

func (s *Server) serveUntilStopped() {
	defer close(s.done)
	rpc := grpc.NewServer(
		grpc.UnaryInterceptor(s.interceptRequest), grpc.StreamInterceptor(s.interceptStream),
		grpc.MaxRecvMsgSize(s.cfg.maxMessageBytes()), grpc.WaitForHandlers(true),
		grpc.ConnectionTimeout(handshakeTimeout),
		grpc.ForceServerCodecV2(newWatchCodec()),
		grpc.NumStreamWorkers(64), // they keep their stacks, which a new goroutine would have to grow for each request
		grpc.KeepaliveEnforcementPolicy(keepalive.EnforcementPolicy{
			MinTime:             5 * time.Second,
			PermitWithoutStream: true,
		}),
	)

	for description, service := range s.services {
		rpc.RegisterService(description, service)
	}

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

	forRPC, forWeb := newConnQueue(s.ctx, s.listeners[0].Addr()), newConnQueue(s.ctx, s.listeners[0].Addr())
	s.goroutines.Go(func() { _ = rpc.Serve(forRPC) }) // a queue fails only when the server stops
	s.goroutines.Go(func() { _ = web.Serve(forWeb) })

	for _, listener := range s.listeners {
		s.goroutines.Go(func() { s.acceptConnections(listener, forRPC, forWeb) })
	}

	s.followStore()
	closeListeners(s.listeners)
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

// Shutdown refuses new requests with etcd's "server stopped", gives the requests that are under way time until ctx
// ends, and closes the server. Shutdown does not wait for streams or for requests that wait for a lock; their clients
// continue with another node.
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

// Err is nil until Done is closed. Then the error matches clusterparts.ErrClosed, or is the reason why the store
// stopped.
func (s *Server) Err() error {
	select {
	case <-s.done:
		return context.Cause(s.ctx)
	default:
		return nil
	}
}

// Addr returns the address to which Config.Listen is bound.
func (s *Server) Addr() netip.AddrPort { return s.listeners[0].addr }

// Addrs returns [Server.Addr], followed by the addresses of Config.Listeners in their order.
func (s *Server) Addrs() (addrs []netip.AddrPort) {
	for _, l := range s.listeners {
		addrs = append(addrs, l.addr)
	}
	return addrs
}

// Stats is a snapshot of a server's counters.
type Stats struct {
	Connections int
	Streams     int // of watches, keep-alives and ranges
	Watches     int

	Requests uint64 // requests and streams
	Failures uint64 // requests and streams that ended with an error
	Denied   uint64 // requests and watches that Config.Permissions or a role forbade, and wrong passwords
	Events   uint64 // queued for watches
}

// Stats returns the server's counters.
func (s *Server) Stats() Stats {
	return Stats{
		Connections: int(s.connections.Load()), Streams: int(s.streams.Load()), Watches: int(s.watches.Load()),
		Requests: s.requests.Load(), Failures: s.failures.Load(), Denied: s.denials.Load(), Events: s.events.Load(),
	}
}
