package gateway

import (
	"cmp"
	"context"
	"math/rand/v2"
	"net/http"
	"slices"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts/internal/retry"
)

// Retry says when a request is sent again.
//
// With or without a Retry, a request that certainly did not reach an endpoint goes to the next endpoint. Without a
// Retry, an idempotent request (GET, HEAD, OPTIONS, TRACE, PUT, DELETE) also goes to the next endpoint when its
// connection breaks or Timeouts.Backend passes, once for each endpoint, or twice if its connection had been idle.
// Without Timeouts.Backend, the first endpoint that stays silent for the idle timeout is given up in the same way. A
// request is never sent again once its response has begun for the client, or when its body exceeds Limits.ReplayBytes.
type Retry struct {
	// Attempts is the number of tries after the first: for broken connections, timeouts, Statuses and Hedge, at all
	// backends together. Each try prefers an endpoint not yet tried. The last answer is passed on. Default 2; -1: none.
	Attempts int

	Statuses []int // of answers that count as failures, 400 to 599
	// Backoff is the shortest wait before a retry. The wait doubles with each retry, and up to half as much again is
	// added at random. Default: no wait.
	Backoff time.Duration

	// NonIdempotent also repeats POST and PATCH, and so gRPC calls, although the backend may then apply them twice.
	NonIdempotent bool

	// Hedge sends another try whenever this time passes without an answer, and takes the first answer. Default: never.
	Hedge time.Duration

	// Budget limits the retries to a backend to this share of its requests, 0 to 1, beyond a reserve of 100 that
	// refills by 10 a second. The budget keeps retries from multiplying an overload. Default 0.2.
	//
	// Route.Failover needs no budget: it adds no load to the backend that failed, and is the request's first try at the
	// next one, which may have to take over all requests.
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

	mayFailOver bool // another backend gets the request after a 503

	tried    []*endpoint
	stale    []*endpoint // where an old connection has failed
	declines int
	last     *endpoint
	tries    int
	retries  int // those that count against Retry.Attempts
	sends    int // the tries that may have been applied, and all hedges

	mayBeApplied bool // by some try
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
	if c.retry != nil {
		c.upstream.budget.depositShare(c.retry.Budget)
	}

	e, refused := c.acquireUntriedEndpoint()
	if refused != nil {
		return nil, refused
	}

	for {
		var result tryResult
		c.countTry(e)
		if c.isHedged() {
			result = c.raceTries(ctx, e)
		} else {
			result = c.tryEndpoint(ctx, e)
		}

		c.last, c.mayBeApplied = result.endpoint, c.mayBeApplied || result.delivery.mayBeApplied()
		if result.delivery.mayBeApplied() {
			c.sends++
		}
		if !c.isFailure(result) || ctx.Err() != nil {
			return result.answer, result.refused
		}

		e = c.acquireRetryEndpoint(result)
		if e == nil {
			return result.answer, result.refused
		}
		if result.answer != nil {
			result.answer.Close()
		}

		if result.delivery.mayBeApplied() && c.retry != nil && c.retry.Backoff > 0 &&
			!retry.Sleep(ctx, c.backoffTime()) {
			e.release()
			return nil, refusalOfContext(ctx)
		}
	}
}

func (c *call) acquireUntriedEndpoint() (*endpoint, *refusal) {
	if c.preferred != nil && !slices.Contains(c.tried, c.preferred) && c.preferred.tryAcquire() {
		return c.preferred, nil
	}
	return c.upstream.acquireEndpoint(c.key, c.tried)
}

func (c *call) countTry(e *endpoint) {
	c.tries++
	if c.tries > 1 {
		c.upstream.gateway.counters.retries.Add(1)
	}
	c.last = e
}

func (c *call) isFailure(r tryResult) bool {
	return r.answer == nil || c.retry != nil && slices.Contains(c.retry.Statuses, r.answer.StatusCode)
}

func (c *call) backoffTime() time.Duration {
	wait := min(c.retry.Backoff, time.Hour) << min(c.retries-1, 10)
	return wait + rand.N(wait/2+1)
}

// maxDeclines is high enough for a burst to a backend with few streams, whose limit each new connection first has to
// learn.
const maxDeclines = 10

// acquireRetryEndpoint returns where to send the request after a failure, or nil if it must not be sent again.
func (c *call) acquireRetryEndpoint(failed tryResult) *endpoint {
	if !c.body.canReplay() || failed.delivery.mayBeApplied() && !c.isIdempotent() {
		return nil
	}

	// The end of a connection says nothing of its endpoint, unless it happens again and again.
	switch {
	case failed.delivery == declined && c.declines < maxDeclines:
		c.declines++
	case failed.delivery == sentOnOldConn && !slices.Contains(c.stale, failed.endpoint):
		c.stale = append(c.stale, failed.endpoint)
	default:
		c.tried = append(c.tried, failed.endpoint)
	}

	if failed.isSilent {
		c.tried = c.upstream.withSilent(c.tried)
	}

	if !failed.delivery.mayBeApplied() || c.retry == nil {
		e, _ := c.acquireUntriedEndpoint()
		return e
	}

	// The attempts that are left are better spent on another backend than on an endpoint that has failed.
	prefersFailover := c.mayFailOver && failed.refused != nil && failed.refused.status == http.StatusServiceUnavailable
	return c.acquireWithinBudget(!prefersFailover)
}

// acquireWithinBudget returns the endpoint for a try that counts against Retry.Attempts, or nil.
func (c *call) acquireWithinBudget(mayTryAgain bool) *endpoint {
	u := c.upstream
	if c.retries >= c.retry.Attempts {
		return nil
	}

	if !u.budget.tryWithdraw() {
		u.gateway.counters.retriesDenied.Add(1)
		return nil
	}

	c.retries++
	e, _ := c.acquireUntriedEndpoint()
	if e == nil && mayTryAgain {
		e, _ = u.acquireEndpoint(c.key, nil)
	}

	return e
}

// raceTries tries first, and a further endpoint each time that Retry.Hedge passes. It returns the first success, or the
// last failure.
func (c *call) raceTries(ctx context.Context, first *endpoint) (result tryResult) {
	results := make(chan tryResult)
	won, declareWinner := context.WithCancel(context.Background())
	defer declareWinner()

	running := 0
	startTry := func(e *endpoint) {
		running, c.tried = running+1, append(c.tried, e)
		go func() {
			tryCtx, cancel := context.WithCancel(ctx)
			stop := context.AfterFunc(won, cancel)
			r := c.tryEndpoint(tryCtx, e)
			stop() // an answer that has come lives until it is closed
			results <- r
		}()
	}

	startTry(first)
	hedge := time.NewTicker(c.retry.Hedge)
	defer hedge.Stop()

	for running > 0 {
		select {
		case <-hedge.C:
			if won.Err() != nil {
				continue
			}
			if e := c.acquireWithinBudget(true); e != nil {
				c.sends++
				c.countTry(e)
				startTry(e)
			}
		case r := <-results:
			running--
			if won.Err() == nil {
				result, r = r, result
			}
			if r.answer != nil {
				r.answer.Close()
			}
			if !c.isFailure(result) {
				declareWinner()
			}
		}
	}

	return result
}
