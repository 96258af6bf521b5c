package gateway

import (
	"sync/atomic"
	"time"

	"github.com/clusterparts/clusterparts/internal/netpoll"
)

const (
	failureMemory = 10 * time.Second       // for which failures in a row count as a sign of overload
	recentMemory  = time.Second            // for which a success, or a full backend, describes the present
	scanInterval  = 100 * time.Millisecond // between looks at all endpoints of an overloaded backend

	// heldPerFree is how many requests a backend may have for each one that the gateway's limits still allow.
	heldPerFree = 16
)

// lastTime is when something has last happened, on the gateway's monotonic clock. The zero value is never.
type lastTime struct{ sinceOpen atomic.Int64 }

func (t *lastTime) setToNow(g *Gateway) { t.sinceOpen.Store(int64(time.Since(g.opened)) + 1) }

func (t *lastTime) isWithin(g *Gateway, d time.Duration) bool {
	at := time.Duration(t.sinceOpen.Load())
	return at != 0 && time.Since(g.opened)-at < d
}

// isOverloaded reports whether the backend has no capacity to spare: all of its endpoints are at MaxInFlight, or most
// of them have lately failed many requests in a row.
func (u *upstream) isOverloaded() bool {
	return u.fullAt.isWithin(u.gateway, recentMemory) || u.mostFailingAt.isWithin(u.gateway, failureMemory)
}

// failureTrend follows the tries that have reached a backend. A failure raises its level, and a success lowers it.
type failureTrend struct {
	level    atomic.Int32 // 0 to maxFailureLevel
	failedAt lastTime
}

const (
	failingLevel    = defaultFailures // a backend with occasional failures stays below it
	maxFailureLevel = 8               // a backend that has recovered gets below failingLevel with four successes
)

// noteOutcome writes nothing for a healthy backend, whose requests on all cores would compete for the cache line.
func (u *upstream) noteOutcome(hasFailed bool) {
	step := int32(-1)
	if hasFailed {
		step = 1
		u.trend.failedAt.setToNow(u.gateway)
	}

	for {
		old := u.trend.level.Load()
		level := min(max(old+step, 0), maxFailureLevel)
		if level == old || u.trend.level.CompareAndSwap(old, level) {
			return
		}
	}
}

// isFailing reports whether most of the backend's recent tries have failed. A backend without recent tries is not
// failing: a standby has to take over many requests before its first response.
func (u *upstream) isFailing() bool {
	return u.trend.level.Load() >= failingLevel && u.trend.failedAt.isWithin(u.gateway, failureMemory)
}

// isBusy reports whether the endpoint still serves requests for an overloaded backend. Its failures are then those of
// the overload, which would only grow without the endpoint.
func (e *endpoint) isBusy() bool {
	return e.upstream.isOverloaded() && e.succeededAt.isWithin(e.upstream.gateway, recentMemory)
}

// noteFailuresInARow finds out whether most endpoints fail. If so, it readmits those that have succeeded since their
// ejection. It needs upstream.mu.
func (e *endpoint) noteFailuresInARow() {
	u, g := e.upstream, e.upstream.gateway
	e.failingAt.setToNow(g)
	if u.mostFailingAt.isWithin(g, scanInterval) {
		return
	}

	all, failing := 0, 0
	for _, other := range u.sorted {
		if other.isCandidate() {
			all++
			if other.isEjected || other.failingAt.isWithin(g, failureMemory) {
				failing++
			}
		}
	}

	if 2*failing <= all {
		return
	}
	u.mostFailingAt.setToNow(g)

	isChanged := false
	for _, other := range u.sorted {
		if other.isEjected && other.ejections == 0 && other.readmission.Stop() {
			other.isEjected, isChanged = false, true
		}
	}
	if isChanged {
		u.publishUsable()
	}
}

// crowdsOthersOut reports whether a backend has so many requests that the rest of Limits.Requests, or of
// Limits.Connections, must be left to other routes.
func (x *exchange) crowdsOthersOut(u *upstream) bool {
	g := x.gateway
	free := int64(g.limits.Requests) - g.counters.inFlight.Load()
	if x.ownsConn() {
		free = min(free, int64(g.limits.Connections)-g.counters.connsInUse.Load())
	}
	return u.inFlight.Load()/heldPerFree > max(free, 0)
}

// ownsConn reports whether the request takes up one of Limits.Connections by itself.
func (x *exchange) ownsConn() bool { return x.conn != nil && x.request.ProtoMajor == 1 }

const (
	acceptInterval = 4 * time.Millisecond // between connections that are accepted however busy the process is
	acceptBurst    = 100
)

// acceptPacer lets the open connections go before new ones when the CPU is the limit. Clients whose requests are late
// open further connections. If all of those were accepted, each would get too little of the CPU to succeed in time, so
// the excess is left to the kernel's backlog.
type acceptPacer struct {
	dueAt   time.Time        // when the least rate allows the next connection
	yielder *netpoll.Yielder // nil before the first pause
}

// maybePause lets all requests run that are ready to. That takes no time in a process with CPU to spare.
func (p *acceptPacer) maybePause() {
	if !p.mustYield(time.Now()) {
		return
	}
	if p.yielder == nil {
		p.yielder = netpoll.NewYielder()
	}
	p.yielder.Yield()
}

func (p *acceptPacer) stopPacing() {
	if p.yielder != nil {
		p.yielder.Close()
	}
}

// mustYield counts a connection, and reports whether it exceeds the least rate. That rate keeps other busy goroutines
// of the process from locking clients out.
func (p *acceptPacer) mustYield(now time.Time) bool {
	if now.Before(p.dueAt) {
		return true
	}

	p.dueAt = now.Add(acceptInterval - min(now.Sub(p.dueAt), acceptBurst*acceptInterval))
	return false
}
