package gateway

import (
	"math"
	"slices"
	"strconv"
	"sync/atomic"
	"time"
)

// Stats holds the size and counters of a Gateway. Package prom turns Stats into Prometheus metrics.
type Stats struct {
	Ready               bool
	Listeners, Backends int
	ConfiguredRoutes    int
	Services            int
	RefusedServices     int
	Reloads             uint64 // successful calls of SetRoutes

	Connections      int    // of clients, open now
	Accepted         uint64 // connections
	Dropped          uint64 // connections and UDP sessions, for one of the Limits; datagrams that got to no endpoint
	HandshakesFailed uint64 // PROXY protocol and TLS

	InFlight  int    // HTTP requests, upgraded ones included
	Tunnels   int    // upgraded connections, and TLS and TCP streams
	Unmatched uint64 // requests and streams that got to no route

	Retries        uint64 // tries after the first of a request
	RetriesDenied  uint64 // by Retry.Budget
	Ejections      uint64
	Mirrored       uint64
	MirrorsDropped uint64 // for Limits.Mirrors or Limits.ReplayBytes
	QuotaErrors    uint64 // calls of Config.Counter that have failed

	// CertificateExpiry has, by listener, when the first of its certificates expires. That leaves out a certificate
	// whose successor is listed too, and those of Config.GetCertificate.
	CertificateExpiry map[string]time.Time `prom:"label=listener"`
	// CertificateExpiring says, by listener, whether one of those certificates has expired, or has less than a tenth of
	// its life and less than 30 days left.
	CertificateExpiring map[string]bool `prom:"label=listener"`

	// Routes has the current routes that have been used, by name.
	Routes map[string]RouteStats `prom:"label=route"`
}

// RouteStats counts the requests or streams of a route that have ended.
type RouteStats struct {
	Requests     uint64
	ClientErrors uint64 // status 400 to 499
	// ServerErrors counts the statuses 500 to 599 and their equivalents in gRPC, responses that broke off, and streams
	// that reached no endpoint.
	ServerErrors uint64

	BytesReceived, BytesSent uint64 // of bodies, from and to the client

	// Duration is the sum of the durations of all requests or streams. The sum starts again at 0 after 292 years, which
	// 10,000 connections reach in 11 days. DurationBucket counts the requests or streams that took at most so many
	// seconds, from "0.001" to "+Inf", as in a Prometheus histogram.
	Duration       time.Duration     `prom:"counter"`
	DurationBucket map[string]uint64 `prom:"label=le"`
}

type counters struct {
	inFlight, connsInUse, tunnels                                   atomic.Int64
	reloads, handshakesFailed, unmatched, ejections                 atomic.Uint64
	retries, retriesDenied, mirrored, mirrorsDropped, counterErrors atomic.Uint64
}

// Stats returns the statistics. Its cost grows with the number of routes that have been used.
func (g *Gateway) Stats() Stats {
	c, routes := &g.counters, g.Routes()
	s := Stats{
		Ready:            g.Ready(),
		Listeners:        len(routes.listeners),
		Backends:         routes.countUpstreams(),
		ConfiguredRoutes: routes.countRoutes(),
		Reloads:          c.reloads.Load(),
		Unmatched:        c.unmatched.Load(),
		Connections:      g.clients.countOpen(),
		Accepted:         g.clients.accepted.Load(),
		Dropped:          g.clients.dropped.Load(),
		HandshakesFailed: c.handshakesFailed.Load(),
		InFlight:         int(c.inFlight.Load()),
		Tunnels:          int(c.tunnels.Load()),
		Retries:          c.retries.Load(),
		RetriesDenied:    c.retriesDenied.Load(),
		Ejections:        c.ejections.Load(),
		Mirrored:         c.mirrored.Load(),
		MirrorsDropped:   c.mirrorsDropped.Load(),
		QuotaErrors:      c.counterErrors.Load(),
		Routes:           map[string]RouteStats{},
	}

	s.CertificateExpiry, s.CertificateExpiring = map[string]time.Time{}, map[string]bool{}
	for name, l := range routes.listeners {
		if expiry := l.certificateExpiry(); !expiry.Leaf.IsZero() {
			s.CertificateExpiry[name], s.CertificateExpiring[name] = expiry.Leaf, expiry.IsDue(time.Now())
		}
	}

	g.mu.Lock()
	s.Services, s.RefusedServices = len(g.services), g.rejected.Len()
	states := g.snapshot.Load().states // under the lock, no reload is still handing them over
	g.mu.Unlock()

	for i := range states {
		if state := states[i].Load(); state != nil {
			s.Routes[state.name] = state.readStats()
		}
	}

	return s
}

// outcome is how a request or stream has ended.
type outcome struct {
	status         int // 0 for a stream
	failed         bool
	duration       time.Duration
	received, sent int64
}

// durationBuckets are in milliseconds.
var durationBuckets = [...]int64{1, 2, 5, 10, 25, 50, 100, 250, 500, 1000, 2500, 5000, 10_000, 60_000}

func (s *routeState) countOutcome(o outcome) {
	bucket, _ := slices.BinarySearch(durationBuckets[:], int64((o.duration+time.Millisecond-1)/time.Millisecond))
	s.buckets[bucket].Add(1)
	s.duration.Add(int64(o.duration))
	s.received.Add(uint64(o.received))
	s.sent.Add(uint64(o.sent))

	if o.failed {
		s.serverErrors.Add(1)
	} else if o.status >= 400 {
		s.clientErrors.Add(1)
	}
}

func (s *routeState) readStats() RouteStats {
	stats := RouteStats{
		ClientErrors:   s.clientErrors.Load(),
		ServerErrors:   s.serverErrors.Load(),
		BytesReceived:  s.received.Load(),
		BytesSent:      s.sent.Load(),
		Duration:       time.Duration(s.duration.Load() & math.MaxInt64),
		DurationBucket: make(map[string]uint64, len(s.buckets)),
	}

	for i := range s.buckets {
		bound := "+Inf"
		if i < len(durationBuckets) {
			bound = strconv.FormatFloat(float64(durationBuckets[i])/1000, 'g', -1, 64)
		}
		stats.Requests += s.buckets[i].Load()
		stats.DurationBucket[bound] = stats.Requests
	}

	return stats
}
