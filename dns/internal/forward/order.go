package forward

import (
	"slices"
	"time"
)

// Order says which upstream is asked first.
type Order string

// The orders.
const (
	OrderListed  Order = "listed"  // one after the other, as a C library does
	OrderFastest Order = "fastest" // by latency, with hedging
)

const (
	skippedProbeInterval = time.Second            // between the queries that try an upstream that is skipped
	minProbeTurn         = 200 * time.Millisecond // how long such a query waits for it at least
	quietPeriod          = time.Second            // without a query, after which a skip has lapsed
	maxEvidenceAge       = 2 * time.Second        // for how long after it was sent an unanswered query confirms a skip

	// renewalLead is how long before its evidence is too old a flight asks again. It exceeds the longest short wait,
	// and is too short to add to the probes of steady queries.
	renewalLead = 500 * time.Millisecond

	maxRotated = 3 // glibc reads no further name servers
)

// turn is the time in which a flight of OrderListed waits for one upstream.
type turn struct {
	upstream *upstream // nil: all have had their turn, or the order is OrderFastest
	start    time.Duration
	least    time.Duration // the short wait, which is its length even if the upstream is down
}

// turnLength returns how long an upstream may take. That is a little less than the host waits, so that the next
// upstream's answer still reaches a client with the same timeout.
func (f *Forwarder) turnLength() time.Duration {
	return min(f.options.timeout-f.options.timeout/25, f.cfg.Timeout-f.cfg.Timeout/4)
}

// shortWait returns how long a query waits for u even if u is down.
func (f *Forwarder) shortWait(u *upstream) time.Duration {
	return min(max(u.hedgeDelay(), minProbeTurn), f.turnLength())
}

// isDown reports whether u has replied to nothing for a whole turn since fl's name, or two others, were sent to it.
func (f *Forwarder) isDown(fl *flight, u *upstream, now time.Duration) bool {
	since, ok := u.silence.since(fl.key)
	return ok && now >= since+f.turnLength()
}

// isSkipped reports whether u is down, and a recent query has confirmed it. Without one, u may be back unseen.
func (f *Forwarder) isSkipped(fl *flight, u *upstream, now time.Duration) bool {
	return f.isDown(fl, u, now) && now < u.silence.confirmedUntil
}

// turnEnd returns when t ends. A turn is cut short once its upstream is down, so an outage delays queries only once.
func (f *Forwarder) turnEnd(fl *flight, t turn) time.Duration {
	end := t.start + f.turnLength()
	since, ok := t.upstream.silence.since(fl.key)
	if !ok {
		return end
	}
	return min(end, max(since+f.turnLength(), t.start+t.least))
}

// listedUpstreams returns the upstreams in the order in which fl asks them.
func (f *Forwarder) listedUpstreams(fl *flight) []*upstream {
	first := int(fl.rotation % uint64(min(len(f.upstreams), maxRotated)))
	if first == 0 {
		return f.upstreams
	}
	return slices.Concat(f.upstreams[first:], f.upstreams[:first])
}

// nextTurn returns the turn of the first upstream that fl has not tried, if there is one. Those that are skipped come
// last, unless they are due for a probe.
func (f *Forwarder) nextTurn(fl *flight, now time.Duration) turn {
	var lastResort turn
	for _, u := range f.listedUpstreams(fl) {
		if fl.triesTo(u) > 0 {
			continue
		}

		// Queries come together after a pause, and one probe would let all the others pass an upstream that is back.
		s := &u.silence
		if now > s.wantedAt+quietPeriod {
			s.confirmedUntil = 0
		}
		s.wantedAt = now

		t := turn{upstream: u, start: now, least: f.shortWait(u)}
		switch {
		case !f.isDown(fl, u, now):
			return t
		case fl.isRecheck: // the stale answer needs new evidence against each upstream
			return t
		case now >= s.nextProbe || now >= s.confirmedUntil:
			s.nextProbe = now + skippedProbeInterval
			return t
		case lastResort.upstream == nil:
			lastResort = t
		}
	}

	return lastResort
}

// pickInOrder returns the upstream whose turn it is, and begins the next turn if the last has ended. It returns nil
// once all upstreams have had their turn.
func (f *Forwarder) pickInOrder(fl *flight, now time.Duration) *upstream {
	u := fl.turn.upstream
	if u == nil || u.ctx.Err() != nil || now >= f.turnEnd(fl, fl.turn) {
		fl.turn = f.nextTurn(fl, now)
	}
	return fl.turn.upstream
}

// endTurnOf ends the turn of an upstream that has failed fl.
func (fl *flight) endTurnOf(u *upstream) {
	if fl.turn.upstream == u {
		fl.turn = turn{}
	}
}

// evidenceEnd returns until when fl may assume that u does not serve it. The evidence is a skip, and the tries that
// have failed or were sent by sentBy.
func (f *Forwarder) evidenceEnd(fl *flight, u *upstream, sentBy, now time.Duration) time.Duration {
	end := fl.start
	if f.isSkipped(fl, u, now) {
		end = u.silence.confirmedUntil
	}

	for _, x := range fl.tries {
		if x.to == u && (x.done || x.sent <= sentBy) {
			end = max(end, x.sent+maxEvidenceAge)
		}
	}
	return end
}

// askPassedUpstreams renews the evidence against the upstreams that fl has passed, and schedules fl. One of them may
// return while fl waits for a later one, and clients that ask after that share the result of fl.
func (f *Forwarder) askPassedUpstreams(fl *flight, now time.Duration) (send []*exchange) {
	retryAt, dueAt := fl.retryAt, fl.start+f.cfg.Timeout
	for _, u := range f.listedUpstreams(fl) {
		if f.cfg.Order != OrderListed || u == fl.turn.upstream {
			break
		}
		if fl.isDeclinedBy(u) {
			continue
		}

		if now >= f.evidenceEnd(fl, u, now, now)-renewalLead {
			send = append(send, f.startExchange(fl, u, now).send...)
		}
		dueAt = min(dueAt, f.evidenceEnd(fl, u, now, now)-renewalLead)
	}

	fl.retryAt = retryAt // these tries postpone no other
	f.scheduleOpenFlight(fl, now)
	f.timeline.scheduleFlight(fl, min(fl.dueAt, dueAt))
	return send
}

// probeSkipped sends fl's question to the upstreams before later that fl has skipped, without waiting for them.
func (f *Forwarder) probeSkipped(fl *flight, later *upstream, now time.Duration) (send []*exchange) {
	for _, u := range f.listedUpstreams(fl) {
		if u == later {
			break
		}
		if fl.triesTo(u) == 0 && !fl.flushed {
			send = append(send, f.startExchange(fl, u, now).send...)
		}
	}

	return send
}
