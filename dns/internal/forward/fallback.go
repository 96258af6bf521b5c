package forward

import (
	"slices"
	"time"
)

// fallbackTTL limits a positive answer that an earlier upstream might have given differently.
const fallbackTTL = 5 * time.Second

// fallback marks an answer that stands in for those of earlier upstreams. It is immutable.
type fallback struct {
	failed     []*upstream // the earlier upstreams
	receivedAt time.Duration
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
		if !fl.isDeclinedBy(earlier) {
			failed = append(failed, earlier)
		}
	}

	if len(failed) == 0 {
		return nil
	}
	return &fallback{failed: failed, receivedAt: now}
}

// isOutdated reports whether an upstream that b stands in for has answered anything since.
func (b *fallback) isOutdated() bool {
	return slices.ContainsFunc(b.failed, func(u *upstream) bool { return u.answeredAt > b.receivedAt })
}

// mayServeStale reports whether the cached answer for fl stands in only for upstreams that are still down. That they
// have answered nothing since proves nothing, because they may not have been asked.
func (f *Forwarder) mayServeStale(fl *flight, now time.Duration) bool {
	b := f.cache.lookupState(fl.key).fallback
	if b == nil {
		return true
	}

	return !b.isOutdated() && !slices.ContainsFunc(b.failed, func(u *upstream) bool {
		return u == fl.turn.upstream || now >= f.evidenceEnd(fl, u, now-f.shortWait(u), now)
	})
}

// lookupStale returns the cached answer for fl even if it has expired, and lets later queries have it without a wait:
// for staleTTL, or with OrderListed until the evidence against one of the upstreams is too old.
func (f *Forwarder) lookupStale(fl *flight, now time.Duration) ([]byte, bool) {
	if f.cfg.Order != OrderListed {
		return f.cache.lookupStale(nil, fl.key, now, now+staleTTL)
	}
	if !f.mayServeStale(fl, now) {
		return nil, false
	}

	until := now + maxEvidenceAge
	for _, u := range f.listedUpstreams(fl) {
		until = min(until, f.evidenceEnd(fl, u, now-f.shortWait(u), now))
		if u == fl.turn.upstream {
			break
		}
	}

	f.cache.confirmStale(fl.key, until)
	return f.cache.lookupStale(nil, fl.key, now, 0)
}

// repeatStale appends the expired answer for key while a recent flight confirms that there is no better one. recheck is
// true once that evidence should be renewed, so that steady queries never wait for it. It takes the lock.
func (f *Forwarder) repeatStale(dst, key []byte, now time.Duration) (reply []byte, found, recheck bool) {
	e := f.cache.lookupState(key)
	if now >= e.confirmedUntil {
		return dst, false, false
	}

	if e.fallback != nil {
		f.mu.Lock()
		defer f.mu.Unlock()
		if e.fallback.isOutdated() {
			return dst, false, false
		}
	}

	reply, found = f.cache.lookupStale(dst, key, now, 0)
	return reply, found, found && now >= e.confirmedUntil-skippedProbeInterval
}

// wasServedStale reports whether a flight of OrderListed has failed to refresh the answer for key in the last staleTTL.
func (f *Forwarder) wasServedStale(key []byte, now time.Duration) bool {
	until := f.cache.lookupState(key).confirmedUntil
	return until > 0 && now < until+staleTTL
}

// isOvertaken reports whether fl has failed, and an answer that stands in for none is fresh in the cache.
func (f *Forwarder) isOvertaken(fl *flight, now time.Duration) bool {
	e := f.cache.lookupState(fl.key)
	return fl.state == flightFailed && e.fallback == nil && now < e.expires
}
