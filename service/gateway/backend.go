package gateway

import (
	"cmp"
	"math/rand/v2"
	"net"
	"slices"
	"strconv"
	"strings"
	"unique"

	"github.com/clusterparts/clusterparts"
)

// Backend is where requests go: a port of a service, or fixed addresses. Backends that differ only in Weight, headers,
// Rewrite and FastCGI share their endpoints' connections, load and health, across routes and from one Routes to the
// next. A change of any other field, even one more of Addrs, makes a new backend: the new backend starts without
// connections, load or health, and the upgraded connections of the old backend get Limits.Drain. Endpoints that come
// and go therefore belong in a service.
type Backend struct {
	// Service is the key, "namespace/name", of a service that the gateway gets through [Gateway.Follow]. Requests go
	// straight to its endpoints, and get 503 while the service has no endpoints. An ExternalName is not followed.
	Service  string
	Port     uint16 // the service's port; default: the one called PortName, or else its only port
	PortName string

	Addrs []string // "host:port" of each endpoint, instead of Service; a name is resolved for each new connection

	// Invalid is the reason why this backend cannot be used. Set Invalid instead of Service and Addrs. The backend's
	// share of requests gets 500, and its share of connections is closed. The reason is logged, and is not sent to
	// clients.
	Invalid string

	// Weight is the backend's share of the route's requests, 0 to 1,000,000. If all weights are 0, the backends get
	// equal shares. Otherwise a backend with weight 0 gets no requests, not even the sessions of a StickyCookie, but
	// its health checks and upgraded connections continue.
	Weight int

	Protocol BackendProtocol
	FastCGI  *FastCGI    // instead of Protocol
	TLS      *BackendTLS // default: plain text
	Balance  *Balance    // default: the zero value
	Check    *HealthCheck
	Ejection *Ejection // default: the zero value

	// RequestHeaders and ResponseHeaders are applied after the route's changes. Rewrite replaces the route's Rewrite.
	RequestHeaders, ResponseHeaders *HeaderChanges
	Rewrite                         *Rewrite
}

// BackendProtocol is the version of HTTP that the gateway speaks to a backend. The default is HTTP/2 for gRPC requests
// and for service ports whose AppProtocol is "kubernetes.io/h2c", "h2c", "http2" or "grpc", and else HTTP/1.1. Upgrades
// always use HTTP/1.1.
type BackendProtocol string

// The protocols to backends.
const (
	HTTP1 BackendProtocol = "HTTP/1.1"
	HTTP2 BackendProtocol = "HTTP/2" // h2c with prior knowledge, unless there is TLS
)

// backend is a compiled Backend.
type backend struct {
	upstream int32 // in Routes.upstreams
	weight   uint32
	changes  *changes // nil: none
}

func (b backend) isRewritten() bool { return b.changes != nil && b.changes.rewrite != nil }

type backendSet []backend

// pickByWeight returns nil if there is no backend.
func (s backendSet) pickByWeight() *backend {
	if len(s) == 0 {
		return nil
	}
	if len(s) == 1 {
		return &s[0]
	}

	total := int64(0)
	for _, b := range s {
		total += int64(b.weight)
	}

	i := 0
	for n := rand.Int64N(total); n >= int64(s[i].weight); i++ {
		n -= int64(s[i].weight)
	}

	return &s[i]
}

type servicePort struct {
	service, portName string
	port              uint16
}

// upstreamKey is equal for backends that share their endpoints. It is small, since a reload hashes one for each
// backend.
type upstreamKey struct {
	servicePort
	settings unique.Handle[comparableSettings]
}

// comparableSettings is the rest of what a Backend says of its endpoints, with defaults.
type comparableSettings struct {
	addrs    string // joined by spaces
	invalid  string
	isUDP    bool
	protocol BackendProtocol
	tlsID    string
	balance  Balance
	check    HealthCheck // Interval 0: none
	ejection Ejection

	checkProxyProtocol int // the version of the PROXY header for checks; 0: none
}

// upstreamSettings is shared by all plain backends.
type upstreamSettings struct {
	comparableSettings
	tls    *backendTLS // nil: plain text
	handle unique.Handle[comparableSettings]
}

// upstreamSpec is a compiled Backend without what may differ from route to route.
type upstreamSpec struct {
	upstreamKey
	*upstreamSettings
}

func (s *upstreamSpec) describeBackend() string {
	switch {
	case s.invalid != "":
		return "an invalid backend"
	case s.service == "":
		return s.addrs
	case s.port != 0:
		return s.service + ":" + strconv.Itoa(int(s.port))
	case s.portName != "":
		return s.service + ":" + s.portName
	}

	return s.service
}

// portOf returns the port of the service that the backend means, or nil.
func (s *upstreamSpec) portOf(service *clusterparts.Service) *clusterparts.ServicePort {
	protocol := clusterparts.TCP
	if s.isUDP {
		protocol = clusterparts.UDP
	}

	var found *clusterparts.ServicePort
	for i := range service.Ports {
		p := &service.Ports[i]
		if cmp.Or(p.Protocol, clusterparts.TCP) != protocol || s.port != 0 && p.Port != s.port ||
			s.portName != "" && p.Name != s.portName {
			continue
		}
		if found != nil {
			return nil
		}
		found = p
	}

	return found
}

func (c *compiler) compileBackends(specs []Backend, matches []Match) backendSet {
	return c.compileBackendList(specs, func(spec *Backend) backend {
		return c.compileBackend(spec, matches, streamKind{})
	})
}

func (c *compiler) compileFallback(spec *Route) *backend {
	if spec.Fallback == nil {
		return nil
	}
	defer c.prefixFaults(len(c.Faults), "Fallback", noIndex)
	return new(c.compileBackend(spec.Fallback, spec.Matches, streamKind{}))
}

// streamKind is what a StreamRoute says of the connections to its backends. The zero value is for HTTP routes too.
type streamKind struct {
	isUDP         bool
	proxyProtocol int
}

func (c *compiler) compileStreamBackends(specs []Backend, kind streamKind) backendSet {
	return c.compileBackendList(specs, func(spec *Backend) backend {
		if spec.RequestHeaders != nil || spec.ResponseHeaders != nil || spec.Rewrite != nil || spec.Protocol != "" ||
			spec.FastCGI != nil {
			c.Add("", "Protocol, FastCGI, headers and Rewrite are for HTTP routes only")
		}

		b := spec.Balance
		if b != nil && (b.HashBy.Header != "" || b.HashBy.Cookie != "" || b.HashBy.Consumer ||
			b.HashBy.Template != "") {
			c.Add("Balance.HashBy", "a stream has only an Address")
		}
		if kind.isUDP && (spec.TLS != nil || spec.Check != nil && spec.Check.Port == 0) {
			c.Add("", "a UDP backend has no TLS, and its Check needs a TCP Port")
		}

		return c.compileBackend(spec, nil, kind)
	})
}

// compileBackendList leaves out the backends that get nothing. Its result is valid until the next call.
func (c *compiler) compileBackendList(specs []Backend, compile func(*Backend) backend) backendSet {
	hasWeights := false
	for i := range specs {
		hasWeights = hasWeights || specs[i].Weight != 0
	}

	set := c.backendBuffer[:0]
	for i := range specs {
		faults := len(c.Faults)
		if b := compile(&specs[i]); b.weight > 0 || !hasWeights {
			b.weight = max(1, b.weight)
			set = append(set, b)
		}
		c.prefixFaults(faults, "Backends", i)
	}

	c.backendBuffer = set
	return set
}

func (c *compiler) compileBackend(spec *Backend, matches []Match, kind streamKind) backend {
	if spec.Weight < 0 || spec.Weight > 1_000_000 {
		c.Add("Weight", "must be 0 to 1,000,000")
	}

	b := backend{weight: uint32(spec.Weight)}
	if spec.RequestHeaders != nil || spec.ResponseHeaders != nil || spec.Rewrite != nil || spec.FastCGI != nil {
		b.changes = new(c.compileChanges(spec.RequestHeaders, spec.ResponseHeaders, spec.Rewrite, matches))
		b.changes.fastCGI = c.compileFastCGI(spec)
	}

	isSpecial := kind != streamKind{}
	if len(c.Faults) > 0 || isSpecial || c.lastBackend == nil || !spec.hasSameUpstream(c.lastBackend) {
		c.checkBackendTarget(spec)
		settings := c.plainSettings
		if !spec.isPlain() || kind.isUDP {
			settings = c.compileSettings(spec, kind)
		}

		c.lastBackend, c.lastUpstream = spec, c.numberUpstream(servicePort{spec.Service, spec.PortName, spec.Port},
			settings)
		if isSpecial {
			c.lastBackend = nil
		}
	}

	b.upstream, c.routes.upstreamUses = c.lastUpstream, append(c.routes.upstreamUses, c.lastUpstream)
	return b
}

// hasSameUpstream may miss that two backends are equal, as it compares pointers.
func (b *Backend) hasSameUpstream(o *Backend) bool {
	return b.Service == o.Service && b.Port == o.Port && b.PortName == o.PortName && slices.Equal(b.Addrs, o.Addrs) &&
		b.Invalid == o.Invalid &&
		b.Protocol == o.Protocol && b.TLS == o.TLS && b.Balance == o.Balance && b.Check == o.Check &&
		b.Ejection == o.Ejection
}

// isPlain reports whether its service and port alone say which upstream a backend has.
func (b *Backend) isPlain() bool {
	return b.Addrs == nil && b.Invalid == "" && b.Protocol == "" && b.TLS == nil && b.Balance == nil &&
		b.Check == nil && b.Ejection == nil
}

func (c *compiler) compileSettings(spec *Backend, kind streamKind) *upstreamSettings {
	if spec.Protocol != "" && spec.Protocol != HTTP1 && spec.Protocol != HTTP2 {
		c.Addf("Protocol", "must be %q or %q", HTTP1, HTTP2)
	}

	s := &upstreamSettings{
		comparableSettings: comparableSettings{
			addrs:    strings.Join(spec.Addrs, " "),
			invalid:  spec.Invalid,
			isUDP:    kind.isUDP,
			protocol: spec.Protocol,
			balance:  c.compileBalance(spec.Balance),
			check:    c.compileHealthCheck(spec.Check),
			ejection: c.compileEjection(spec.Ejection),
		},
		tls: c.compileBackendTLS(spec.TLS),
	}
	if s.tls != nil {
		s.tlsID = s.tls.id
	}
	if spec.Check != nil {
		s.checkProxyProtocol = kind.proxyProtocol
	}

	if len(c.Faults) == 0 { // a NaN would never be found again, and so never be freed
		s.handle = unique.Make(s.comparableSettings)
	}

	return s
}

// numberUpstream returns the index in Routes.upstreams, and adds the upstream if it is new.
func (c *compiler) numberUpstream(target servicePort, settings *upstreamSettings) int32 {
	key, all := upstreamKey{target, settings.handle}, c.routes.upstreams
	index, known := c.upstreamIndex[key]
	if !known {
		u := &c.upstreamSlab.allocate(1)[0]
		*u = (upstreamSpec{key, settings})
		if c.placeUpstream != nil {
			index = c.placeUpstream(u)
		} else {
			index, c.routes.upstreams = int32(len(all)), append(all, u)
		}
		c.upstreamIndex[key] = index
	}

	return index
}

func (c *compiler) checkBackendTarget(spec *Backend) {
	namespace, name, _ := strings.Cut(spec.Service, "/")
	switch hasService, hasAddrs := spec.Service != "", len(spec.Addrs) > 0; {
	case spec.Invalid != "":
	case hasService == hasAddrs:
		c.Add("", "must have either Service or Addrs")
	case hasService && (namespace == "" || name == "" || strings.ContainsAny(name, ":/")):
		c.Add("Service", `must be "namespace/name"; the port is a field of its own`)
	case hasAddrs && (spec.Port != 0 || spec.PortName != ""):
		c.Add("Port", "is for a Service; each of Addrs has its own")
	}

	for i, addr := range spec.Addrs {
		host, port, err := net.SplitHostPort(addr)
		number, portErr := strconv.ParseUint(port, 10, 16)
		if err != nil || portErr != nil || number == 0 || !isToken(strings.ReplaceAll(host, ":", ".")) {
			c.Addf(element("Addrs", i), `%q must be "host:port"`, addr)
		}
	}
}
