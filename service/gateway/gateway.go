package gateway

import (
	"cmp"
	"context"
	"crypto/rand"
	"crypto/tls"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/loglimit"
	"github.com/clusterparts/clusterparts/internal/validation"
)

// Gateway serves [Routes]. All methods are safe for concurrent use.
type Gateway struct {
	opened         time.Time
	limits         Limits
	node, zone     string
	trustedProxies []netip.Prefix
	forwardedOnly  bool
	resetRemoved   bool
	tempDir        string
	spellings      headerSpellings
	getCertificate func(*tls.ClientHelloInfo) (*tls.Certificate, error)
	counter        Counter // nil: quotas are counted in limitTables
	cookieKey      []byte
	log            *slog.Logger
	accessLog      slog.Handler // nil: none
	network        clusterparts.Network
	listen         func(ctx context.Context, addr string) (net.Listener, error)
	dial           func(ctx context.Context, network, address string) (net.Conn, error)
	tlsConfig      *tls.Config // holds the keys of session tickets across all Routes

	snapshot    atomic.Pointer[snapshot]
	clients     clientSet
	handover    stateHandover
	targets     targetTable
	limitTables limitTables
	keySets     keySets
	passwords   *passwordChecker
	usage       usageTable
	counters    counters
	mirrors     atomic.Int64 // in flight
	compressors atomic.Int64 // in use
	unmatched   logSampler

	bufferErrors loglimit.Limiter

	bufferedBytes atomic.Int64 // in bodyFiles
	waitingBytes  atomic.Int64 // in datagramQueues
	endsKeepAlive atomic.Bool  // DrainConnections has been called

	ctx      context.Context // ends when the gateway closes
	stop     context.CancelFunc
	draining context.Context // ends when Shutdown begins, or with ctx
	drain    context.CancelFunc
	requests workGroup // requests, streams and tunnels: what Shutdown waits for
	work     workGroup // all other goroutines
	done     chan struct{}
	once     sync.Once

	mu        sync.Mutex // held across binding sockets, so that changes apply one after the other
	sockets   map[portKey]*socket
	upstreams map[upstreamKey]*upstream
	byService map[string][]*upstream
	services  map[string]*clusterparts.Service
	rejected  *validation.Rejections
	synced    bool
}

// snapshot is Routes together with the state that belongs to them. A request uses one snapshot from start to end.
type snapshot struct {
	*Routes
	upstreams []*upstream                  // parallel to Routes.upstreams
	states    []atomic.Pointer[routeState] // by the index of the route; filled on first use
}

func newSnapshot(routes *Routes) *snapshot {
	return &snapshot{Routes: routes, states: make([]atomic.Pointer[routeState], routes.countIndexes())}
}

var errClosed = fmt.Errorf("gateway: %w", clusterparts.ErrClosed)

// Open starts a gateway with cfg.Routes. The error joins a [*clusterparts.FieldError] for each invalid field, or is the
// error of [Gateway.SetRoutes]. After an error nothing is left open.
func Open(cfg Config) (*Gateway, error) {
	limits, err := checkConfig(&cfg)
	if err != nil {
		return nil, err
	}

	g := &Gateway{
		opened:         time.Now(),
		limits:         limits,
		node:           cfg.Node,
		zone:           cfg.Zone,
		trustedProxies: slices.Clone(cfg.TrustedProxies),
		forwardedOnly:  cfg.ForwardedOnly,
		resetRemoved:   cfg.ResetRemoved,
		tempDir:        cfg.TempDir,
		spellings:      newHeaderSpellings(cfg.HeaderSpellings),
		getCertificate: cfg.GetCertificate,
		counter:        cfg.Counter,
		cookieKey:      slices.Clone(cfg.CookieKey),
		log:            cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler)),
		network:        cfg.Network,
		listen:         cfg.Listen,
		dial:           cfg.Dial,
		done:           make(chan struct{}),
		sockets:        map[portKey]*socket{},
		services:       map[string]*clusterparts.Service{},
	}
	if g.network == nil {
		g.network = clusterparts.SystemNetwork{}
	}

	if g.dial == nil {
		g.dial = g.network.DialContext
	}
	if g.listen == nil {
		g.listen = func(ctx context.Context, addr string) (net.Listener, error) {
			return g.network.Listen(ctx, "tcp", addr)
		}
	}

	if len(g.cookieKey) == 0 {
		g.cookieKey = []byte(rand.Text())
	}
	if cfg.AccessLog != nil {
		g.accessLog = cfg.AccessLog.Handler()
	}

	g.tlsConfig = &tls.Config{GetConfigForClient: g.configForClient}
	g.rejected = validation.NewRejections(g.log, "service refused")
	g.usage.maxEntries = limits.LimitKeys
	g.passwords = newPasswordChecker()
	ctx, cancel := context.WithCancelCause(context.Background())
	g.ctx, g.stop = ctx, func() { cancel(errShuttingDown) }
	context.AfterFunc(g.ctx, g.clients.closeClients)
	g.draining, g.drain = context.WithCancel(g.ctx)
	g.snapshot.Store(&snapshot{Routes: &Routes{}})
	if cfg.Routes != nil {
		if err := g.SetRoutes(cfg.Routes); err != nil {
			g.Close()
			return nil, err
		}
	}

	return g, nil
}

// SetRoutes replaces all routes at once. When SetRoutes returns nil, every new request and connection uses the new
// routes. Sockets whose address stays are not touched. Requests in progress finish under the old routes. Upgraded
// connections and streams stay open, but only for Limits.Drain if their route or endpoint is gone; see also
// Config.ResetRemoved.
//
// After an error the old routes are still served. The error joins a [*ListenError] for each address that cannot be
// bound and a [*clusterparts.FieldError] for each listener that needs something that Config lacks, or wraps
// [clusterparts.ErrClosed].
func (g *Gateway) SetRoutes(routes *Routes) error {
	if err := g.checkRoutesFit(routes); err != nil {
		return err
	}

	g.mu.Lock()
	defer g.mu.Unlock()

	if g.draining.Err() != nil {
		return errClosed
	}

	opened, err := g.bindSockets(routes)
	if err != nil {
		return err
	}

	pace := &pacer{resumed: time.Now()}
	defer pace.stopPacing()

	next := newSnapshot(routes)
	unused := g.adoptUpstreams(next, pace)
	previous := g.swapSnapshot(next)
	g.switchSockets(next, opened)

	for _, u := range unused {
		pace.stepAndMaybePause()
		u.retire()
	}

	g.handOverStates(previous, next, pace)
	g.logNewWarnings(previous.Routes, routes)
	g.logExpiringCertificates(previous.Routes, routes)
	g.keySets.retainSources(routes.keySets)
	g.limitTables.dropUnused(pace)
	g.counters.reloads.Add(1)
	return nil
}

func (g *Gateway) checkRoutesFit(routes *Routes) error {
	faults := validation.FieldErrors{Object: "gateway.Routes"}
	if routes == nil {
		faults.Add("", "must not be nil")
		return faults.Err()
	}

	for _, p := range routes.ports {
		for _, l := range p.listeners {
			if l.tls != nil && l.tls.certificates.isEmpty && g.getCertificate == nil {
				faults.Add("Listeners["+l.name+"].TLS.Certificates", "are required without Config.GetCertificate")
			}
			if p.proxyProtocol && len(g.trustedProxies) == 0 {
				faults.Add("Listeners["+l.name+"].ProxyProtocol", "needs Config.TrustedProxies")
			}
		}
	}

	return faults.Err()
}

// Routes returns what the gateway serves now.
func (g *Gateway) Routes() *Routes { return g.snapshot.Load().Routes }

// ServeHTTP serves a request with the listeners that have no Addr, and does not change r. Like
// [net/http/httputil.ReverseProxy], ServeHTTP aborts a response by panicking with [http.ErrAbortHandler], which
// http.Server expects.
func (g *Gateway) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	own := r.WithContext(r.Context()) // not Clone: the server fills in the trailers later
	own.URL, own.Header = new(*r.URL), http.Header{}
	maps.Copy(own.Header, r.Header)
	g.serveRequest(w, own, nil)
}

// Addrs returns the address of each listener that has a socket, by name and with the actual port.
func (g *Gateway) Addrs() map[string]netip.AddrPort {
	g.mu.Lock()
	defer g.mu.Unlock()
	addrs := map[string]netip.AddrPort{}
	for name, l := range g.Routes().listeners {
		if s := g.sockets[l.port.key]; s != nil {
			addrs[name] = s.addr
		}
	}
	return addrs
}

// Addr returns the address of the first listener that has a socket, or the zero value.
func (g *Gateway) Addr() netip.AddrPort {
	g.mu.Lock()
	defer g.mu.Unlock()
	for _, p := range g.Routes().ports {
		if s := g.sockets[p.key]; s != nil {
			return s.addr
		}
	}
	return netip.AddrPort{}
}

// Ready reports whether a load balancer should send clients here: the gateway has routes, is not shutting down, and is
// synced if the routes lead to services.
func (g *Gateway) Ready() bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.draining.Err() == nil && len(g.Routes().ports) > 0 && (g.synced || len(g.byService) == 0)
}

// Shutdown stops listening, gives the requests in progress, upgraded connections and streams up to Limits.Drain, and
// then closes the gateway. A connection that has had no request yet gets 2 s to send one. If ctx ends first, Shutdown
// closes the gateway at once and returns the error of ctx.
func (g *Gateway) Shutdown(ctx context.Context) error {
	defer context.AfterFunc(ctx, g.stop)()
	defer time.AfterFunc(g.limits.Drain, g.stop).Stop()

	g.mu.Lock()
	g.drain()
	g.closeSockets()
	g.mu.Unlock()

	g.clients.waitUntilEmpty(g.ctx)
	g.requests.closeAndWait()
	err := ctx.Err()
	g.Close()
	return err
}

// Close stops the gateway at once, and returns when its sockets are closed and its requests have ended. Close may be
// called any number of times, from any goroutine except from within a request.
func (g *Gateway) Close() error {
	g.once.Do(func() {
		g.stop()
		g.mu.Lock()
		g.closeSockets()

		for _, u := range g.upstreams {
			u.retire()
		}

		g.upstreams, g.byService = nil, nil
		g.mu.Unlock()
		g.requests.closeAndWait()
		g.work.closeAndWait()
		g.clients.waitUntilEmpty(context.Background())
		close(g.done)
	})

	return nil
}

// Done returns a channel that is closed once the gateway has closed.
func (g *Gateway) Done() <-chan struct{} { return g.done }

// Err returns nil while the gateway runs, and then an error that wraps [clusterparts.ErrClosed].
func (g *Gateway) Err() error {
	select {
	case <-g.done:
		return errClosed
	default:
		return nil
	}
}

// workGroup is a WaitGroup that refuses work once somebody waits for it.
type workGroup struct {
	mu      sync.RWMutex
	closed  bool
	running sync.WaitGroup
}

// tryEnter must be followed by leave if it returns true.
func (w *workGroup) tryEnter() bool {
	w.mu.RLock()
	defer w.mu.RUnlock()
	if !w.closed {
		w.running.Add(1)
	}
	return !w.closed
}

func (w *workGroup) leave() { w.running.Done() }

// Go runs f in a goroutine. It may only be called by work that is waited for before or with this group.
func (w *workGroup) Go(f func()) { w.running.Go(f) }

// tryGo is Go for any caller. It does nothing once the group is closed.
func (w *workGroup) tryGo(f func()) {
	if w.tryEnter() {
		go func() {
			defer w.leave()
			f()
		}()
	}
}

func (w *workGroup) closeAndWait() {
	w.mu.Lock()
	w.closed = true
	w.mu.Unlock()
	w.running.Wait()
}
