package gateway

import (
	"cmp"
	"context"
	"crypto/sha256"
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"time"
)

// RateLimit is a token bucket in the gateway's own memory, which lasts from one Routes to the next. A request beyond
// the limit gets 429 with Retry-After. Responses have the headers RateLimit-Limit, RateLimit-Remaining and
// RateLimit-Reset of the limit that has the fewest requests left. Limits count a request in their order, up to the
// first limit that refuses. So put a limit for each client before a limit for all clients.
type RateLimit struct {
	// Name lets limits share their buckets. Limits with the same name must be equal, and count together. Default: each
	// route or consumer has its own buckets.
	Name string

	// By gives each key a bucket. A request that lacks the key counts by its address. Default: one bucket for all.
	By RequestKey

	Requests int64         // in each Per; at least 1
	Per      time.Duration // default 1 s
	Burst    int64         // how many may come at once; default Requests
}

// Quota limits the requests in fixed windows of time. Config.Counter counts the requests, so several gateways can share
// a quota. With a short window, a quota is a rate limit for the whole cluster. A quota answers as a [RateLimit] does. A
// request that the gateway itself answers with 429, 500 or 503 does not count. Counts stay when Requests changes; a
// quota with another Name starts at zero.
type Quota struct {
	Name string // as in [RateLimit]
	By   RequestKey

	Requests int64         // in each window; at least 1
	Per      time.Duration // the window, at least 1 s; days begin at midnight UTC and weeks on Monday
	Monthly  bool          // the window is the calendar month in UTC, instead of Per

	FailOpen bool // a request passes if the Counter fails; default: it gets 503
}

// Counter counts the requests of each [Quota].
type Counter interface {
	// Add adds delta to the number under key, which starts at 0, and returns the sum. The key is not used after the
	// time expires. Add is called concurrently: with 1 for each request, and with -1 for a request that turns out not
	// to count. ctx ends after 2 s.
	Add(ctx context.Context, key string, delta int64, expires time.Time) (int64, error)
}

// counterTimeout keeps a Counter that hangs from holding all requests.
const counterTimeout = 2 * time.Second

// limit is a compiled RateLimit or Quota.
type limit struct {
	id       string // of its counts; it leaves the number of requests out, so that changing that keeps them
	name     string // empty: it has none
	by       RequestKey
	requests int64
	per      time.Duration

	burst int64 // of a rate limit

	isQuota, isMonthly, failOpen bool
}

func (l *limit) kind() string {
	if l.isQuota {
		return "quota"
	}
	return "rate"
}

// limitOwner is the route or consumer that has a limit.
type limitOwner struct {
	name                string
	isConsumer, hasAuth bool
}

// compileLimits returns the rate limits, then the quotas from the shortest: a request that is refused must not use up a
// longer one.
func (c *compiler) compileLimits(owner limitOwner, rates []RateLimit, quotas []Quota) (all []limit) {
	for i, spec := range rates {
		faults := len(c.Faults)
		l := limit{
			by:       spec.By,
			requests: spec.Requests,
			per:      cmp.Or(spec.Per, time.Second),
			burst:    cmp.Or(spec.Burst, spec.Requests),
		}

		checkQuantity(c, "Per", spec.Per)
		checkQuantity(c, "Burst", spec.Burst)
		if float64(l.burst)*float64(l.per) > float64(l.requests)*float64(maxLimitPeriod) && l.requests > 0 {
			c.Add("", "the bucket must fill within ten years")
		}

		all = c.appendLimit(all, l, spec.Name, owner)
		c.prefixFaults(faults, "RateLimits", i)
	}

	for i, spec := range quotas {
		faults := len(c.Faults)
		l := limit{
			by:        spec.By,
			requests:  spec.Requests,
			per:       spec.Per,
			isQuota:   true,
			isMonthly: spec.Monthly,
			failOpen:  spec.FailOpen,
		}
		if spec.Monthly && spec.Per == 0 {
			l.per = 31 * 24 * time.Hour // for the order only
		} else if spec.Monthly || spec.Per < time.Second || spec.Per > maxLimitPeriod {
			c.Add("Per", "must be 1 s to ten years, or else Monthly must be set")
		}

		all = c.appendLimit(all, l, spec.Name, owner)
		c.prefixFaults(faults, "Quotas", i)
	}

	slices.SortStableFunc(all[len(rates):], func(a, b limit) int { return cmp.Compare(a.per, b.per) })
	return all
}

const maxLimitPeriod = 10 * 366 * 24 * time.Hour

func (c *compiler) appendLimit(all []limit, l limit, name string, owner limitOwner) []limit {
	if l.requests < 1 {
		c.Add("Requests", "must be at least 1")
	}

	l.by = c.compileRequestKey("By", l.by)
	switch {
	case owner.isConsumer && l.by != RequestKey{} && l.by != RequestKey{Consumer: true}:
		c.Add("By", "must be empty: a consumer's limit counts all its requests")
	case owner.isConsumer:
		l.by.Consumer = true
	case l.by.Consumer && !owner.hasAuth:
		c.Add("By.Consumer", "needs a route with Auth")
	}

	kind, period := l.kind(), l.per.String()
	l.name = name
	if l.isMonthly {
		period = "month"
	}

	if name == "" {
		l.id = kind + "/" + owner.name + "/" + l.by.String() + "/" + period
	} else {
		l.id = kind + "/name " + name + "/" + l.by.String() + "/" + period
		if other, known := c.namedLimits[kind+name]; known && other != l {
			c.Addf("Name", "another limit called %q differs from this one", name)
		}
		c.namedLimits[kind+name] = l
	}

	if slices.ContainsFunc(all, func(other limit) bool { return other.id == l.id }) {
		c.Add("", "an earlier limit has the same name, key and period")
	}

	return append(all, l)
}

// allowance is what a limit has left after a request.
type allowance struct {
	limit, remaining int64
	reset            time.Duration // until all of it is available again
	retryAfter       time.Duration // 0: the request is allowed
}

var (
	errRateLimited   = &refusal{http.StatusTooManyRequests, "rate limit"}
	errQuotaExceeded = &refusal{http.StatusTooManyRequests, "quota"}
	errCounter       = &refusal{http.StatusServiceUnavailable, "the Counter failed"}
)

// applyLimits counts the request against two lists from compileLimits, merged so that their order holds for both
// together.
func (x *exchange) applyLimits(a, b []limit) *refusal {
	for len(a)+len(b) > 0 {
		next := &a
		if len(a) == 0 || len(b) > 0 && b[0].window() < a[0].window() {
			next = &b
		}
		l := &(*next)[0]
		if refused := x.applyLimit(l, l.by.valueIn(x)); refused != nil {
			return refused
		}
		*next = (*next)[1:]
	}

	return nil
}

// applyAvoidedLimits counts the request against the limits of its other readings: those before Auth, or the later ones.
func (x *exchange) applyAvoidedLimits(later bool) *refusal {
	for _, a := range x.avoided {
		if a.isLater != later || !later && a.matcher.access.isUnlimited(x.client) {
			continue
		}
		if refused := x.applyLimit(a.limit, x.keyInReading(a)); refused != nil {
			return refused
		}
	}

	return nil
}

// keyInReading shows a Template the other path and its groups, or each spelling would have a count of its own.
func (x *exchange) keyInReading(a avoidedLimit) string {
	matcher, path := x.matcher, x.path
	defer func() { x.matcher, x.path = matcher, path }()

	x.matcher, x.path = a.matcher, a.path
	return a.limit.by.valueIn(x)
}

// window is 0 for a rate limit.
func (l *limit) window() time.Duration {
	if l.isQuota {
		return l.per
	}
	return 0
}

func (x *exchange) applyLimit(l *limit, key string) *refusal {
	g := x.gateway
	if key == "" && l.by != (RequestKey{}) {
		key = "\n" + addressKey(x.client) // no header can claim this key
	}

	var left allowance
	refused := errRateLimited
	if l.isQuota {
		var err error
		left, err = x.countForQuota(l, key)
		if x.ctx.Err() != nil {
			return refusalOfContext(x.ctx)
		} else if err != nil {
			g.counters.counterErrors.Add(1)
			if l.failOpen {
				return nil
			}
			return errCounter.withCause(err)
		}

		refused = errQuotaExceeded
	} else {
		left = g.limitTables.tableOf(l).takeToken(l, key, g.limits.LimitKeys)
	}

	tightest := &x.response.allowance
	if tightest.limit == 0 || left.remaining < tightest.remaining || left.retryAfter > 0 {
		*tightest = left
	}
	if left.retryAfter == 0 {
		return nil
	}

	return refused
}

// quotaCharge is a request's part in one window of a quota.
type quotaCharge struct {
	limit *limit
	key   string
	end   time.Time
}

func (g *Gateway) addToQuota(ctx context.Context, c quotaCharge, delta int64) (int64, error) {
	l, key := c.limit, c.key
	if g.counter == nil {
		return g.limitTables.tableOf(l).countInWindow(key, delta, c.end, g.limits.LimitKeys), nil
	}

	ctx, cancel := context.WithTimeout(ctx, counterTimeout)
	defer cancel()

	if l.by.Header != "" || l.by.Cookie != "" || len(key) > 256 || key != "" && key[0] == '\n' {
		// A secret, or unwieldy.
		key = fmt.Sprintf("%.16x", sha256.Sum256([]byte(key)))
	}

	return g.counter.Add(ctx, l.id+"/"+strconv.FormatInt(c.end.UnixMilli(), 10)+"/"+key, delta, c.end)
}

// maybeRefundQuotas takes a request back that has got nothing. Timeouts count, or expensive requests would be free.
func (x *exchange) maybeRefundQuotas(status int) {
	if status != http.StatusTooManyRequests && status != http.StatusInternalServerError &&
		status != http.StatusServiceUnavailable {
		return
	}

	for _, charge := range x.charges {
		if !time.Now().Before(charge.end) {
			continue
		}
		if _, err := x.gateway.addToQuota(x.gateway.ctx, charge, -1); err != nil {
			x.gateway.counters.counterErrors.Add(1)
		}
	}
}

func (x *exchange) countForQuota(l *limit, key string) (left allowance, err error) {
	now := time.Now()
	end := now.Truncate(l.per).Add(l.per)
	if l.isMonthly {
		year, month, _ := now.UTC().Date()
		end = time.Date(year, month+1, 1, 0, 0, 0, 0, time.UTC)
	}

	count, err := x.gateway.addToQuota(x.ctx, quotaCharge{l, key, end}, 1)
	if err == nil {
		x.charges = append(x.charges, quotaCharge{l, key, end})
	}

	left = (allowance{limit: l.requests, remaining: max(0, l.requests-count), reset: end.Sub(now)})
	if count > l.requests {
		left.retryAfter = left.reset
	}

	return left, err
}

func (a *allowance) setLimitHeaders(h http.Header) {
	if a.limit == 0 {
		return
	}
	values := []string{strconv.FormatInt(a.limit, 10), strconv.FormatInt(a.remaining, 10), formatSeconds(a.reset)}
	h["Ratelimit-Limit"], h["Ratelimit-Remaining"], h["Ratelimit-Reset"] = values[0:1:1], values[1:2:2], values[2:]
	if a.retryAfter > 0 {
		h["Retry-After"] = []string{formatSeconds(a.retryAfter)}
	}
}
