package gateway

import (
	"cmp"
	"net/http"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts/internal/validation"
)

// Routes is a checked and compiled [Spec]. Routes is immutable, holds no resources, and can be given to several
// gateways.
type Routes struct {
	listeners map[string]*listener
	ports     []*port // in the order of their first listeners
	portByKey map[portKey]*port

	matchers      pagedList[matcher] // of all tables; the first is not used
	firstMatchers []int32            // by route: Spec.Routes, then Spec.Streams
	names         routeNames
	upstreams     []*upstreamSpec // each distinct backend once; Replace leaves nil in the place of one that has gone
	consumers     consumerIndex
	edits         *routeEdits // nil: it is as NewRoutes has made it

	// What each route of NewRoutes has, for Replace to take it out.
	hostPatterns              []string // normal; number 0 is any host
	hostNumbers, upstreamUses []int32
	firstHosts, firstUses     []int32 // by route, in those two

	keyParameters []string              // hold API keys in some route
	keySets       map[keySetSource]bool // the JWKS that are fetched
	warnings      []hostWarning         // sorted
}

// countIndexes includes those that Replace has left free.
func (rs *Routes) countIndexes() int {
	if rs.edits != nil {
		return rs.edits.indexes
	}
	return len(rs.firstMatchers)
}

func (rs *Routes) countRoutes() int {
	if rs.edits != nil {
		return rs.edits.indexes - len(rs.edits.free)
	}
	return len(rs.firstMatchers)
}

func (rs *Routes) countUpstreams() (n int) {
	for _, u := range rs.upstreams {
		if u != nil {
			n++
		}
	}
	return n
}

// routeAt returns nil for a free index.
func (rs *Routes) routeAt(index int) *route {
	if rs.edits != nil {
		if added, isEdited := rs.edits.routes[int32(index)]; added != nil {
			return &added.route
		} else if isEdited {
			return nil
		}
	}
	return rs.firstRouteAt(index)
}

// firstRouteAt returns the route that NewRoutes has given the index.
func (rs *Routes) firstRouteAt(index int) *route {
	return &rs.matchers.at(int(rs.firstMatchers[index])).route
}

// route is a compiled Route or StreamRoute, of which each of its matchers has a copy. It is small, because there may be
// very many.
type route struct {
	name        string
	index       int32 // for Routes.routeAt
	isStream    bool
	mayBeHidden bool
	*action
}

// action is what a route does with a request. Routes that stand together and do the same share one.
type action struct {
	backends backendSet
	*policy
}

// policy is all that a route does besides matching and choosing a backend. Routes that have nothing of it share one.
type policy struct {
	redirect  *redirect
	aggregate *aggregate
	handler   http.Handler

	changes     changes
	mirrors     []mirror
	fault       *Fault
	cors        *cors
	compression *compression
	deprecation http.Header
	grpcWeb     bool

	access                    *access
	auth                      *auth
	clientLimits, laterLimits []limit // before and after auth

	failover                        bool
	fallback                        *backend
	errorPages                      *errorPages
	timeouts                        Timeouts
	retry                           *Retry
	sticky                          *StickyCookie
	maxRequestBody, maxResponseBody int64
	bufferRequestBody               int64
	proxyProtocol                   int
}

// NewRoutes checks spec as a whole and compiles it. The error joins a [*clusterparts.FieldError] for each invalid
// field, and for each route with Auth or Access that an open route with the same match hides. Afterwards spec may be
// changed, except for the keys and chains inside certificates.
func NewRoutes(spec Spec) (*Routes, error) {
	c := newCompiler("gateway.Spec", len(spec.Routes)+len(spec.Streams))
	defer c.stopPacing()

	c.compileListeners(spec.Listeners)
	c.compileConsumers(spec.Consumers)
	for i := range spec.Routes {
		c.compileRoute("Routes", i, &spec.Routes[i])
	}

	for i := range spec.Streams {
		c.compileStreamRoute(i, &spec.Streams[i])
	}

	c.indexRouteNames(len(spec.Routes))
	if err := c.Err(); err != nil {
		return nil, err
	}

	c.buildRouteTables()
	c.refuseHiddenGuards(func(h hiddenGuard) string { return element("Routes", int(h.route)) })
	if err := c.Err(); err != nil {
		return nil, err
	}

	c.routes.warnings = c.sortedWarnings()
	return c.routes, nil
}

func newCompiler(object string, routes int) *compiler {
	list := func() []int32 { return make([]int32, 0, routes) }
	c := &compiler{
		FieldErrors: validation.FieldErrors{Object: object},
		routes: &Routes{
			keySets:       map[keySetSource]bool{},
			firstMatchers: list(),
			hostPatterns:  []string{""},
			hostNumbers:   list(),
			upstreamUses:  list(),
			firstHosts:    list(),
			firstUses:     list(),
		},
		attached:      map[*listener][]int32{},
		unattached:    [2][]int32{list()},
		upstreamIndex: map[upstreamKey]int32{},
		namedLimits:   map[string]limit{},
		plainPolicy:   &policy{},
		pacer:         pacer{resumed: time.Now()},
	}

	c.routes.matchers.appendItem(matcher{})
	c.plainSettings = c.compileSettings(&Backend{}, streamKind{})
	return c
}

// compiler is the state of one NewRoutes. Each of its methods reports faults relative to the value that it compiles.
type compiler struct {
	validation.FieldErrors
	pacer
	routes *Routes

	httpListeners, streamListeners []*listener
	attached                       map[*listener][]int32 // the routes that name a listener
	unattached                     [2][]int32            // the HTTP routes and the stream routes that name none

	// What selects the routes, until the tables are built.
	hosts           hostList
	ownMatchers     int32          // how many of Routes.matchers are not copies
	recentSelectors [512]*selector // by the hash of the path
	pathTables      []pathTable    // by the number of the host, while one routeTable is built

	upstreamIndex map[upstreamKey]int32
	placeUpstream func(*upstreamSpec) int32 // nil: at the end of Routes.upstreams
	plainSettings *upstreamSettings
	namedLimits   map[string]limit
	plainPolicy   *policy
	expressions   map[string]*regexp.Regexp
	hiddenGuards  []hiddenGuard

	// Routes that stand together often have the same backend and policy, which are then compiled once.
	lastBackend  *Backend
	lastUpstream int32
	lastRoute    *Route
	lastPolicy   *policy
	lastUses     []int32 // the upstreams of lastPolicy
	lastAction   *action

	backendBuffer backendSet // of the route that is being compiled
	backendSlab   slab[backend]
	actionSlab    slab[action]
	selectorSlab  slab[selector]
	upstreamSlab  slab[upstreamSpec]
}

// slab hands out many small slices from few allocations.
type slab[T any] struct {
	free []T
	size int // of the last allocation
}

func (s *slab[T]) allocate(n int) []T {
	if n > len(s.free) {
		s.size = min(2*s.size+1, 256)
		s.free = make([]T, max(n, s.size))
	}
	part := s.free[:n:n]
	s.free = s.free[n:]
	return part
}

// noIndex is the index for prefixFaults of a field that is not a list.
const noIndex = -1

// prefixFaults puts "field[index]." before the paths of all faults but the first count. Deferring it costs nothing
// while there is no fault, whereas passing paths down would format one for each field of each route.
func (c *compiler) prefixFaults(count int, field string, index int) {
	if len(c.Faults) == count {
		return
	}
	if index != noIndex {
		field = element(field, index)
	}
	for i := count; i < len(c.Faults); i++ {
		c.Faults[i].Path = strings.TrimSuffix(field+"."+c.Faults[i].Path, ".")
	}
}

func element(field string, index int) string { return field + "[" + strconv.Itoa(index) + "]" }

// checkQuantity refuses a negative number, and a duration so short that its author has forgotten the unit.
func checkQuantity[T ~int | ~int64](c *compiler, path string, v T) {
	if v < 0 {
		c.Add(path, "must not be negative")
	} else if d, ok := any(v).(time.Duration); ok && d > 0 && d < 10*time.Microsecond {
		c.Addf(path, "is %v; its unit is missing, such as time.Second", d)
	}
}

// checkShare checks a part of all requests, and returns it with its default.
func (c *compiler) checkShare(path string, share float64) float64 {
	if !(share >= 0 && share <= 1) {
		c.Add(path, "must be between 0 and 1")
	}
	return cmp.Or(share, 1)
}

// newRoute must be followed by compileMatchers, and then by finishRoute.
func (c *compiler) newRoute(name string) route {
	c.stepAndMaybePause()
	if name == "" {
		c.Add("Name", "is required")
	}
	rs := c.routes
	rs.firstUses = append(rs.firstUses, int32(len(rs.upstreamUses)))
	return route{name: name, index: int32(rs.countIndexes())}
}

// finishRoute gives the route its action, and stores it in its matchers. It copies backends.
func (c *compiler) finishRoute(r *route, backends backendSet, p *policy) {
	if a := c.lastAction; a == nil || a.policy != p || !slices.Equal(a.backends, backends) {
		c.lastAction = &c.actionSlab.allocate(1)[0]
		*c.lastAction = action{append(c.backendSlab.allocate(len(backends))[:0], backends...), p}
	}
	r.action = c.lastAction
	for i, end := c.matchersOf(r.index); i < end; i++ {
		c.routes.matchers.at(int(i)).route = *r
	}
}

func (c *compiler) compileRoute(field string, i int, spec *Route) {
	defer c.prefixFaults(len(c.Faults), field, i)
	r := c.newRoute(spec.Name)
	r.mayBeHidden = spec.MayBeHidden
	c.attachRoute(&r, spec.Listeners)
	c.compileMatchers(spec.Hosts, spec.OneLabelWildcards, spec.hasGuardOrLimit(), spec.Matches)

	backends, p := c.compileBackends(spec.Backends, spec.Matches), c.plainPolicy
	switch {
	case !spec.hasPolicy():
	case len(c.Faults) == 0 && c.lastRoute != nil && spec.canSharePolicy(c.lastRoute):
		p, c.routes.upstreamUses = c.lastPolicy, append(c.routes.upstreamUses, c.lastUses...)
	default:
		uses := len(c.routes.upstreamUses)
		p = c.compilePolicy(spec)
		c.lastRoute, c.lastPolicy, c.lastUses = spec, p, c.routes.upstreamUses[uses:]
	}

	c.finishRoute(&r, backends, p)
	c.warnOfUnknownConsumers(&r)
}

// canSharePolicy reports whether two routes certainly compile to the same policy.
func (r *Route) canSharePolicy(o *Route) bool {
	return r.RequestHeaders == o.RequestHeaders && r.ResponseHeaders == o.ResponseHeaders && r.Fault == o.Fault &&
		r.CORS == o.CORS &&
		r.Compression == o.Compression && r.Deprecation == o.Deprecation && r.GRPCWeb == o.GRPCWeb &&
		r.Auth == o.Auth &&
		r.Timeouts == o.Timeouts && r.Retry == o.Retry && r.Sticky == o.Sticky &&
		r.MaxRequestBody == o.MaxRequestBody &&
		r.MaxResponseBody == o.MaxResponseBody && slices.Equal(r.RateLimits, o.RateLimits) &&
		slices.Equal(r.Quotas, o.Quotas) &&
		r.Access == o.Access && r.Failover == o.Failover && r.BufferRequestBody == o.BufferRequestBody &&
		r.ErrorPages == o.ErrorPages &&
		!r.needsOwnPolicy() && !o.needsOwnPolicy()
}

// needsOwnPolicy reports whether the policy depends on the route's name, matches or backends, or cannot be compared.
func (r *Route) needsOwnPolicy() bool {
	return r.Redirect != nil || r.Aggregate != nil || r.Handler != nil || r.Rewrite != nil || r.Mirrors != nil ||
		r.Fallback != nil ||
		slices.ContainsFunc(r.RateLimits, func(l RateLimit) bool { return l.Name == "" }) ||
		slices.ContainsFunc(r.Quotas, func(q Quota) bool { return q.Name == "" })
}

func (r *Route) hasPolicy() bool {
	return r.Redirect != nil || r.Aggregate != nil || r.Handler != nil || r.RequestHeaders != nil ||
		r.ResponseHeaders != nil ||
		r.Rewrite != nil || r.Mirrors != nil || r.Fault != nil || r.CORS != nil || r.Compression != nil ||
		r.Deprecation != nil ||
		r.GRPCWeb || r.Failover || r.Auth != nil || r.RateLimits != nil || r.Quotas != nil ||
		r.Timeouts != Timeouts{} || r.Retry != nil ||
		r.Access != nil || r.Sticky != nil || r.MaxRequestBody != 0 || r.MaxResponseBody != 0 ||
		r.BufferRequestBody != 0 ||
		r.Fallback != nil || r.ErrorPages != nil
}

func (c *compiler) compilePolicy(spec *Route) *policy {
	c.checkOneAnswer(spec)
	timeouts := c.compileTimeouts(spec.Timeouts)
	checkQuantity(c, "MaxRequestBody", spec.MaxRequestBody)
	checkQuantity(c, "MaxResponseBody", spec.MaxResponseBody)
	checkQuantity(c, "BufferRequestBody", spec.BufferRequestBody)
	p := &policy{
		redirect:    c.compileRedirect(spec.Redirect, spec.Matches),
		aggregate:   c.compileAggregate(spec.Aggregate, spec.Matches),
		handler:     spec.Handler,
		changes:     c.compileChanges(spec.RequestHeaders, spec.ResponseHeaders, spec.Rewrite, spec.Matches),
		mirrors:     c.compileMirrors(spec.Mirrors, spec.Matches),
		fault:       c.compileFault(spec.Fault),
		cors:        c.compileCORS(spec.CORS),
		compression: c.compileCompression(spec.Compression),
		deprecation: c.compileDeprecation(spec.Deprecation),
		grpcWeb:     spec.GRPCWeb,
		access:      c.compileAccess(spec.Access),
		auth:        c.compileAuth(spec.Auth),
		failover:    spec.Failover,
		fallback:    c.compileFallback(spec),
		errorPages:  c.compileErrorPages(spec.ErrorPages),
		timeouts:    timeouts,
		retry:       c.compileRetry(spec.Retry),
		sticky:      c.compileSticky(spec.Sticky),

		maxRequestBody:    spec.MaxRequestBody,
		maxResponseBody:   spec.MaxResponseBody,
		bufferRequestBody: spec.BufferRequestBody,
	}

	for i, quota := range spec.Quotas {
		if p.auth.removesHeader(http.CanonicalHeaderKey(quota.By.Header)) {
			c.Add(element("Quotas", i)+".By.Header", "is removed by Auth before quotas count; use By.Consumer")
		}
	}

	for _, l := range c.compileLimits(limitOwner{name: "route " + spec.Name, hasAuth: spec.Auth != nil},
		spec.RateLimits, spec.Quotas) {
		// A request that is refused must not use up a quota, and a client must not choose a key that Auth will replace.
		if l.by.Consumer || l.isQuota || p.auth.setsHeader(l.by.Header) || p.access.maySetKey(l.by) ||
			l.by.Template != "" {
			p.laterLimits = append(p.laterLimits, l)
		} else {
			p.clientLimits = append(p.clientLimits, l)
		}
	}

	return p
}

func (c *compiler) checkOneAnswer(spec *Route) {
	first := ""
	for i, isSet := range [...]bool{
		len(spec.Backends) > 0, spec.Redirect != nil, spec.Aggregate != nil, spec.Handler != nil,
	} {
		name := [...]string{"Backends", "Redirect", "Aggregate", "Handler"}[i]
		if isSet && first != "" {
			c.Addf(name, "cannot be combined with %s", first)
		} else if isSet {
			first = name
		}
	}

	if spec.Redirect != nil && spec.Rewrite != nil {
		c.Add("Rewrite", "cannot be combined with Redirect")
	}
}

func (c *compiler) compileStreamRoute(i int, spec *StreamRoute) {
	defer c.prefixFaults(len(c.Faults), "Streams", i)
	r := c.newRoute(spec.Name)
	r.isStream = true
	p := &policy{timeouts: Timeouts{Idle: min(spec.Idle, longestTimeout)}, proxyProtocol: spec.ProxyProtocol}
	checkQuantity(c, "Idle", spec.Idle)
	if spec.ProxyProtocol < 0 || spec.ProxyProtocol > 2 {
		c.Add("ProxyProtocol", "must be 1 or 2")
	}

	c.compileMatchers(spec.Hosts, false, false, nil)
	listeners := c.attachRoute(&r, spec.Listeners)
	isUDP := len(listeners) > 0 && listeners[0].protocol == UDP
	for _, l := range listeners {
		switch {
		case (l.protocol == UDP) != isUDP:
			c.Addf("Listeners", "must be all UDP or none: %q and %q differ", listeners[0].name, l.name)
		case l.protocol != TLS && len(spec.Hosts) > 0:
			c.Addf("Hosts", "need protocol TLS, and listener %q has %s", l.name, l.protocol)
		case isUDP && spec.ProxyProtocol != 0:
			c.Add("ProxyProtocol", "is not for UDP")
		}
	}

	c.finishRoute(&r, c.compileStreamBackends(spec.Backends, streamKind{isUDP, spec.ProxyProtocol}), p)
}

// attachRoute notes that a route belongs to the named listeners, and returns them if it is a stream route.
func (c *compiler) attachRoute(r *route, names []string) (streamListeners []*listener) {
	kind, suitable, protocols := 0, c.httpListeners, "HTTP or HTTPS"
	if r.isStream {
		kind, suitable, protocols = 1, c.streamListeners, "TLS, TCP or UDP"
	}

	if len(names) == 0 {
		if len(suitable) == 0 {
			c.Addf("Listeners", "there is no %s listener", protocols)
		}
		c.unattached[kind] = append(c.unattached[kind], r.index)
		return suitable
	}

	for i, name := range names {
		l := c.routes.listeners[name]
		if l == nil || l.isStream() != r.isStream {
			c.Addf(element("Listeners", i), "there is no %s listener called %q", protocols, name)
			continue
		}

		if others := c.attached[l]; len(others) == 0 || others[len(others)-1] != r.index {
			c.attached[l] = append(others, r.index)
		}

		if r.isStream {
			streamListeners = append(streamListeners, l)
		}
	}

	return streamListeners
}
