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

	// fallbackTTL limits a positive answer that an earlier upstream might have given differently.
	fallbackTTL = 5 * time.Second

	maxRotated = 3 // glibc reads no further name servers
)

// turn is the time in which a flight of OrderListed waits for one upstream.
type turn struct {
	upstream *upstream // nil: all have had their turn, or the order is OrderFastest
	start    time.Duration
}

// turnLength returns how long an upstream may take. That is a little less than the host waits, so that the next
// upstream's answer still reaches a client with the same timeout.
func (f *Forwarder) turnLength() time.Duration {
	return min(f.options.timeout-f.options.timeout/25, f.cfg.Timeout-f.cfg.Timeout/4)
}

// isSkipped reports whether u has been asked, and has not replied to any query for a whole turn.
func (f *Forwarder) isSkipped(u *upstream, now time.Duration) bool {
	return u.quiet && now >= u.quietSince+f.turnLength()
}

// turnEnd returns when t ends. A turn is cut short once its upstream is skipped, so an outage delays queries only once.
func (f *Forwarder) turnEnd(t turn) time.Duration {
	u, end := t.upstream, t.start+f.turnLength()
	if !u.quiet {
		return end
	}

	probeEnd := t.start + max(u.hedgeDelay(), minProbeTurn)
	return min(end, max(u.quietSince+f.turnLength(), probeEnd))
}

// listedUpstreams returns the upstreams in the order in which fl asks them.
func (f *Forwarder) listedUpstreams(fl *flight) []*upstream {
	first := int(fl.rotation % uint64(min(len(f.upstreams), maxRotated)))
	if first == 0 {
		return f.upstreams
	}
	return slices.Concat(f.upstreams[first:], f.upstreams[:first])
}

// nextInOrder returns the first upstream that fl has not tried, or nil. Those that are skipped come last, unless they
// are due for a probe.
func (f *Forwarder) nextInOrder(fl *flight, now time.Duration) *upstream {
	var lastResort *upstream
	for _, u := range f.listedUpstreams(fl) {
		switch {
		case fl.triesTo(u) > 0:
		case !f.isSkipped(u, now):
			return u
		case now >= u.nextTurn:
			u.nextTurn = now + skippedProbeInterval
			return u
		case lastResort == nil:
			lastResort = u
		}
	}

	return lastResort
}

// pickInOrder returns the upstream whose turn it is, and begins the next turn if the last has ended. It returns nil
// once all upstreams have had their turn.
func (f *Forwarder) pickInOrder(fl *flight, now time.Duration) *upstream {
	u := fl.turn.upstream
	if u == nil || u.ctx.Err() != nil || now >= f.turnEnd(fl.turn) {
		fl.turn = turn{upstream: f.nextInOrder(fl, now), start: now}
	}
	return fl.turn.upstream
}

// endTurnOf ends the turn of an upstream that has failed fl.
func (fl *flight) endTurnOf(u *upstream) {
	if fl.turn.upstream == u {
		fl.turn = turn{}
	}
}

// probeSkipped sends a name that denier does not know to the earlier upstreams that fl has skipped, without waiting for
// them. An upstream that drops all but its own names would otherwise stay skipped while other names use up its probes.
func (f *Forwarder) probeSkipped(fl *flight, denier *upstream, now time.Duration) (send []*exchange) {
	for _, u := range f.listedUpstreams(fl) {
		if u == denier {
			break
		}
		if fl.triesTo(u) == 0 && !fl.flushed {
			send = append(send, f.startExchange(fl, u, now).send...)
		}
	}

	return send
}

// isFallback reports whether an answer from u stands in for that of an earlier upstream, which is down or has failed
// for the moment.
func (f *Forwarder) isFallback(fl *flight, u *upstream) bool {
	if f.cfg.Order != OrderListed {
		return false
	}

	for _, earlier := range f.listedUpstreams(fl) {
		if earlier == u {
			return false
		}
		if !slices.ContainsFunc(fl.tries, func(x *exchange) bool { return x.to == earlier && x.declined }) {
			return true
		}
	}

	return true
}
