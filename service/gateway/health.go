package gateway

import (
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"net"
	"net/http"
	"strconv"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts/internal/retry"
)

// HealthCheck asks each endpoint of a backend regularly whether the endpoint works. An endpoint that fails the check
// gets no new requests. A new endpoint counts as healthy, and is checked at once. Under a [StreamRoute] with
// ProxyProtocol, a check of the endpoint's own port begins with a PROXY header that names no client.
//
// While a backend is overloaded, as [Ejection] defines it, an endpoint that serves requests stays in use.
type HealthCheck struct {
	// Path is requested with GET, over the backend's protocol and TLS, and must answer with a status from 200 to 399.
	// Default: the check only opens a TCP connection.
	Path string
	Host string // the Host header of the GET; default: the endpoint's address
	Port uint16 // default: the endpoint's

	Interval  time.Duration // default 5 s
	Timeout   time.Duration // default 2 s
	Failures  int           // in a row that make it unhealthy; default 2
	Successes int           // in a row that make it healthy again; default 2
}

// Ejection takes an endpoint out of use for a while when real requests to the endpoint fail: the endpoint cannot be
// reached, breaks the connection, times out, or answers 502, 503 or 504. Ejection is on by default.
//
// A backend is overloaded for a second after all its endpoints were at Balance.MaxInFlight, and for 10 s after more
// than half of them had Failures in a row. An endpoint that has served a request in the last second is then not
// ejected.
type Ejection struct {
	Failures int // in a row; default 5; -1: never eject
	// Duration is how long the first ejection lasts. Each further ejection without a success in between lasts one
	// Duration longer, up to ten times Duration. Default 10 s.
	Duration time.Duration

	// MaxShare is the largest share of the healthy endpoints that may be ejected, 0 to 1, rounded down. The limit keeps
	// faulty requests, or a failure of something that all endpoints need, from putting all load on a few endpoints.
	// Default 0.5.
	MaxShare float64

	// EndSessions lets an ejection for the statuses 502, 503 and 504 end sessions too. By default an endpoint that
	// still answers keeps the sessions of a [StickyCookie] while it is ejected, and is not ejected under
	// ConsistentHash, because the status may come from one page that fails on all endpoints.
	EndSessions bool
}

func (c *compiler) compileHealthCheck(spec *HealthCheck) HealthCheck {
	if spec == nil {
		return HealthCheck{}
	}
	defer c.prefixFaults(len(c.Faults), "Check", noIndex)

	h := *spec
	if path, query, _ := strings.Cut(h.Path, "?"); h.Path != "" {
		h.Path = c.checkPath("Path", path)
		if query != "" {
			h.Path += "?" + c.checkQuery("Path", query)
		}
	}

	if h.Host != "" && (!isAuthority(h.Host) || h.Path == "") {
		c.Add("Host", `must be "host" or "host:port", and needs a Path`)
	}

	checkQuantity(c, "Interval", h.Interval)
	checkQuantity(c, "Timeout", h.Timeout)
	checkQuantity(c, "Failures", h.Failures)
	checkQuantity(c, "Successes", h.Successes)
	h.Interval, h.Timeout = cmp.Or(h.Interval, 5*time.Second), cmp.Or(h.Timeout, 2*time.Second)
	h.Failures, h.Successes = cmp.Or(h.Failures, 2), cmp.Or(h.Successes, 2)
	return h
}

// checkQuery checks a query in the configuration, which is sent as it is.
func (c *compiler) checkQuery(field, query string) string {
	if strings.ContainsFunc(query, func(r rune) bool { return r <= ' ' || r >= 0x7f || r == '#' }) {
		c.Add(field, "the query must be percent-encoded")
	}
	return query
}

const defaultFailures = 5 // of Ejection

func (c *compiler) compileEjection(spec *Ejection) Ejection {
	if spec == nil {
		spec = &Ejection{}
	}
	defer c.prefixFaults(len(c.Faults), "Ejection", noIndex)

	if spec.Failures < -1 {
		c.Add("Failures", "must be at least -1")
	}

	checkQuantity(c, "Duration", spec.Duration)
	e := *spec
	e.Failures, e.Duration = cmp.Or(e.Failures, defaultFailures), cmp.Or(e.Duration, 10*time.Second)
	e.MaxShare = c.checkShare("MaxShare", cmp.Or(e.MaxShare, 0.5))
	return e
}

// endpointHealth is what checks and requests have shown of an endpoint.
type endpointHealth struct {
	isUnhealthy, isEjected bool
	isSilent               bool // as its monitor has last reported
	ejections              int  // since the last success
	outages                int  // the failures since then that count against sessions
	readmission            *time.Timer
	lastError              string
}

func (e *endpoint) recordSuccess() {
	e.succeededAt.setToNow(e.upstream.gateway)
	if e.failuresInARow.Load() == 0 {
		return
	}
	e.failuresInARow.Store(0)
	e.upstream.mu.Lock()
	defer e.upstream.mu.Unlock()
	e.ejections, e.outages = 0, 0
}

func (e *endpoint) recordFailure(reason string) { e.countFailure(reason, true) }

func (e *endpoint) recordBadStatus(status int) {
	e.countFailure("status "+strconv.Itoa(status), e.upstream.ejection.EndSessions)
}

// keepsSessions needs upstream.mu.
func (e *endpoint) keepsSessions() bool { return e.outages < e.upstream.ejection.Failures }

// countFailure ejects the endpoint if that is due. The count of failures goes on, so that one more ejects it again.
func (e *endpoint) countFailure(reason string, isOutage bool) {
	u := e.upstream
	e.failed.Add(1)
	inARow := e.failuresInARow.Add(1)
	u.mu.Lock()

	e.lastError = reason
	if isOutage {
		e.outages++
		if e.isEjected && e.outages == u.ejection.Failures {
			u.publishUsable()
		}
	}

	// Health checks and retries must know of an overload even if nothing is ever ejected.
	if inARow >= int64(cmp.Or(max(u.ejection.Failures, 0), defaultFailures)) {
		e.noteFailuresInARow()
	}

	isDue := u.ejection.Failures >= 0 && inARow >= int64(u.ejection.Failures) &&
		(u.balance.Algorithm != ConsistentHash || !e.keepsSessions())
	if !isDue || e.isEjected || e.gone.Err() != nil || e.isBusy() || !u.mayEjectAnother() {
		u.mu.Unlock()
		return
	}

	e.isEjected, e.ejections = true, min(e.ejections+1, 10)
	duration := time.Duration(e.ejections) * u.ejection.Duration
	e.readmission = time.AfterFunc(duration, func() { e.changeHealth(func() { e.isEjected = false }) })
	u.publishUsable()
	u.mu.Unlock()

	u.gateway.counters.ejections.Add(1)
	u.gateway.log.Warn("endpoint ejected", "backend", u.name, "endpoint", e.addr, "for", duration, "error", reason)
}

// isCandidate reports whether only an ejection can keep requests from the endpoint. It needs upstream.mu.
func (e *endpoint) isCandidate() bool { return e.weight > 0 && !e.isUnhealthy && !e.isSilent }

// mayEjectAnother needs u.mu.
func (u *upstream) mayEjectAnother() bool {
	all, ejected := 0, 0
	for _, e := range u.endpoints {
		if e.isCandidate() {
			all++
			if e.isEjected {
				ejected++
			}
		}
	}

	return float64(ejected+1) <= u.ejection.MaxShare*float64(all)
}

// changeHealth runs change under the lock, and lets the endpoint start slowly if it becomes usable.
func (e *endpoint) changeHealth(change func()) {
	e.upstream.mu.Lock()
	defer e.upstream.mu.Unlock()
	change()
	e.usableSince = time.Now()
	e.upstream.publishUsable()
}

func (e *endpoint) runHealthChecks() {
	u := e.upstream
	isUnhealthy, against := false, 0 // results in a row that contradict the state

	// The first wait is random, so that the checks of many endpoints spread out.
	for wait := rand.N(u.check.Interval) + 1; ; wait = u.check.Interval {
		err := e.checkHealth()
		if e.gone.Err() != nil {
			return
		}

		against++
		if (err != nil) == isUnhealthy {
			against = 0
		}

		switch {
		case !isUnhealthy && against >= u.check.Failures && !e.isBusy():
			isUnhealthy, against = true, 0
			e.changeHealth(func() { e.isUnhealthy, e.lastError = true, err.Error() })
			u.gateway.log.Warn("endpoint unhealthy", "backend", u.name, "endpoint", e.addr, "error", err)
		case isUnhealthy && against >= u.check.Successes:
			isUnhealthy, against = false, 0
			e.changeHealth(func() { e.isUnhealthy = false })
			u.gateway.log.Info("endpoint healthy", "backend", u.name, "endpoint", e.addr)
		}

		if !retry.Sleep(e.gone, wait) {
			return
		}
	}
}

// localProxyHeaders are the PROXY headers, by version, for a connection of the gateway's own.
var localProxyHeaders = [...][]byte{
	1: []byte("PROXY UNKNOWN\r\n"),
	2: []byte("\r\n\r\n\x00\r\nQUIT\n\x20\x00\x00\x00"), // the command LOCAL, without addresses
}

// checkHealth uses a new connection, since an old one says nothing of whether the endpoint takes new ones.
func (e *endpoint) checkHealth() error {
	u := e.upstream
	ctx, cancel := context.WithTimeout(e.gone, u.check.Timeout)
	defer cancel()

	probe := &endpoint{upstream: u, addr: e.addr, gone: ctx}
	if u.check.Port != 0 {
		host, _, _ := net.SplitHostPort(e.addr)
		probe.addr = net.JoinHostPort(host, strconv.Itoa(int(u.check.Port)))
	}

	// Another port is usually another server, which expects no PROXY header.
	if probe.addr == e.addr {
		probe.conns.greeting = localProxyHeaders[u.checkProxyProtocol]
	}

	if u.check.Path == "" {
		conn, err := u.gateway.dial(ctx, "tcp", probe.addr)
		if err != nil {
			return err
		}
		defer conn.Close()

		return sendGreeting(conn, probe.conns.greeting)
	}

	if u.isUDP { // its check is over TCP all the same
		probe.upstream = &upstream{
			upstreamSpec: upstreamSpec{upstreamSettings: &upstreamSettings{}},
			gateway:      u.gateway,
		}
	}

	probe.conns.endpoint, probe.conns.isProbe = probe, true
	defer probe.conns.closeUnused()

	path, query, hasQuery := strings.Cut(u.check.Path, "?")
	response, _, err := probe.conns.roundTrip(ctx, &outbound{
		method: http.MethodGet, host: cmp.Or(u.check.Host, probe.addr), path: path, query: query, hasQuery: hasQuery,
		header: http.Header{"User-Agent": {"gateway-health-check"}},
	})
	if err != nil {
		return err
	}

	response.Body.Close()
	if response.StatusCode >= 400 {
		return fmt.Errorf("status %d", response.StatusCode)
	}

	return nil
}
