package forward

import (
	"slices"
	"time"
)

// fallbackTTL limits a positive answer that an earlier upstream might have given differently.
const fallbackTTL = 5 * time.Second

// fallback marks an answer that stands in for those of earlier upstreams. The Forwarder's lock guards it.
type fallback struct {
	failed     []*upstream // the earlier upstreams
	receivedAt time.Duration
	staleUntil time.Duration // until then it is served stale without waiting for the later upstreams again
}

// newFallback returns the mark for an answer from u, or nil if no earlier upstream is down or has failed for the
// moment.
func (f *Forwarder) newFallback(fl *flight, u *upstream, now time.Duration) *fallback {
	if f.cfg.Order != OrderListed {
		return nil
	}

	var failed []*upstream
	for _, earlier := range f.listedUpstreams(fl) {
		if earlier == u {
			break
		}
		if !slices.ContainsFunc(fl.tries, func(x *exchange) bool { return x.to == earlier && x.declined }) {
			failed = append(failed, earlier)
		}
	}

	if len(failed) == 0 {
		return nil
	}
	return &fallback{failed: failed, receivedAt: now}
}

// isStillDown reports whether the upstreams that b stands in for have answered nothing since, and have failed lately.
// The former alone proves nothing, because they may not have been asked.
func (f *Forwarder) isStillDown(fl *flight, b *fallback, now time.Duration) bool {
	return !slices.ContainsFunc(b.failed, func(u *upstream) bool {
		return u.answeredAt > b.receivedAt || !f.isSkipped(fl, u, now) && !fl.hasGivenUpOn(u, now)
	})
}

// hasGivenUpOn reports whether fl has asked u in vain, and waits for it no longer.
func (fl *flight) hasGivenUpOn(u *upstream, now time.Duration) bool {
	return fl.turn.upstream != u && slices.ContainsFunc(fl.tries, func(x *exchange) bool {
		return x.to == u && (x.done || now >= x.sent+minProbeTurn)
	})
}

// lookupStale returns the cached answer for fl even if it has expired, unless it stands in for an upstream that may be
// back. For staleTTL, later queries then get it without a new attempt.
func (f *Forwarder) lookupStale(fl *flight, now time.Duration) ([]byte, bool) {
	b := f.cache.lookupFallback(fl.key)
	if b == nil {
		return f.cache.lookupStale(nil, fl.key, now, now+staleTTL)
	}
	if !f.isStillDown(fl, b, now) {
		return nil, false
	}

	// The cache knows no upstreams, so it must not repeat this answer by itself. repeatStaleFallback does that.
	b.staleUntil = now + staleTTL
	return f.cache.lookupStale(nil, fl.key, now, 0)
}

// repeatStaleFallback returns the fallback answer for fl if it was served stale lately, and its reason still holds.
func (f *Forwarder) repeatStaleFallback(fl *flight, now time.Duration) ([]byte, bool) {
	b := f.cache.lookupFallback(fl.key)
	if b == nil || now >= b.staleUntil || !f.isStillDown(fl, b, now) {
		return nil, false
	}
	return f.cache.lookupStale(nil, fl.key, now, 0)
}
