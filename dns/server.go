package dns

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/udpbatch"
)

// Source answers the queries that a [Server] routes to it. A Source is a [Zone], a [Forwarder], or the result of
// [Custom] or [Zone.Search].
type Source interface {
	// isReady reports whether the source has all the data that it needs.
	isReady() bool
}

// ErrAddrInUse is wrapped by Open's error when a listen address is already in use.
var ErrAddrInUse = errors.New("dns: address already in use")

// Server answers DNS queries over UDP and TCP. All methods are safe for concurrent use.
type Server struct {
	// These are no atomic.Pointers, whose methods each importer would compile.
	router atomic.Value // *suffixTable[Source]
	hosts  atomic.Value // hostTable

	clients       []netip.Prefix
	recursion     []netip.Prefix
	view          func(netip.Addr) *View
	hook          *answerHook
	limiter       *rateLimiter // nil: none
	maxUDP        int
	lameDuck      time.Duration
	log           *slog.Logger
	queryLog      *slog.Logger // nil: none
	queryLogEvery uint64
	network       clusterparts.Network
	addrs         []netip.AddrPort
	sockets       []udpbatch.Socket
	listeners     []net.Listener
	conns         *tcpConnSet
	waiting       atomic.Int64 // number of pendingQuery values that are not answered yet
	fetching      atomic.Int64 // number of those that wait for ZoneConfig.Fetch
	finishing     atomic.Bool  // Shutdown waits for the pending queries, and admits no more

	ctx  context.Context // ends when the server stops
	stop context.CancelFunc
	work sync.WaitGroup
	done chan struct{}

	udpCounters                   []*counters // one per socket
	tcpCounters, deferredCounters counters

	mu           sync.Mutex
	shuttingDown bool // Shutdown was called
	draining     bool // listeners are closed on purpose
	fault        error
}

// Open listens on all addresses and serves until Close. The error joins a [*clusterparts.FieldError] for each invalid
// field, or wraps [ErrAddrInUse] if an address is taken. After an error nothing is left open.
func Open(cfg Config) (*Server, error) {
	s, err := newServer(&cfg)
	if err != nil {
		return nil, err
	}

	for _, address := range cfg.Listen {
		if err := s.listenUDPAndTCP(&cfg, address); err != nil {
			s.closeSockets()
			return nil, listenError(address, err)
		}
	}

	s.ctx, s.stop = context.WithCancel(context.Background())
	for _, socket := range s.sockets {
		c := new(counters)
		s.udpCounters = append(s.udpCounters, c)
		s.work.Go(func() { s.serveUDPQueries(socket, c) })
	}

	for _, l := range s.listeners {
		s.work.Go(func() { s.acceptTCPClients(l) })
	}

	if s.hook != nil {
		for range hookWorkers {
			s.work.Go(func() { s.hook.runWorker(s.ctx) })
		}
	}

	go func() { // Close waits for it
		s.work.Wait()
		close(s.done)
	}()

	return s, nil
}

// Addrs returns the listen addresses in the order of Config.Listen, with the actual ports.
func (s *Server) Addrs() []netip.AddrPort { return append([]netip.AddrPort(nil), s.addrs...) }

// Addr is the first of [Server.Addrs].
func (s *Server) Addr() netip.AddrPort { return s.addrs[0] }

// Done is closed once the server has stopped, by Close or because a socket failed.
func (s *Server) Done() <-chan struct{} { return s.done }

// Err returns nil while the server runs, [clusterparts.ErrClosed] after Close, and otherwise the failure that stopped
// it.
func (s *Server) Err() error {
	select {
	case <-s.done:
		return s.stopReason()
	default:
		return nil
	}
}

// stopReason returns the error for a server that is stopping or has stopped.
func (s *Server) stopReason() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.fault != nil {
		return s.fault
	}
	return fmt.Errorf("dns: %w", clusterparts.ErrClosed)
}

// Close stops the server immediately; requests in progress may go unanswered. No goroutine or socket is left when Close
// returns. Close may be called any number of times, from any goroutine.
func (s *Server) Close() error {
	s.stopServing()
	<-s.done
	return nil
}

// stopServing closes the sockets, which ends the goroutines.
func (s *Server) stopServing() {
	s.mu.Lock()
	s.stop()
	s.mu.Unlock()
	s.conns.evictAll()
	s.closeSockets()
}

// tryAddWork registers work that Close must wait for. It returns false if the server is stopping.
func (s *Server) tryAddWork() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.ctx.Err() != nil {
		return false
	}
	s.work.Add(1)
	return true
}

func (s *Server) closeSockets() {
	for _, socket := range s.sockets {
		socket.Close()
	}
	for _, l := range s.listeners {
		l.Close()
	}
}

// Ready reports whether the server should receive clients: it is running, Shutdown has not been called, and all its
// zones are synced.
func (s *Server) Ready() bool {
	s.mu.Lock()
	leaving := s.shuttingDown
	s.mu.Unlock()

	if leaving || s.ctx.Err() != nil {
		return false
	}

	for _, source := range s.currentRouter().values {
		if !source.isReady() {
			return false
		}
	}

	return true
}

// Shutdown stops the server gracefully. The server keeps serving for Config.LameDuck, then stops accepting connections,
// answers the requests in transit on existing connections, waits for the queries that are being forwarded, and closes.
// UDP is served until the end, but during that last wait, a new query that would have to wait too gets SERVFAIL. If ctx
// ends first, the remaining requests go unanswered and ctx's error is returned.
func (s *Server) Shutdown(ctx context.Context) error {
	s.mu.Lock()
	s.shuttingDown = true
	s.mu.Unlock()

	if !s.waitLameDuck(ctx) {
		return errors.Join(context.Cause(ctx), s.Close())
	}

	s.mu.Lock()
	s.draining = true
	s.mu.Unlock()

	for _, l := range s.listeners {
		l.Close()
	}

	s.conns.startDraining()
	if !s.pollUntil(ctx, func() bool { return s.conns.Len() == 0 }) {
		return errors.Join(context.Cause(ctx), s.Close())
	}

	s.finishing.Store(true)
	if !s.pollUntil(ctx, func() bool { return s.waiting.Load() == 0 }) {
		return errors.Join(context.Cause(ctx), s.Close())
	}

	return s.Close()
}

// pollUntil waits until isDone returns true or the server has stopped. It returns false if ctx ends first.
func (s *Server) pollUntil(ctx context.Context, isDone func() bool) bool {
	tick := time.NewTicker(5 * time.Millisecond)
	defer tick.Stop()

	for !isDone() {
		select {
		case <-tick.C:
		case <-s.done:
			return true
		case <-ctx.Done():
			return false
		}
	}

	return true
}

// waitLameDuck waits for the lame duck period. It returns false if ctx ends first.
func (s *Server) waitLameDuck(ctx context.Context) bool {
	if s.lameDuck == 0 {
		return true
	}

	t := time.NewTimer(s.lameDuck)
	defer t.Stop()

	select {
	case <-t.C:
	case <-s.done:
	case <-ctx.Done():
		return false
	}

	return true
}

// stopOnSocketError records the first socket failure and stops the server.
func (s *Server) stopOnSocketError(err error) {
	s.mu.Lock()
	first := s.fault == nil && s.ctx.Err() == nil && !s.draining
	if first {
		s.fault = fmt.Errorf("dns: %w", err)
	}
	s.mu.Unlock()

	if first {
		s.log.Error("socket failed", "error", err)
		s.stopServing()
	}
}

// sleepUnlessStopped sleeps for d. It returns false if the server stops first.
func (s *Server) sleepUnlessStopped(d time.Duration) bool {
	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-t.C:
		return true
	case <-s.ctx.Done():
		return false
	}
}
