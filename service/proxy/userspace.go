package proxy

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/platform"
)

// userspacePlane listens on each frontend and relays traffic to endpoints. The addresses must be local, as all of
// 127.0.0.0/8 is. A frontend that cannot be listened on is logged, counted and retried, and does not affect the others.
//
// A TCP connection outlives the removal of its endpoint or frontend, unless Config.ResetRemoved is set. A UDP session
// ends when its endpoint stops serving, so that the client's next packet reaches another.
type userspacePlane struct {
	network clusterparts.Network
	inside  []netip.Prefix
	dialer  endpointDialer
	log     *slog.Logger

	resettable *resettableConns // nil without Config.ResetRemoved

	ctx    context.Context // cancelled by close
	cancel context.CancelFunc
	wg     sync.WaitGroup

	mu        sync.Mutex
	listeners map[frontendKey]*listener
	missing   int                    // listeners without a socket
	retrying  bool                   // retryListeners is running
	conns     map[io.Closer]struct{} // everything that must be closed for wg to finish
	closed    bool

	accepted, denied, failed, retried, dropped atomic.Uint64
	connections, sessions                      atomic.Int64
}

// listener is the socket of a frontend, which its variant for external clients shares.
type listener struct {
	key      frontendKey // the claimKey
	state    atomic.Pointer[listenerState]
	outside  atomic.Pointer[listenerState] // nil if external clients are served like all others
	accepted atomic.Uint64                 // connections and sessions
	clients  affinityTable
	removed  atomic.Bool

	sock      io.Closer  // guarded by userspacePlane.mu; nil if listening failed
	udp       *udpSocket // likewise; also nil for TCP
	listenErr error      // likewise; why listening failed
}

type listenerState struct {
	frontend frontend
	targets  *targetSet
}

// listenRetryInterval is the delay between rounds of retries. It grows if a round would take more than a twentieth of
// the time.
const listenRetryInterval = time.Second

func openUserspace(cfg Config, _ lockFunc) (dataPlane, error) { return newUserspace(cfg), nil }

func newUserspace(cfg Config) *userspacePlane {
	u := &userspacePlane{
		network:   cfg.Network,
		inside:    cfg.Inside,
		log:       cfg.Logger,
		listeners: map[frontendKey]*listener{},
		conns:     map[io.Closer]struct{}{},
	}
	if u.network == nil {
		u.network = clusterparts.SystemNetwork{}
	}

	u.dialer = endpointDialer{
		net:            u.network,
		admit:          cfg.Admit,
		fromClientAddr: cfg.ClientAddress,
		retried:        func() { u.retried.Add(1) },
		listensOn:      u.listensOn,
		silent:         &silentEndpoints{},
	}
	if cfg.ResetRemoved {
		u.resettable = &resettableConns{}
	}

	u.ctx, u.cancel = context.WithCancel(context.Background())
	return u
}

func (u *userspacePlane) listensOn(proto clusterparts.Protocol, addr netip.AddrPort) bool {
	u.mu.Lock()
	defer u.mu.Unlock()
	return u.listeners[frontendKey{proto: proto, addr: netip.AddrPortFrom(addr.Addr().Unmap(), addr.Port())}] != nil
}

// applyChange opens new listeners before it closes old ones. It fails only if the plane is closed.
func (u *userspacePlane) applyChange(ctx context.Context, c change) error {
	gone := c.removed
	if c.fullSync {
		gone = slices.Concat(gone, u.listenersNotIn(c.all()))
	}

	defer u.resetRemoved(u.servicesOf(c.set, gone))

	var fresh []*listener
	for i := range c.set {
		f := &c.set[i]
		state := &listenerState{*f, newTargetSet(f.targets)}
		state.targets.byClient, state.targets.held = f.byClient, f.held
		u.mu.Lock()

		e := u.listeners[f.claimKey()]
		if e == nil { // the main frontend precedes its external variant
			e = &listener{key: f.claimKey()}
			e.state.Store(state)
			u.listeners[e.key], fresh = e, append(fresh, e)
			u.missing++
		}

		udp := e.udp
		u.mu.Unlock()
		if f.outside {
			e.outside.Store(state)
		} else {
			e.state.Store(state)
		}

		if udp != nil {
			udp.closeStaleSessions(f.serving)
		}
	}

	for _, e := range fresh {
		if err := u.startListening(ctx, e); err != nil {
			u.log.Warn("proxy: cannot listen, trying again",
				"service", e.state.Load().frontend.service, "address", e.key.addr, "error", err)
		}
	}

	for _, k := range gone {
		u.removeFrontend(k)
	}

	u.mu.Lock()
	defer u.mu.Unlock()

	if u.closed {
		return clusterparts.ErrClosed
	}

	if u.missing > 0 && !u.retrying {
		u.retrying = true
		u.wg.Go(u.retryListeners)
	}

	return nil
}

// servicesOf returns the services that have the given frontends before a change, if their connections may be reset.
func (u *userspacePlane) servicesOf(set []frontend, gone []frontendKey) map[string]bool {
	if u.resettable == nil {
		return nil
	}

	keys := slices.Clone(gone)
	for i := range set {
		keys = append(keys, set[i].frontendKey)
	}

	u.mu.Lock()
	defer u.mu.Unlock()

	services := map[string]bool{}
	for _, k := range keys {
		if e := u.listeners[k]; e != nil {
			services[e.state.Load().frontend.service] = true
		}
	}

	return services
}

func (u *userspacePlane) resetRemoved(services map[string]bool) {
	for service := range services {
		u.resettable.resetRemoved(service)
	}
}

func (u *userspacePlane) listenersNotIn(all []frontend) (gone []frontendKey) {
	u.mu.Lock()
	defer u.mu.Unlock()

	for k := range u.listeners {
		_, in := slices.BinarySearchFunc(all, k, func(f frontend, k frontendKey) int {
			return compareFrontendKeys(f.frontendKey, k)
		})
		if !in {
			gone = append(gone, k)
		}
	}

	return gone
}

func (u *userspacePlane) removeFrontend(k frontendKey) {
	u.mu.Lock()
	e := u.listeners[k.claimKey()]
	if e != nil && k.outside {
		e.outside.Store(nil)
	}

	if e == nil || k.outside {
		u.mu.Unlock()
		return
	}

	delete(u.listeners, k)
	e.removed.Store(true)
	sock, udp := e.sock, e.udp
	if sock == nil {
		u.missing--
	}
	u.mu.Unlock()

	if sock != nil {
		u.closeTracked(sock)
	}
	if udp != nil {
		udp.closeAllSessions()
	}
}

// retryListeners runs until every listener has a socket.
func (u *userspacePlane) retryListeners() {
	for wait := listenRetryInterval; u.sleepUnlessClosed(wait); {
		began := time.Now()
		u.mu.Lock()

		var todo []*listener
		for _, e := range u.listeners {
			if e.sock == nil {
				todo = append(todo, e)
			}
		}

		if len(todo) == 0 {
			u.retrying = false
			u.mu.Unlock()
			return
		}
		u.mu.Unlock()

		for _, e := range todo {
			if err := u.startListening(u.ctx, e); err == nil {
				u.log.Info("proxy: listening now", "service", e.state.Load().frontend.service, "address", e.key.addr)
			}
		}

		wait = max(listenRetryInterval, 20*time.Since(began))
	}
}

// routeForClient returns the route for a client of a listener.
func (u *userspacePlane) routeForClient(e *listener, client netip.Addr) *route {
	f := &e.state.Load().frontend
	outside := e.outside.Load() != nil && u.isExternalClient(client)
	return &route{
		service:  f.service,
		vip:      f.addr,
		proto:    f.proto,
		affinity: f.affinity,
		clients:  &e.clients,
		targets: func() *targetSet {
			if s := e.outside.Load(); outside && s != nil {
				return s.targets
			}
			return e.state.Load().targets
		},
		keepsFlowsTo: func(endpoint netip.AddrPort) bool {
			return !e.removed.Load() && e.state.Load().frontend.keepsFlowsTo(endpoint)
		},
	}
}

// isExternalClient reports whether a client is neither a pod nor this machine. An address is local if the system would
// use it as the source to reach it, which connecting a UDP socket shows without sending anything. This works in any
// namespace, needs no list of interfaces, and is not misled by ip_nonlocal_bind.
func (u *userspacePlane) isExternalClient(client netip.Addr) bool {
	if client.IsLoopback() || inAnyPrefix(u.inside, client) {
		return false
	}
	c, err := u.network.DialContext(u.ctx, "udp", netip.AddrPortFrom(client, 9).String())
	if err != nil {
		return true
	}
	defer c.Close()
	return unmappedAddrPort(c.LocalAddr()).Addr() != client
}

// allowsSource checks a client against the source ranges.
func (e *listener) allowsSource(client netip.Addr) bool {
	sources := e.state.Load().frontend.sources
	return sources == nil || inAnyPrefix(sources, client)
}

// startListening opens the socket of a listener, unless the listener was removed in the meantime.
func (u *userspacePlane) startListening(ctx context.Context, e *listener) error {
	sock, udp, serve, err := u.openFrontendSocket(ctx, e)
	u.mu.Lock()

	late := u.closed || u.listeners[e.key] != e || e.sock != nil
	if !late {
		e.listenErr = err
		if err == nil {
			e.sock, e.udp = sock, udp
			u.missing--
			u.conns[sock] = struct{}{}
			u.wg.Go(serve)
		}
	}
	u.mu.Unlock()

	switch {
	case !late:
		return err
	case err == nil:
		sock.Close()
	}

	return nil
}

func (u *userspacePlane) openFrontendSocket(
	ctx context.Context, e *listener,
) (sock io.Closer, udp *udpSocket, serve func(), err error) {
	switch e.key.proto {
	case clusterparts.TCP:
		l, err := u.network.Listen(ctx, "tcp", e.key.addr.String())
		return l, nil, func() { u.acceptClients(e, l) }, err
	case clusterparts.UDP:
		c, err := u.network.ListenPacket(ctx, "udp", e.key.addr.String())
		udp = &udpSocket{plane: u, listener: e, conn: c, sessions: map[netip.AddrPort]*udpSession{}}
		return c, udp, udp.readClientPackets, err
	}

	return nil, nil, nil, fmt.Errorf("only TCP and UDP can be relayed in userspace: %w", errors.ErrUnsupported)
}

// trackConn registers c for close. It returns false if the plane is closed already.
func (u *userspacePlane) trackConn(c io.Closer) bool {
	u.mu.Lock()
	defer u.mu.Unlock()
	if u.closed {
		return false
	}
	u.conns[c] = struct{}{}
	return true
}

// closeTracked closes c and forgets it.
func (u *userspacePlane) closeTracked(c io.Closer) {
	c.Close()
	u.mu.Lock()
	defer u.mu.Unlock()
	delete(u.conns, c)
}

func (u *userspacePlane) sleepUnlessClosed(d time.Duration) bool {
	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-t.C:
		return true
	case <-u.ctx.Done():
		return false
	}
}

func (u *userspacePlane) countFailure(err error) {
	switch {
	case u.ctx.Err() != nil:
	case errors.Is(err, ErrDenied) && !errors.Is(err, errClientGone):
		u.denied.Add(1)
		u.log.Debug("proxy: connection refused", "error", err)
	default:
		u.failed.Add(1)
		u.log.Debug("proxy: connection not served", "error", err)
	}
}

func unmappedAddrPort(a net.Addr) netip.AddrPort {
	var ap netip.AddrPort
	switch a := a.(type) {
	case *net.TCPAddr:
		ap = a.AddrPort()
	case *net.UDPAddr:
		ap = a.AddrPort()
	default:
		ap, _ = netip.ParseAddrPort(a.String()) // the zero value where it has none
	}

	return netip.AddrPortFrom(ap.Addr().Unmap(), ap.Port())
}

// readCounters gives the connections and sessions that clients began, for each frontend that is open.
func (u *userspacePlane) readCounters(context.Context) (map[frontendKey]uint64, error) {
	u.mu.Lock()
	defer u.mu.Unlock()
	m := make(map[frontendKey]uint64, len(u.listeners))
	for k, e := range u.listeners {
		m[k] = e.accepted.Load()
	}
	return m, nil
}

// findDrift finds the frontends that are not listened on.
func (u *userspacePlane) findDrift(_ context.Context, all []frontend) ([]Drift, error) {
	u.mu.Lock()
	defer u.mu.Unlock()

	var l []Drift
	for i := range all {
		k, why := all[i].frontendKey, ""
		switch e := u.listeners[all[i].claimKey()]; {
		case k.outside || e != nil && e.sock != nil:
			continue
		case e != nil && platform.IsAddrNotAvailable(e.listenErr):
			why = ": this machine does not have the address"
		case e != nil && e.listenErr != nil:
			why = ": " + e.listenErr.Error()
		}

		l = append(l, Drift{What: fmt.Sprintf("+ listen %s%s", k, why), Protocol: k.proto, Addr: k.addr})
	}

	return l, nil
}

func (u *userspacePlane) listProblems() (all []Problem) {
	u.mu.Lock()
	defer u.mu.Unlock()

	if u.missing == 0 {
		return nil
	}

	for k, e := range u.listeners {
		if e.listenErr != nil {
			reason := fmt.Sprintf("cannot listen on %s: %s", k, explainListenError(e.listenErr))
			all = append(all, Problem{e.state.Load().frontend.service, reason, k.proto, k.addr, e.listenErr})
		}
	}

	return all
}

func explainListenError(err error) string {
	switch {
	case platform.IsAddrInUse(err):
		return "another program has the port, and gets the connections"
	case errors.Is(err, os.ErrPermission):
		return "the port needs root, or CAP_NET_BIND_SERVICE"
	case platform.IsAddrNotAvailable(err):
		return "this machine does not have the address"
	}
	return err.Error()
}

// wasAdopted is always false: listeners do not outlive a process.
func (u *userspacePlane) wasAdopted(*frontend) bool { return false }

// localAddrChecker rejects nothing: this plane needs local addresses, and takes only single ports.
func (u *userspacePlane) localAddrChecker() func(netip.Addr) bool {
	return func(netip.Addr) bool { return false }
}

func (u *userspacePlane) localAddrsVersion() uint64 { return 0 }

func (u *userspacePlane) addStats(s *Stats) {
	s.Connections = int(u.connections.Load() + u.sessions.Load())
	s.Accepted, s.Denied, s.Failed = u.accepted.Load(), u.denied.Load(), u.failed.Load()
	s.Retried, s.Dropped = u.retried.Load(), u.dropped.Load()
	u.mu.Lock()
	defer u.mu.Unlock()
	s.Missing = u.missing
}

// close closes all listeners and connections.
func (u *userspacePlane) close() error {
	u.mu.Lock()
	u.closed = true
	open := make([]io.Closer, 0, len(u.conns))
	for c := range u.conns {
		open = append(open, c)
	}
	u.mu.Unlock()

	u.cancel()
	for _, c := range open {
		c.Close()
	}

	u.wg.Wait()
	return nil
}
