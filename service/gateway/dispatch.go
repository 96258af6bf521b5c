package gateway

import (
	"context"
	"net/http"
	"slices"
	"time"

	"github.com/clusterparts/clusterparts/internal/retry"
)

// dispatch is one request with all its tries, at one backend or at several. The zero value is for a single backend.
type dispatch struct {
	exchange *exchange  // prepares the calls to untried and fallback
	untried  backendSet // for Route.Failover; it has the first backend too, until that has failed
	fallback *backend   // nil: there is none, or it has had its turn

	calls []*call   // those that have failed or were refused, the one that was tried longest ago first
	last  tryResult // the last backend that was chosen, and why it had no endpoint for the request
	tries int
	sends int // the tries that run or may have been applied; they count against Retry.Attempts

	staysAtBackend bool // the last failure is no reason to prefer another backend
	mayBeOverload  bool // a backend has been slow, or has responded with a failure
	isHedging      bool // the search for an endpoint is for a hedge
	isDenied       bool // by Retry.Budget, in the last search for an endpoint
}

// nextTry is where a request goes next. Its endpoint has been acquired, or is nil if there is none.
type nextTry struct {
	call     *call
	endpoint *endpoint
	isRetry  bool // it waits for Retry.Backoff
}

// send returns the answer to pass on, which the caller closes, or why there is none.
func (d *dispatch) send(ctx context.Context, first *call) tryResult {
	next := d.acquireFirst(first)
	if next.endpoint == nil && first.upstream.invalid == "" { // the share of an invalid backend gets 500
		next = d.acquireNext(first)
	}
	if next.endpoint == nil {
		return d.last
	}

	for {
		result := d.runTry(ctx, next)
		c := result.call
		if !c.isFailure(result) || ctx.Err() != nil || !c.mayRepeat(result) {
			return result
		}

		next = d.acquireNext(c)
		if next.endpoint == nil {
			return result
		}
		if result.answer != nil {
			result.answer.Close()
		}

		if next.isRetry && c.retry != nil && c.retry.Backoff > 0 && !retry.Sleep(ctx, c.retry.backoffAfter(d.sends)) {
			next.endpoint.release()
			return tryResult{call: c, endpoint: result.endpoint, refused: refusalOfContext(ctx)}
		}
	}
}

func (d *dispatch) runTry(ctx context.Context, try nextTry) tryResult {
	if try.call.isHedged() {
		return d.raceTries(ctx, try)
	}

	d.countTry(try)
	result := try.call.tryEndpoint(ctx, try.endpoint)
	d.noteResult(result)
	return result
}

func (d *dispatch) countTry(try nextTry) {
	d.tries++
	d.sends++
	if d.tries > 1 {
		try.call.upstream.gateway.counters.retries.Add(1)
	}
}

// maxDeclines is high enough for a burst to a backend with few streams, whose limit each new connection first has to
// learn.
const maxDeclines = 10

// noteResult records what a failure says of its endpoint and its backend.
func (d *dispatch) noteResult(r tryResult) {
	c, isSent := r.call, r.delivery.mayBeApplied()
	if !c.isFailure(r) {
		return
	}

	d.noteCall(c)
	d.staysAtBackend = !isSent || c.retry == nil // without a Retry, the endpoints have enough tries for all
	if !isSent {
		// What has not arrived is no load, so it costs neither an attempt nor budget.
		d.sends--
		c.hasFreeTry = true
	} else if r.answer != nil || r.refused.status != http.StatusServiceUnavailable {
		d.mayBeOverload = true
	}

	// The end of a connection says nothing of its endpoint, unless it happens again and again.
	switch {
	case r.delivery == declined && c.declines < maxDeclines:
		c.declines++
	case r.delivery == sentOnOldConn && !slices.Contains(c.stale, r.endpoint) && d.mayReturnTo(c, r.endpoint):
		c.stale, d.staysAtBackend = append(c.stale, r.endpoint), true
	case isSent:
		c.tried = append(c.tried, r.endpoint)
	default:
		c.tried, c.unreachable = append(c.tried, r.endpoint), append(c.unreachable, r.endpoint)
	}

	if r.isSilent {
		c.tried = c.upstream.withSilent(c.tried)
	}
	if r.isSilent && !isSent {
		c.unreachable = c.upstream.withSilent(c.unreachable)
	}
}

// mayReturnTo reports whether an endpoint whose idle connection has failed still counts as untried. Attempts are few,
// so one is spent on that only to keep a session, and only if each untried backend can still get its own.
func (d *dispatch) mayReturnTo(c *call, e *endpoint) bool {
	if c.retry == nil {
		return true
	}

	hasSession := e == c.preferred || c.key != 0
	return hasSession && d.sends+len(d.untried) <= c.retry.Attempts
}

// noteCall makes a call the last of calls. A request that succeeds at once never gets here, and so allocates nothing.
func (d *dispatch) noteCall(c *call) {
	d.calls = slices.DeleteFunc(d.calls, func(other *call) bool { return other == c })
	d.calls = append(d.calls, c)
	if len(d.untried) > 0 {
		d.dropUntried(c.backend)
	}
}

func (d *dispatch) dropUntried(b *backend) {
	isSame := func(other backend) bool { return other.upstream == b.upstream }
	if slices.ContainsFunc(d.untried, isSame) {
		d.untried = slices.DeleteFunc(slices.Clone(d.untried), isSame)
	}
}

// acquireNext chooses where the request goes after a try of the call last, within Retry.Attempts and Retry.Budget.
func (d *dispatch) acquireNext(last *call) nextTry {
	if last.retry != nil && d.sends > max(last.retry.Attempts, 0) {
		return nextTry{}
	}

	d.noteCall(last)
	d.isDenied = false

	var next nextTry
	if d.staysAtBackend {
		next = d.acquireAt(last)
	}

	// The endpoints of one backend tend to fail together, so another backend is the better use of an attempt.
	if next.endpoint == nil {
		next = d.acquireAtUntriedBackend()
	}
	if next.endpoint == nil && d.keepsLastAttempt(last) {
		last.upstream.gateway.counters.retriesDenied.Add(1)
		return nextTry{}
	}
	if next.endpoint == nil {
		next = d.acquireAtEarlierBackend()
	}
	if next.endpoint == nil {
		next = d.acquireAtFallback()
	}

	// The attempts that are left begin another round, among the endpoints that could be reached.
	if next.endpoint == nil && last.retry != nil {
		for _, c := range d.calls {
			c.tried = slices.Clone(c.unreachable)
		}
		next = d.acquireAtEarlierBackend()
	}

	if next.endpoint == nil && d.isDenied {
		last.upstream.gateway.counters.retriesDenied.Add(1)
	}

	return next
}

// keepsLastAttempt reports whether a hedge must leave the last attempt to an untried backend that has no budget for
// hedges. That backend needs none once the running tries have failed.
func (d *dispatch) keepsLastAttempt(last *call) bool {
	return d.isHedging && d.isDenied && d.sends == last.retry.Attempts &&
		slices.ContainsFunc(d.calls, (*call).isOwedATry)
}

// acquireAtUntriedBackend begins with the backends that had no budget or no endpoint when it was their turn.
func (d *dispatch) acquireAtUntriedBackend() nextTry {
	for _, c := range d.calls {
		if c.isStarted {
			continue
		}
		if next := d.acquireAt(c); next.endpoint != nil {
			return next
		}
	}

	for b := d.untried.pickByWeight(); b != nil; b = d.untried.pickByWeight() {
		d.dropUntried(b)
		if d.exchange.snapshot.upstreams[b.upstream].invalid != "" {
			continue
		}
		if next := d.acquireAtNewBackend(b); next.endpoint != nil {
			return next
		}
	}

	return nextTry{}
}

// acquireAtFallback is for a request whose last backend was empty. A backend that is slow, or has responded, is there
// and keeps the request, also beside an empty one.
func (d *dispatch) acquireAtFallback() nextTry {
	why := d.last.refused
	wasEmpty := why == errNoEndpoint || why == errNoService || why == errNoPort
	if d.fallback == nil || !wasEmpty || d.mayBeOverload {
		return nextTry{}
	}

	b := d.fallback
	d.fallback = nil
	return d.acquireAtNewBackend(b)
}

func (d *dispatch) acquireAtNewBackend(b *backend) nextTry {
	c, refused := d.exchange.prepareCall(b)
	if refused != nil {
		d.last.refused = refused
		return nextTry{}
	}

	next := d.acquireFirst(c)
	d.noteCall(c)
	return next
}

func (d *dispatch) acquireAtEarlierBackend() nextTry {
	for _, c := range d.calls {
		if next := d.acquireAt(c); next.endpoint != nil {
			return next
		}
	}
	return nextTry{}
}

// acquireFirst is for a backend's first try. If that try could spread an overload, acquireAt decides on its budget.
func (d *dispatch) acquireFirst(c *call) nextTry {
	c.hasFreeTry = !d.mayBeOverload
	if c.retry != nil && c.hasFreeTry {
		c.upstream.budget.depositShare(c.retry.Budget)
	}

	next := d.acquireAt(c)
	d.last = tryResult{call: c, refused: c.whyNoEndpoint}
	return next
}

// acquireAt acquires an endpoint of a call that has not been tried in this round.
func (d *dispatch) acquireAt(c *call) nextTry {
	addsToOverload := d.mayBeOverload && c.upstream.isOverloaded()
	if addsToOverload && d.isHedging { // it would take the place of another request
		return nextTry{}
	}

	next := nextTry{call: c, isRetry: (c.retry != nil || addsToOverload) && !c.hasFreeTry}
	isTakeover := next.isRetry && !d.isHedging && c.isOwedATry()
	isCharged := next.isRetry && !isTakeover
	if isCharged && !c.upstream.budget.tryWithdraw() {
		d.isDenied = true
		return nextTry{}
	}

	next.endpoint, c.whyNoEndpoint = c.acquireUntriedEndpoint()
	if next.endpoint == nil {
		if isCharged {
			c.upstream.budget.depositShare(1)
		}
		return next
	}

	c.isStarted, c.hasFreeTry = true, false
	if isTakeover && c.retry != nil { // the request is now one of this backend's, and earns it retries
		c.upstream.budget.depositShare(c.retry.Budget)
	}

	return next
}

// raceTries runs the first try, and a further one each time that Retry.Hedge passes. It returns the first success, or
// the last failure.
func (d *dispatch) raceTries(ctx context.Context, first nextTry) (result tryResult) {
	results := make(chan tryResult)
	won, declareWinner := context.WithCancel(context.Background())
	defer declareWinner()

	running, last := 0, first.call
	startTry := func(try nextTry) {
		d.countTry(try)
		running, last = running+1, try.call
		last.tried = append(last.tried, try.endpoint)
		go func() {
			tryCtx, cancel := context.WithCancel(ctx)
			stop := context.AfterFunc(won, cancel)
			r := try.call.tryEndpoint(tryCtx, try.endpoint)
			stop() // an answer that has come lives until it is closed
			results <- r
		}()
	}

	startTry(first)
	hedge := time.NewTicker(last.retry.Hedge)
	defer hedge.Stop()

	for running > 0 {
		select {
		case <-hedge.C:
			if won.Err() != nil {
				continue
			}

			d.mayBeOverload, d.staysAtBackend, d.isHedging = true, false, true
			next := d.acquireNext(last)
			d.isHedging = false
			if next.endpoint != nil {
				startTry(next)
			}
		case r := <-results:
			running--
			if won.Err() == nil {
				d.noteResult(r)
				result, r = r, result
			}
			if r.answer != nil {
				r.answer.Close()
			}
			if !last.isFailure(result) && !result.answer.isUnavailable() { // a rejection ends no try that still runs
				declareWinner()
			}
		}
	}

	return result
}
