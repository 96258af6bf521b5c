package proxy

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/silence"
)

// Transport is an [http.RoundTripper] that chooses an endpoint for each request. An http.Transport with
// [Dialer.DialContext] chooses only for each connection, and so stays with one endpoint for as long as it can.
//
//	client := &http.Client{Transport: proxy.NewTransport(dialer, nil)}
//	response, err := client.Get("http://web.shop.svc/orders")
//
// The URL names a service as DialContext describes, and its host is also the server name for TLS. Requests for other
// hosts are passed on as by DialContext. The choice respects weights, topology and session affinity, and
// DialerConfig.Admit is called before each try, with the request's context.
//
// An endpoint that is not ready or has been removed gets no new requests, and finishes those that it has; with
// DialerConfig.ResetRemoved, the connections to a removed endpoint are reset. A request to a machine that has stopped
// acknowledging packets is given up after SilenceTimeout, by default within 5 s, and that endpoint is the last resort
// until it responds again. A slow endpoint is waited for.
//
// A request that has not been sent goes on to the next endpoint. So does a request whose connection breaks before the
// response, if net/http considers it safe to repeat: its method is GET, HEAD, OPTIONS or TRACE or it has an
// Idempotency-Key header, and it has no body or has GetBody. It is sent at most three times, which includes the
// repeats that net/http would make on other connections. A request that an HTTP/2 server has refused unprocessed is
// repeated whatever its method, on a connection of its own, which does not count against MaxConnsPerHost. A reset with
// PROTOCOL_ERROR is no such refusal. Requests for other hosts keep the rules of net/http.
//
// A Transport is safe for concurrent use. Call CloseIdleConnections when it is no longer needed.
type Transport struct {
	// SilenceTimeout is how long the requests in flight wait for an endpoint whose machine acknowledges no packets.
	// Their connections then break. A longer time lets event streams and slow requests outlast an outage, and delays
	// their failover by as much; new requests avoid the endpoint just as soon. With math.MaxInt64, which is
	// gateway.NoTimeout, only a request's context and TCP's retransmissions end the wait. Default and minimum 3.5 s,
	// which tells silence from packet loss; with a shorter or negative time, each request to a service fails.
	//
	// Set SilenceTimeout before the first request. The gateway's Limits.BackendSilence takes the same values.
	SilenceTimeout time.Duration

	dialer   *Dialer
	template *http.Transport // is cloned for each endpoint, and sends nothing itself
	others   *http.Transport // for the hosts that are no services

	mu       sync.Mutex               // is taken before Dialer.mu
	services map[string]*servicePools // by key; while it is not empty, the Dialer reports changes
}

// NewTransport returns a Transport for the services of d. It copies the settings of base, such as TLSClientConfig,
// Protocols and timeouts, and applies the limits on connections to each endpoint. The dial functions of base are not
// used, and its Proxy is used only for other hosts. Without Protocols, HTTP/2 is used where TLS offers it. A nil base
// has the timeouts of [http.DefaultTransport], no proxy, and up to 100 idle connections for each endpoint.
func NewTransport(d *Dialer, base *http.Transport) *Transport {
	t := &Transport{dialer: d, template: newTemplate(base), services: map[string]*servicePools{}}
	t.others = t.template.Clone()
	t.others.DialContext = d.DialContext
	return t
}

func newTemplate(base *http.Transport) *http.Transport {
	if base == nil {
		base = &http.Transport{
			MaxIdleConnsPerHost:   100,
			IdleConnTimeout:       90 * time.Second,
			TLSHandshakeTimeout:   10 * time.Second,
			ExpectContinueTimeout: time.Second,
		}
	}

	template := base.Clone()
	if template.Protocols == nil {
		template.Protocols = new(http.Protocols)
		template.Protocols.SetHTTP1(true)
		template.Protocols.SetHTTP2(template.TLSNextProto == nil || template.TLSNextProto["h2"] != nil)
	}

	// The functions in TLSNextProto would put the connections of all endpoints into one pool.
	template.TLSNextProto = nil
	template.DialTLSContext = nil
	template.DialTLS = nil //nolint:staticcheck // base may have it
	return template
}

// RoundTrip sends a request. It waits for the Dialer's first Sync. The error matches ErrNoService, ErrNoEndpoints,
// ErrDenied, or the error of the last endpoint tried.
func (t *Transport) RoundTrip(request *http.Request) (*http.Response, error) {
	if request.URL == nil || defaultPorts[request.URL.Scheme] == "" {
		return t.others.RoundTrip(request) // which rejects it
	}

	r, err := t.findRoute(request)
	if err != nil {
		closeRequestBody(request)
		return nil, fmt.Errorf("proxy: finding the service %s: %w", request.URL.Host, err)
	}
	if r == nil {
		return t.others.RoundTrip(request)
	}

	if t.SilenceTimeout != 0 && t.SilenceTimeout < silence.DefaultTimeout {
		closeRequestBody(request)
		return nil, fmt.Errorf("proxy: the transport's silence timeout must be at least %v", silence.DefaultTimeout)
	}

	call := &serviceCall{transport: t, route: r, request: request}
	return call.send()
}

func closeRequestBody(request *http.Request) {
	if request.Body != nil {
		request.Body.Close()
	}
}

var defaultPorts = map[string]string{"http": "80", "https": "443"}

// findRoute returns nil for a host that is no service.
func (t *Transport) findRoute(request *http.Request) (*route, error) {
	ctx, url := request.Context(), request.URL
	select {
	case <-t.dialer.synced:
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}

	port := cmp.Or(url.Port(), defaultPorts[url.Scheme])
	want := targetSetKey{v4: true, v6: true}
	r, _, err := t.dialer.fetchAndResolveRoute(ctx, url.Hostname(), port, clusterparts.TCP, want)
	return r, err
}

// CloseIdleConnections closes the connections that have no request. Unless a request is in flight, the Transport then
// has no connection or timer, and the Dialer no longer refers to it. The Transport stays usable.
func (t *Transport) CloseIdleConnections() {
	t.others.CloseIdleConnections()

	var unused, busy []*endpointPool
	t.mu.Lock()
	for _, s := range t.services {
		for _, p := range s.pools {
			if p.requests > 0 {
				busy = append(busy, p)
				continue
			}
			t.dropPool(p)
			unused = append(unused, p)
		}
	}
	t.mu.Unlock()

	for _, p := range unused {
		p.close()
	}
	for _, p := range busy {
		p.conns.CloseIdleConnections()
	}
}

// servicePools is the endpoints of one service that a Transport has used.
type servicePools struct {
	pools  map[netip.AddrPort]*endpointPool
	silent []*endpointPool // replaced, never changed
}

// acquirePool counts a request for an endpoint, and must be followed by releasePool.
func (t *Transport) acquirePool(service string, addr netip.AddrPort) *endpointPool {
	t.mu.Lock()
	defer t.mu.Unlock()

	var p *endpointPool
	if s := t.services[service]; s != nil {
		p = s.pools[addr]
	}
	if p == nil {
		p = t.addPool(service, addr)
	}

	p.requests++
	return p
}

func (t *Transport) releasePool(p *endpointPool) {
	t.mu.Lock()
	p.requests--
	isUnused := p.requests == 0 && p.isDropped
	t.mu.Unlock()

	if isUnused {
		p.close()
	}
}

// addPool needs mu.
func (t *Transport) addPool(service string, addr netip.AddrPort) *endpointPool {
	if t.services[service] == nil {
		t.services[service] = &servicePools{pools: map[netip.AddrPort]*endpointPool{}}
	}

	p := newEndpointPool(t, service, addr)
	t.services[service].pools[addr] = p
	t.dialer.transports.add(t)

	// The endpoint may have been removed since the request chose it.
	if !t.dialer.listEndpoints(service)[addr] {
		t.dropPool(p)
	}

	return p
}

// dropPool needs mu.
func (t *Transport) dropPool(p *endpointPool) {
	p.isDropped = true
	s := t.services[p.service]
	delete(s.pools, p.addr)
	s.listSilent()

	if len(s.pools) == 0 {
		delete(t.services, p.service)
	}
	if len(t.services) == 0 {
		t.dialer.transports.remove(t)
	}
}

// listSilent needs Transport.mu.
func (s *servicePools) listSilent() {
	s.silent = nil
	for _, p := range s.pools {
		if p.monitor.IsSilent() {
			s.silent = append(s.silent, p)
		}
	}
}

// checkSilent returns the silent endpoints of a service, and tests them again. Only requests cause such tests, so that
// an idle Transport sends nothing.
func (t *Transport) checkSilent(service string) (silent []*endpointPool) {
	t.mu.Lock()
	if s := t.services[service]; s != nil {
		silent = s.silent
	}
	t.mu.Unlock()

	for _, p := range silent {
		p.monitor.Check()
	}

	return silent
}

// dropRemoved drops the endpoints that a service no longer has.
func (t *Transport) dropRemoved(service string) {
	var removed, unused []*endpointPool
	t.mu.Lock()
	if s := t.services[service]; s != nil {
		listed := t.dialer.listEndpoints(service)
		for addr, p := range s.pools {
			if listed[addr] {
				continue
			}

			t.dropPool(p)
			removed = append(removed, p)
			if p.requests == 0 {
				unused = append(unused, p)
			}
		}
	}
	t.mu.Unlock()

	for _, p := range removed {
		p.conns.CloseIdleConnections()
		if t.dialer.cfg.ResetRemoved {
			p.reset()
		}
	}
	for _, p := range unused {
		p.close()
	}
}

// transportSet is the Transports that have connections to a Dialer's services. The zero value is empty.
type transportSet struct {
	mu      sync.Mutex
	members []serviceFollower // replaced, never changed
}

// serviceFollower is a *Transport. As an interface, it spares each importer of the Dialer the Transport's generic code.
type serviceFollower interface{ dropRemoved(service string) }

func (s *transportSet) add(t serviceFollower) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !slices.Contains(s.members, t) {
		s.members = append(slices.Clone(s.members), t)
	}
}

func (s *transportSet) remove(t serviceFollower) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.members = slices.DeleteFunc(slices.Clone(s.members), func(member serviceFollower) bool { return member == t })
}

// reportChange follows each change of a service. It must be called without Dialer.mu.
func (s *transportSet) reportChange(service string) {
	s.mu.Lock()
	members := s.members
	s.mu.Unlock()

	for _, t := range members {
		t.dropRemoved(service)
	}
}

// slicesOf returns the current slices of a service.
func (d *Dialer) slicesOf(service string) []*clusterparts.EndpointSlice {
	d.mu.RLock()
	defer d.mu.RUnlock()

	version := d.services[service]
	if version == nil {
		return nil
	}

	isNil := func(s *clusterparts.EndpointSlice) bool { return s == nil }
	return slices.DeleteFunc(slices.Clone(version.service.Slices), isNil)
}

// listEndpoints returns the addresses of all endpoints of a service, whatever their state.
func (d *Dialer) listEndpoints(service string) map[netip.AddrPort]bool {
	listed := map[netip.AddrPort]bool{}
	for _, slice := range d.slicesOf(service) {
		for _, port := range slice.Ports {
			for _, e := range slice.Endpoints {
				listed[netip.AddrPortFrom(e.Addr.Unmap().WithZone(""), port.Port)] = true
			}
		}
	}
	return listed
}
