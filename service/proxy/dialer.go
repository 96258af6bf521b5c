package proxy

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/service/internal/suspects"
)

// ErrNoService means that the Dialer knows no such service, or that the service has no such port.
var ErrNoService = errors.New("proxy: no such service")

// DialerConfig configures a Dialer. The zero value works.
type DialerConfig struct {
	// Node and Zone are where the program runs, for services that prefer nearby endpoints. Default: unknown.
	Node, Zone string

	// Domain is the cluster's DNS domain, which names may end in. Default "cluster.local".
	Domain string

	// Client is the program's own address, which is passed to Admit. Default: none.
	Client netip.Addr

	// Admit is called before each connection, with the ctx of DialContext; an error rejects the connection. Default:
	// all are allowed.
	Admit func(context.Context, Flow) error

	// Fetch is for a Dialer that is given only some namespaces. Fetch is called when a dialled name, or the target of
	// an ExternalName service, could be the name of a service that the Dialer lacks, or of an endpoint of such a
	// service. The namespace is a DNS label in lower case and need not exist: for example.com it is "com". Fetch
	// returns nil if there is nothing to wait for, or else a channel that is closed once the Dialer has the namespace's
	// services. The dial waits for the channel until its ctx ends, and looks the name up afresh. Fetch must not block.
	// Fetch is called concurrently, with no lock held. Default: none.
	Fetch func(namespace string) (fetched <-chan struct{})

	// ResetRemoved resets the TCP connections to an endpoint once the endpoint is removed from its service, or the
	// service is deleted. Their reads and writes fail with syscall.ECONNRESET. Connections to an endpoint that is
	// unready or terminating are never reset. With ResetRemoved, a connection is not a *net.TCPConn, but has its
	// CloseWrite. Default false: connections stay.
	ResetRemoved bool

	// Network is where connections are made. Default: the operating system's network.
	Network clusterparts.Network
}

// Dialer is a client-side load balancer that dials services by name. Each connection goes to one of the service's
// endpoints, or to another endpoint if the first does not answer. A Dialer needs no privileges, VIP or DNS, and has no
// goroutine. Provide the services through Follow, or through SetService, DeleteService and Sync.
//
// For HTTP, use a [Transport], which balances each request. For gRPC, wrap DialContext in grpc.WithContextDialer and
// name the service as "passthrough:///web.shop:80", because gRPC otherwise resolves the name by DNS first.
type Dialer struct {
	cfg    DialerConfig
	dialer endpointDialer
	synced chan struct{} // closed by the first Sync
	once   sync.Once

	resettable resettableConns // with ResetRemoved
	transports transportSet

	dials, retried, denied, failed, refused atomic.Uint64

	mu       sync.RWMutex
	services map[string]*serviceVersion
	vips     map[netip.Addr][]string // keys of the services that have an address
}

// serviceVersion is one version of a service.
type serviceVersion struct {
	service    clusterparts.Service
	affinities *portAffinities // shared by all versions

	mu         sync.Mutex
	targetSets map[targetSetKey]*targetSet     // built on first use
	serving    map[servingKey][]netip.AddrPort // likewise
}

type servingKey struct {
	port  string
	proto clusterparts.Protocol
	ipv6  bool
}

// keepsFlowsTo reports whether an endpoint is among the servingEndpoints of a port in this version of the service.
func (s *serviceVersion) keepsFlowsTo(port string, proto clusterparts.Protocol, endpoint netip.AddrPort) bool {
	s.mu.Lock()
	defer s.mu.Unlock()

	k := servingKey{port, proto, endpoint.Addr().Is6()}
	serving, isBuilt := s.serving[k]
	if !isBuilt {
		if s.serving == nil {
			s.serving = map[servingKey][]netip.AddrPort{}
		}
		serving = servingEndpoints(&s.service, port, proto, k.ipv6)
		s.serving[k] = serving
	}

	return hasSorted(serving, endpoint)
}

type targetSetKey struct {
	port, hostname string // a hostname selects one endpoint
	v4, v6         bool
	zone           string // of the client
}

// portAffinities holds the affinity tables of a service, by port name.
type portAffinities struct {
	mu   sync.Mutex
	port map[string]*affinityTable
}

func (l *portAffinities) tableForPort(port string) *affinityTable {
	l.mu.Lock()
	defer l.mu.Unlock()
	a := l.port[port]
	if a == nil {
		a = &affinityTable{}
		l.port[port] = a
	}
	return a
}

// targetsFor returns the targets of a port in this version of the service.
func (s *serviceVersion) targetsFor(k targetSetKey, node string) *targetSet {
	s.mu.Lock()
	defer s.mu.Unlock()

	c := s.targetSets[k]
	if c == nil {
		service := &s.service
		if k.hostname != "" { // no other endpoint can stand in for it
			service = suspects.TrustAll(service)
		}

		c = newTargetSet(k.selectTargets(service, node))
		if service.Affinity > 0 {
			if trusted := suspects.TrustNew(service); trusted != service {
				c.held = withoutTargets(k.selectTargets(trusted, node), c.targets)
			}
		}
		s.targetSets[k] = c
	}

	return c
}

// selectTargets returns the targets sorted by address.
func (k targetSetKey) selectTargets(s *clusterparts.Service, node string) (all []target) {
	for _, ipv6 := range [2]bool{false, true} {
		if ipv6 && k.v6 || !ipv6 && k.v4 {
			use, _ := s.For(k.port, ipv6, node, k.zone, clusterparts.ToVIP)
			use = slices.DeleteFunc(use, func(t clusterparts.Target) bool {
				return k.hostname != "" && t.Hostname != k.hostname
			})
			all = append(all, convertTargets(use, ipv6, s.Namespace, node)...)
		}
	}

	return all
}

// NewDialer returns a Dialer without services.
func NewDialer(cfg DialerConfig) (*Dialer, error) {
	cfg.Domain = strings.ToLower(strings.Trim(cmp.Or(cfg.Domain, "cluster.local"), "."))
	if cfg.Domain == "" || strings.Trim(cfg.Domain, "abcdefghijklmnopqrstuvwxyz0123456789-.") != "" ||
		strings.Contains(cfg.Domain, "..") {
		return nil, &clusterparts.FieldError{
			Object: "proxy.DialerConfig",
			Path:   "Domain",
			Reason: "must be a domain name",
		}
	}

	d := &Dialer{
		cfg:      cfg,
		synced:   make(chan struct{}),
		services: map[string]*serviceVersion{},
		vips:     map[netip.Addr][]string{},
	}

	d.dialer = endpointDialer{
		net:     cfg.Network,
		admit:   cfg.Admit,
		retried: func() { d.retried.Add(1) },
		silent:  &silentEndpoints{},
	}
	if cfg.Network == nil {
		d.dialer.net = clusterparts.SystemNetwork{}
	}

	return d, nil
}

// Follow takes services from a watch until ctx ends, and then returns nil.
func (d *Dialer) Follow(ctx context.Context, services clusterparts.Watch[clusterparts.Service]) error {
	return clusterparts.Follow(ctx, d.Sync, clusterparts.In(services, d.setService, d.DeleteService))
}

// Sync declares the services complete. DialContext waits for the first call.
func (d *Dialer) Sync(uint64) error {
	d.once.Do(func() { close(d.synced) })
	return nil
}

// DialerStats holds the size and counters of a Dialer.
type DialerStats struct {
	Services int
	Dials    uint64 // to services
	Retried  uint64 // endpoints that did not answer, after which another was tried
	Denied   uint64 // by Admit
	Failed   uint64 // no endpoint could be reached
	Refused  uint64 // invalid services that were rejected
}

// Stats returns a copy of the counters.
func (d *Dialer) Stats() DialerStats {
	d.mu.RLock()
	defer d.mu.RUnlock()
	return DialerStats{
		len(d.services), d.dials.Load(), d.retried.Load(), d.denied.Load(), d.failed.Load(), d.refused.Load(),
	}
}

// SetService adds or updates a service with its slices. An invalid service is rejected with joined
// *clusterparts.FieldErrors, and the previous version stays in effect.
func (d *Dialer) SetService(s clusterparts.Service) error { return d.setService(cloneWithSlices(s)) }

// setService keeps s, which must not change afterwards.
func (d *Dialer) setService(s clusterparts.Service) error {
	if err := s.Validate(); err != nil {
		d.refused.Add(1)
		return err
	}

	key := s.Key()
	n := &serviceVersion{
		service:    s,
		affinities: &portAffinities{port: map[string]*affinityTable{}},
		targetSets: map[targetSetKey]*targetSet{},
	}

	defer d.transports.reportChange(key)
	defer d.resettable.resetRemoved(key) // after the unlock
	d.mu.Lock()
	defer d.mu.Unlock()

	if old := d.services[key]; old != nil {
		n.affinities = old.affinities
		d.unindexVIPs(key, old)
	}

	d.services[key] = n
	for _, a := range s.VIPs {
		d.vips[a] = append(d.vips[a], key)
	}

	return nil
}

// DeleteService removes a service. Connections to the service stay open, unless ResetRemoved is set.
func (d *Dialer) DeleteService(key string) error {
	defer d.transports.reportChange(key)
	defer d.resettable.resetRemoved(key) // after the unlock
	d.mu.Lock()
	defer d.mu.Unlock()
	if old := d.services[key]; old != nil {
		d.unindexVIPs(key, old)
		delete(d.services, key)
	}
	return nil
}

func (d *Dialer) unindexVIPs(key string, old *serviceVersion) {
	for _, a := range old.service.VIPs {
		l := slices.DeleteFunc(slices.Clone(d.vips[a]), func(k string) bool { return k == key })
		if len(l) == 0 {
			delete(d.vips, a)
		} else {
			d.vips[a] = l
		}
	}
}

// DialContext connects to an endpoint of a service. The networks are tcp and udp, also with 4 or 6 for one family.
// The address is a service and the number or name of a port. A service is named as in DNS:
//
//	web.shop:80  web.shop.svc:http  web.shop.svc.cluster.local:80  10.96.0.10:80 (VIP)  web-0.web.shop:80 (endpoint)
//
// For a service of type ExternalName, the name that it points to is dialled, whether or not that is a service. Any
// other address is dialled directly, so one Dialer can serve a whole program; but a name that ends in .svc or in the
// cluster's domain must be a service. A name with a final dot is absolute: "pkg.dev." is no service. DialContext waits
// for the first Sync. The error matches ErrNoService, ErrNoEndpoints, ErrDenied, or the error of the last endpoint
// tried.
//
// A UDP connection to a service is a net.PacketConn, but no *net.UDPConn. If its endpoint is removed or becomes
// unready, the next Write moves the connection to another endpoint, or fails as DialContext would.
func (d *Dialer) DialContext(ctx context.Context, network, address string) (net.Conn, error) {
	var proto clusterparts.Protocol
	want := targetSetKey{v4: true, v6: true}
	switch network {
	case "tcp", "tcp4", "tcp6":
		proto = clusterparts.TCP
	case "udp", "udp4", "udp6":
		proto = clusterparts.UDP
	default:
		return nil, fmt.Errorf("proxy: dialing %s: %w", address, net.UnknownNetworkError(network))
	}

	switch network[len(network)-1] {
	case '4':
		want.v6 = false
	case '6':
		want.v4 = false
	}

	host, port, err := net.SplitHostPort(address)
	if err != nil {
		return nil, fmt.Errorf("proxy: dialing %s: %w", address, err)
	}

	select {
	case <-d.synced:
	default:
		select {
		case <-d.synced:
		case <-ctx.Done():
			return nil, fmt.Errorf("proxy: dialing %s, its services are not known yet: %w", address, context.Cause(ctx))
		}
	}

	r, host, err := d.fetchAndResolveRoute(ctx, host, port, proto, want)
	if r == nil && err == nil {
		conn, err := d.dialer.net.DialContext(ctx, network, net.JoinHostPort(host, port))
		if err != nil {
			return nil, fmt.Errorf("proxy: dialing %s, which is no service: %w", address, err)
		}
		return conn, nil
	}

	if err != nil {
		return nil, fmt.Errorf("proxy: dialing %s: %w", address, err)
	}

	conn, to, err := d.dialRoute(ctx, r)
	switch {
	case err != nil:
		return nil, err
	case proto == clusterparts.UDP:
		return newUDPFlow(d, r, conn, to), nil
	case d.cfg.ResetRemoved:
		c := &resettableConn{Conn: conn}
		c.forget = d.resettable.add(r.service, &resettable{func() bool { return r.keepsFlowsTo(to) }, c.reset})
		return c, nil
	}

	return conn, nil
}

// dialRoute connects to an endpoint of a service, and counts the outcome.
func (d *Dialer) dialRoute(ctx context.Context, r *route) (net.Conn, netip.AddrPort, error) {
	d.dials.Add(1)
	conn, to, err := d.dialer.dialService(ctx, r, netip.AddrPortFrom(d.cfg.Client, 0))
	switch {
	case errors.Is(err, ErrDenied):
		d.denied.Add(1)
	case err != nil:
		d.failed.Add(1)
	}

	return conn, to, err
}

// fetchAndResolveRoute is resolveRoute after fetching the namespaces that host leads to, each at most once.
func (d *Dialer) fetchAndResolveRoute(
	ctx context.Context, host, port string, proto clusterparts.Protocol, want targetSetKey,
) (*route, string, error) {
	var asked []string
	for {
		r, unknown, err := d.resolveRoute(host, port, proto, want)
		if r != nil || d.cfg.Fetch == nil {
			return r, unknown, err
		}

		namespace := d.namespaceOf(unknown)
		if namespace == "" || slices.Contains(asked, namespace) {
			return nil, unknown, err
		}

		asked = append(asked, namespace)
		// Look again even after nil, because a fetch may have ended since the lookup.
		if fetched := d.cfg.Fetch(namespace); fetched != nil {
			select {
			case <-fetched:
			case <-ctx.Done():
				return nil, "", fmt.Errorf("fetching namespace %s: %w", namespace, context.Cause(ctx))
			}
		}
	}
}

// namespaceOf returns the namespace if host has the form of the name of a service or an endpoint, and otherwise "".
func (d *Dialer) namespaceOf(host string) string {
	if d.isOutsideName(host) {
		return ""
	}

	host = strings.TrimSuffix(strings.ToLower(strings.TrimSuffix(host, ".")), "."+d.cfg.Domain)
	labels := strings.Split(strings.TrimSuffix(host, ".svc"), ".")
	if len(labels) < 2 || len(labels) > 3 || slices.ContainsFunc(labels, func(l string) bool {
		return l == "" || len(l) > 63 || l[0] == '-' || l[len(l)-1] == '-' ||
			strings.Trim(l, "abcdefghijklmnopqrstuvwxyz0123456789-") != ""
	}) {
		return ""
	}
	return labels[len(labels)-1]
}

// isOutsideName reports an absolute name outside the cluster's domain, which a resolver would not complete either.
func (d *Dialer) isOutsideName(host string) bool {
	name, isAbsolute := strings.CutSuffix(strings.ToLower(host), ".")
	return isAbsolute && !strings.HasSuffix(name, "."+d.cfg.Domain) && !strings.HasSuffix(name, ".svc")
}

// resolveRoute finds the service and port of an address. If it belongs to no service, r is nil and plain is the host to
// dial directly or, with an error, the name of the service that is missing.
func (d *Dialer) resolveRoute(
	host, port string, proto clusterparts.Protocol, want targetSetKey,
) (r *route, plain string, err error) {
	d.mu.RLock()
	defer d.mu.RUnlock()

	if a, err := netip.ParseAddr(host); err == nil {
		a = a.Unmap()
		for _, key := range d.vips[a] {
			if p := findServicePort(&d.services[key].service, port, proto); p != nil {
				return d.newServiceRoute(key, p, targetSetKey{v4: a.Is4(), v6: a.Is6()}), "", nil
			}
		}

		if len(d.vips[a]) > 0 {
			return nil, "", fmt.Errorf("%w: %s %s of that address", ErrNoService, proto, port)
		}

		return nil, host, nil
	}

	for range 8 { // aliases may form a cycle
		if d.isOutsideName(host) {
			return nil, host, nil
		}

		key, hostname, certain := d.parseServiceName(host)
		s := d.services[key]
		switch {
		case s == nil && certain:
			return nil, host, fmt.Errorf("%w: %s", ErrNoService, key)
		case s == nil:
			return nil, host, nil
		case s.service.ExternalName != "":
			host = s.service.ExternalName
			continue
		}

		p := findServicePort(&s.service, port, proto)
		if p == nil {
			return nil, "", fmt.Errorf("%w: %s has no %s port %s", ErrNoService, key, proto, port)
		}

		want.hostname = hostname
		return d.newServiceRoute(key, p, want), "", nil
	}

	return nil, "", fmt.Errorf("%w: too many aliases, the last one of %s", ErrNoService, host)
}

// parseServiceName parses a host name as that of a service or of one of its endpoints. certain is true if the name can
// be nothing else.
func (d *Dialer) parseServiceName(host string) (key, hostname string, certain bool) {
	host = strings.ToLower(strings.TrimSuffix(host, "."))
	short, certain := strings.CutSuffix(host, "."+d.cfg.Domain)
	short, svc := strings.CutSuffix(short, ".svc")
	name, namespace, _ := strings.Cut(short, ".")
	service, rest, ok := strings.Cut(namespace, ".")
	if ok && (svc || !certain && d.hasHostname(rest+"/"+service, name)) {
		return rest + "/" + service, name, svc
	}
	return namespace + "/" + name, "", certain || svc
}

// hasHostname reports whether a service has an endpoint of that name. Otherwise three labels are left to the resolver,
// as a pod's search domains would leave them. It requires d.mu, at least for reading.
func (d *Dialer) hasHostname(key, hostname string) bool {
	s := d.services[key]
	return s != nil && slices.ContainsFunc(s.service.Slices, func(sl *clusterparts.EndpointSlice) bool {
		return sl != nil && slices.ContainsFunc(sl.Endpoints, func(e clusterparts.Endpoint) bool {
			return e.Hostname == hostname
		})
	})
}

func findServicePort(s *clusterparts.Service, port string, proto clusterparts.Protocol) *clusterparts.ServicePort {
	n, err := strconv.ParseUint(port, 10, 16)
	for i := range s.Ports {
		p := &s.Ports[i]
		if cmp.Or(p.Protocol, clusterparts.TCP) == proto &&
			(err == nil && uint64(p.Port) == n || err != nil && p.Name == port) {
			return p
		}
	}
	return nil
}

// newServiceRoute requires d.mu, at least for reading.
func (d *Dialer) newServiceRoute(key string, p *clusterparts.ServicePort, want targetSetKey) *route {
	s := d.services[key]
	want.port, want.zone = p.Name, d.cfg.Zone

	r := &route{
		service:  key,
		proto:    cmp.Or(p.Protocol, clusterparts.TCP),
		affinity: s.service.Affinity,
		clients:  s.affinities.tableForPort(p.Name),
	}
	if len(s.service.VIPs) > 0 {
		r.vip = netip.AddrPortFrom(s.service.VIPs[0], p.Port)
	}

	r.targets = func() *targetSet {
		if now := d.currentVersion(key); now != nil {
			return now.targetsFor(want, d.cfg.Node)
		}
		return noTargets
	}
	r.keepsFlowsTo = func(endpoint netip.AddrPort) bool {
		// A flow to a single pod has nowhere to move, however long the pod is suspected.
		if want.hostname != "" && r.targets().indexOfTarget(endpoint) >= 0 {
			return true
		}

		now := d.currentVersion(key)
		return now != nil && now.keepsFlowsTo(want.port, r.proto, endpoint)
	}

	return r
}

// currentVersion returns nil for a deleted service.
func (d *Dialer) currentVersion(key string) *serviceVersion {
	d.mu.RLock()
	defer d.mu.RUnlock()
	return d.services[key]
}

var noTargets = &targetSet{}
