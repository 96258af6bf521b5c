package gateway

import (
	"cmp"
	"context"
	"iter"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/silence"
	"github.com/clusterparts/clusterparts/service/internal/suspects"
)

// upstream is the live state of a backend: its endpoints with their load and health. It lasts as long as any route has
// a backend with the same settings.
type upstream struct {
	upstreamSpec         // a copy, which keeps no Routes in memory
	name          string // for logs and statistics
	gateway       *Gateway
	usable        atomic.Pointer[endpointSet]
	whyEmpty      atomic.Pointer[refusal] // nil: the service and its port exist
	wantsHTTP2    atomic.Bool             // by the service port's AppProtocol
	inFlight      atomic.Int64            // over all endpoints
	turn          atomic.Uint64
	budget        retryBudget
	trend         failureTrend
	fullAt        lastTime // all endpoints were at MaxInFlight
	mostFailingAt lastTime // most endpoints had failed many requests in a row
	isAdopted     bool     // only within adoptUpstreams

	mu        sync.Mutex // also guards the health of the endpoints
	endpoints map[string]*endpoint
	sorted    []*endpoint // the same by address, so that no change of one has to sort all
}

// endpoint is one address of an upstream.
type endpoint struct {
	upstream *upstream
	addr     string
	hash     uint64          // of addr, the same in every process
	gone     context.Context // ends when the endpoint is no longer part of the gateway
	remove   context.CancelFunc
	conns    connPool
	monitor  silence.Monitor

	removed   context.Context // with Config.ResetRemoved, it ends when the address has been removed; else never
	stopReset func() bool     // nil without Config.ResetRemoved

	inFlight         atomic.Int64
	requests, failed atomic.Uint64
	speaksBoth       atomic.Bool // it has answered in the version of HTTP that its backend does not use by default
	failuresInARow   atomic.Int64
	succeededAt      lastTime
	failingAt        lastTime    // failuresInARow was enough for an ejection
	isOutOfUse       atomic.Bool // it is not ready, or not healthy

	// Guarded by upstream.mu.
	endpointTarget
	endpointHealth
	usableSince time.Time // for slow start; zero: from the beginning
	isTarget    bool      // only within setEndpoints
}

// endpointTarget is what a service or the configuration says of an endpoint.
type endpointTarget struct {
	weight     uint32 // 0: it is terminating or not ready, and gets no new requests
	isHeld     bool   // only a new suspicion makes its weight 0, so it keeps its sessions and its warmth
	isSameZone bool
	node       string // empty: unknown
}

// addressedTarget is an endpointTarget with the endpoint's address.
type addressedTarget struct {
	addr string
	endpointTarget
}

// newUpstream needs g.mu.
func (g *Gateway) newUpstream(spec *upstreamSpec) *upstream {
	u := &upstream{upstreamSpec: *spec, name: spec.describeBackend(), gateway: g}
	u.usable.Store(noEndpoints)
	if spec.invalid != "" {
		return u
	}

	if spec.service != "" {
		u.applyService(g.services[spec.service])
		return u
	}

	var targets []addressedTarget
	for addr := range strings.FieldsSeq(spec.addrs) {
		targets = append(targets, addressedTarget{addr, endpointTarget{weight: 1}})
	}

	u.setEndpoints(targets, nil)
	return u
}

// applyService takes the endpoints from a service, which is nil if there is none.
func (u *upstream) applyService(s *clusterparts.Service) {
	var port *clusterparts.ServicePort
	if s != nil {
		port = u.portOf(s)
	}

	switch {
	case s == nil:
		u.whyEmpty.Store(errNoService)
	case port == nil:
		u.whyEmpty.Store(errNoPort)
	default:
		u.whyEmpty.Store(nil)
	}

	if port == nil {
		u.setEndpoints(nil, nil)
		return
	}

	u.wantsHTTP2.Store(slices.Contains([]string{"kubernetes.io/h2c", "h2c", "http2", "grpc"}, port.AppProtocol))

	targets := u.gateway.chooseTargets(s, port.Name)
	if trusted := suspects.TrustNew(s); trusted != s {
		for _, target := range u.gateway.chooseTargets(trusted, port.Name) {
			target.weight, target.isHeld = 0, true
			targets = append(targets, target)
		}
	}

	u.setEndpoints(targets, listedAddrs(s, port.Name))
}

// chooseTargets returns the endpoints of a service's port that get new requests.
func (g *Gateway) chooseTargets(s *clusterparts.Service, portName string) []addressedTarget {
	// A pod with two families counts once, in the service's primary family.
	ipv6 := len(s.Families) > 0 && s.Families[0] == clusterparts.IPv6
	chosen, _ := s.For(portName, ipv6, g.node, g.zone, clusterparts.FromInside)
	if len(chosen) == 0 {
		chosen, _ = s.For(portName, !ipv6, g.node, g.zone, clusterparts.FromInside)
	}

	targets := make([]addressedTarget, len(chosen))
	for i := range chosen {
		t := &chosen[i]
		targets[i] = addressedTarget{netip.AddrPortFrom(t.Addr, t.Port).String(), endpointTarget{
			weight:     uint32(max(1, t.Weight)),
			isSameZone: g.zone != "" && t.Zone == g.zone,
			node:       t.Node,
		}}
	}

	return targets
}

// listedAddrs yields the addresses of all endpoints of a service's port, whatever their state.
func listedAddrs(s *clusterparts.Service, portName string) iter.Seq[netip.AddrPort] {
	return func(yield func(netip.AddrPort) bool) {
		for _, slice := range s.Slices {
			if slice == nil {
				continue
			}

			port := slices.IndexFunc(slice.Ports, func(p clusterparts.EndpointPort) bool { return p.Name == portName })
			if port < 0 {
				continue
			}

			for i := range slice.Endpoints {
				if !yield(netip.AddrPortFrom(slice.Endpoints[i].Addr, slice.Ports[port].Port)) {
					return
				}
			}
		}
	}
}

// setEndpoints makes targets the endpoints that get new requests. Of several targets with one address, the first
// counts. Other endpoints are kept with what they have as long as they are listed.
func (u *upstream) setEndpoints(targets []addressedTarget, listed iter.Seq[netip.AddrPort]) {
	u.mu.Lock()
	defer u.mu.Unlock()

	hadEndpoints := len(u.endpoints) > 0
	var added []*endpoint
	for _, target := range targets {
		e := u.endpoints[target.addr]
		if e == nil {
			e = u.addEndpoint(target.addr)
			added = append(added, e)
		}
		if e.isTarget {
			continue
		}

		if e.weight == 0 && !e.isHeld && hadEndpoints {
			e.usableSince = time.Now()
		}
		e.endpointTarget, e.isTarget = target.endpointTarget, true
	}

	u.sorted = mergeByAddr(u.sorted, added)
	var drained []*endpoint
	for _, e := range u.sorted {
		if !e.isTarget {
			e.weight, e.isHeld = 0, false
			drained = append(drained, e)
		}
		e.isTarget = false
	}

	removed := withoutListed(drained, listed)
	u.dropEndpoints(removed)
	u.publishUsable()
	for _, e := range removed {
		e.retire()
	}
}

func compareAddrs(a, b *endpoint) int { return cmp.Compare(a.addr, b.addr) }

// mergeByAddr returns the sorted endpoints together with the added ones, sorted.
func mergeByAddr(sorted, added []*endpoint) []*endpoint {
	if len(added) == 0 {
		return sorted
	}

	slices.SortFunc(added, compareAddrs)
	merged := make([]*endpoint, 0, len(sorted)+len(added))
	for _, e := range added {
		i, _ := slices.BinarySearchFunc(sorted, e, compareAddrs)
		merged = append(append(merged, sorted[:i]...), e)
		sorted = sorted[i:]
	}

	return append(merged, sorted...)
}

// withoutListed returns those of a service's endpoints whose address is not listed. A nil listed has no address.
func withoutListed(endpoints []*endpoint, listed iter.Seq[netip.AddrPort]) []*endpoint {
	if len(endpoints) == 0 || listed == nil {
		return endpoints
	}

	unlisted := make(map[netip.AddrPort]*endpoint, len(endpoints))
	for _, e := range endpoints {
		addr, _ := netip.ParseAddrPort(e.addr) // an endpoint without an address is never listed
		unlisted[addr] = e
	}
	for addr := range listed {
		delete(unlisted, addr)
	}

	return slices.Collect(maps.Values(unlisted))
}

// dropEndpoints needs u.mu.
func (u *upstream) dropEndpoints(removed []*endpoint) {
	if len(removed) == 0 {
		return
	}

	isRemoved := make(map[*endpoint]bool, len(removed))
	for _, e := range removed {
		isRemoved[e] = true
		delete(u.endpoints, e.addr)
	}
	u.sorted = slices.DeleteFunc(u.sorted, func(e *endpoint) bool { return isRemoved[e] })
}

func (u *upstream) addEndpoint(addr string) *endpoint {
	e := &endpoint{upstream: u, addr: addr, hash: hashText(addr), removed: context.Background()}
	e.conns.endpoint, e.monitor.Owner = e, silenceOwner{e}
	e.monitor.Timeout = u.gateway.limits.BackendSilence
	e.gone, e.remove = context.WithCancel(context.Background())
	if u.gateway.resetRemoved {
		e.resetWhenRemoved()
	}

	if u.endpoints == nil {
		u.endpoints = map[string]*endpoint{}
	}

	u.endpoints[addr] = e
	if u.check.Interval > 0 {
		u.gateway.work.Go(e.runHealthChecks)
	}

	return e
}

// retire ends what the upstream owns. Its endpoints stay usable for the requests that began under the old routes.
func (u *upstream) retire() {
	u.mu.Lock()
	defer u.mu.Unlock()
	for _, e := range u.endpoints {
		e.retire()
	}
}

// retire needs upstream.mu.
func (e *endpoint) retire() {
	e.remove()
	if e.readmission != nil {
		e.readmission.Stop()
	}
	if e.upstream.gateway.resetRemoved {
		e.upstream.gateway.targets.dropEndpoint(e.targetKey())
	}

	e.freeUnused()
}

// freeUnused is called when the endpoint is gone, and again whenever its last request ends.
func (e *endpoint) freeUnused() {
	e.conns.closeUnused()
	e.monitor.Pause()
	if e.stopReset != nil && e.inFlight.Load() == 0 {
		e.stopReset()
	}
}

// tryAcquire counts a request, unless the endpoint is at its limit. It must be followed by release if it returns true.
func (e *endpoint) tryAcquire() bool {
	for limit := int64(e.upstream.balance.MaxInFlight); ; {
		if n := e.inFlight.Load(); limit > 0 && n >= limit {
			return false
		} else if e.inFlight.CompareAndSwap(n, n+1) {
			break
		}
	}

	e.upstream.inFlight.Add(1)
	e.requests.Add(1)
	return true
}

func (e *endpoint) release() {
	e.upstream.inFlight.Add(-1)
	if e.inFlight.Add(-1) == 0 && e.gone.Err() != nil {
		e.freeUnused()
	}
}

// EndpointState is the live state of an endpoint.
type EndpointState struct {
	Backend string // "namespace/name:port", or the fixed addresses
	Addr    string
	Weight  int

	Draining  bool // it is terminating or not ready, and finishes what it has
	Unhealthy bool // by its [HealthCheck]
	Ejected   bool // by its [Ejection]
	Silent    bool // its machine acknowledges no packets; it is the last resort until it responds again

	InFlight           int
	Requests, Failures uint64 // tries and connections, since it became an endpoint
	LastError          string // of a try or a check
}

// Endpoints returns the state of all endpoints, sorted by backend and address. An endpoint appears once for each
// backend with settings of its own.
func (g *Gateway) Endpoints() []EndpointState {
	var all []EndpointState
	for _, u := range g.snapshot.Load().upstreams {
		if u == nil {
			continue
		}

		u.mu.Lock()
		for _, e := range u.endpoints {
			all = append(all, EndpointState{
				Backend:   u.name,
				Addr:      e.addr,
				Weight:    int(e.weight),
				Draining:  e.weight == 0,
				Unhealthy: e.isUnhealthy,
				Ejected:   e.isEjected,
				Silent:    e.isSilent,
				InFlight:  int(e.inFlight.Load()),
				Requests:  e.requests.Load(),
				Failures:  e.failed.Load(),
				LastError: e.lastError,
			})
		}
		u.mu.Unlock()
	}

	slices.SortStableFunc(all, func(a, b EndpointState) int {
		return cmp.Or(cmp.Compare(a.Backend, b.Backend), cmp.Compare(a.Addr, b.Addr))
	})

	return all
}
