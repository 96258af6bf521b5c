package gateway

import (
	"cmp"
	"context"
	"math/rand/v2"
	"net/http"
	"slices"
	"sync"
	"time"
)

// Retry says when a request is sent again.
//
// With or without a Retry, a request that certainly did not reach an endpoint goes to the next endpoint. Without a
// Retry, an idempotent request (GET, HEAD, OPTIONS, TRACE, PUT, DELETE) also goes to the next endpoint when its
// connection breaks or Timeouts.Backend passes, once for each endpoint, or twice if its connection had been idle.
// Without Timeouts.Backend, the first endpoint that stays silent for the idle timeout is given up in the same way. A
// request is never sent again once its response has begun for the client, or when its body exceeds Limits.ReplayBytes.
//
// While a backend is overloaded, as [Ejection] defines it, a timeout without a Retry needs the reserve of Budget.
type Retry struct {
	// Attempts is the number of tries after the first: for broken connections, timeouts, Statuses and Hedge, at all
	// backends together. Each try prefers a backend of Route.Failover that has not been tried, and then an endpoint
	// that has not. A backend without endpoints, or an endpoint that cannot be reached, costs no attempt. The last
	// answer is passed on. Default 2; -1: none.
	Attempts int

	Statuses []int // of answers that count as failures, 400 to 599
	// Backoff is the shortest wait before a retry. The wait doubles with each retry, and up to half as much again is
	// added at random. Default: no wait.
	Backoff time.Duration

	// NonIdempotent also repeats POST and PATCH, and so gRPC calls, although the backend may then apply them twice.
	NonIdempotent bool

	// Hedge sends another try whenever this time passes without an answer, and takes the first answer. A 502, 503
	// or 504 is taken only if no other try runs. A backend that is overloaded, as [Ejection] defines it, gets no
	// hedges. Default: never.
	Hedge time.Duration

	// Budget limits the retries to a backend to this share of its requests, 0 to 1, beyond a reserve of 100 that
	// refills by 10 a second. The budget keeps retries from multiplying an overload. Default 0.2.
	//
	// With Route.Failover, a request's first try at another backend needs no budget, since that backend may have to
	// take over all requests. Hedges do need it. So does a try after a timeout or one of Statuses at a backend that is
	// failing: most of its recent tries have failed, at least five, and the last within 10 s. After a broken
	// connection, Failover needs no Backoff either.
	Budget float64
}

func (c *compiler) compileRetry(spec *Retry) *Retry {
	if spec == nil {
		return nil
	}
	defer c.prefixFaults(len(c.Faults), "Retry", noIndex)

	r := *spec
	r.Attempts, r.Statuses, r.Budget =
		cmp.Or(r.Attempts, 2), slices.Clone(r.Statuses), c.checkShare("Budget", cmp.Or(r.Budget, 0.2))
	if r.Attempts < -1 {
		c.Add("Attempts", "must be at least -1")
	}

	for i, status := range r.Statuses {
		if status < 400 || status > 599 {
			c.Add(element("Statuses", i), "must be 400 to 599")
		}
	}

	checkQuantity(c, "Backoff", r.Backoff)
	checkQuantity(c, "Hedge", r.Hedge)
	return &r
}

// retryBudget is a token bucket that requests and time fill. The zero value is full.
type retryBudget struct {
	mu    sync.Mutex
	spent float64
	at    time.Time
}

const retryReserve, retriesPerSecond = 100, 10

func (b *retryBudget) depositShare(share float64) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.spent = max(0, b.spent-share)
}

func (b *retryBudget) tryWithdraw() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	now := time.Now()
	b.spent, b.at = max(0, b.spent-float64(now.Sub(b.at).Seconds()*retriesPerSecond)), now
	if b.spent+1 > retryReserve {
		return false
	}
	b.spent++
	return true
}

// call is one request to one backend, with all its tries.
type call struct {
	outbound
	upstream  *upstream
	retry     *Retry        // nil: the default
	timeout   time.Duration // of each try; 0: none
	deadline  time.Time     // that a gRPC client has set; zero: none
	key       uint64        // for ConsistentHash
	preferred *endpoint     // as long as it has not failed; nil: any

	backend     *backend // of the route; nil unless exchange.prepareCall has made the call
	mayFailOver bool     // the route has Failover, and other backends

	tried         []*endpoint // in this round
	unreachable   []*endpoint // they get no further round
	stale         []*endpoint // where an old connection has failed
	declines      int
	isStarted     bool     // it has got an endpoint
	hasFreeTry    bool     // the next try needs no Retry.Budget
	whyNoEndpoint *refusal // of the last search for one
}

func (c *call) isIdempotent() bool {
	switch c.method {
	case http.MethodGet, http.MethodHead, http.MethodOptions, http.MethodTrace, http.MethodPut, http.MethodDelete:
		return true
	}
	return c.retry != nil && c.retry.NonIdempotent
}

func (c *call) isHedged() bool {
	return c.retry != nil && c.retry.Hedge > 0 && c.isIdempotent() && c.upgrade == "" && c.body.isBuffered()
}

// sendWithRetries returns the answer to pass on, which the caller closes, or why there is none.
func (c *call) sendWithRetries(ctx context.Context) (*answer, *refusal) {
	var d dispatch
	result := d.send(ctx, c)
	return result.answer, result.refused
}

func (c *call) acquireUntriedEndpoint() (*endpoint, *refusal) {
	if c.preferred != nil && !slices.Contains(c.tried, c.preferred) && c.preferred.tryAcquire() {
		return c.preferred, nil
	}
	return c.upstream.acquireEndpoint(c.key, c.tried)
}

// isOwedATry reports whether Retry.Budget must not keep the request from this backend, except for a hedge.
func (c *call) isOwedATry() bool { return !c.isStarted && !c.upstream.isFailing() }

func (c *call) isFailure(r tryResult) bool {
	return r.answer == nil || c.retry != nil && slices.Contains(c.retry.Statuses, r.answer.StatusCode)
}

func (c *call) mayRepeat(failed tryResult) bool {
	return c.body.canReplay() && (c.isIdempotent() || !failed.delivery.mayBeApplied())
}

// backoffAfter returns the wait that follows so many sends.
func (r *Retry) backoffAfter(sends int) time.Duration {
	wait := min(r.Backoff, time.Hour) << min(max(sends-1, 0), 10)
	return wait + rand.N(wait/2+1)
}
