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
	quietPeriod          = time.Second            // without a query, after which a skipped upstream may be back unseen

	// fallbackTTL limits a positive answer that an earlier upstream might have given differently.
	fallbackTTL = 5 * time.Second

	maxRotated = 3 // glibc reads no further name servers
)

// turn is the time in which a flight of OrderListed waits for one upstream.
type turn struct {
	upstream *upstream // nil: all have had their turn, or the order is OrderFastest
	start    time.Duration
	least    time.Duration // its length even if the upstream is skipped
}

// denial is an NXDOMAIN or NODATA that a skipped upstream may still overrule.
type denial struct {
	exchange *exchange
	reply    reply
}

// turnLength returns how long an upstream may take. That is a little less than the host waits, so that the next
// upstream's answer still reaches a client with the same timeout.
func (f *Forwarder) turnLength() time.Duration {
	return min(f.options.timeout-f.options.timeout/25, f.cfg.Timeout-f.cfg.Timeout/4)
}

// isSkipped reports whether u has replied to nothing, although fl's name, or two others, have waited for a whole turn.
func (f *Forwarder) isSkipped(fl *flight, u *upstream, now time.Duration) bool {
	since, ok := u.silence.since(fl.key)
	return ok && now >= since+f.turnLength()
}

// turnEnd returns when t ends. A turn is cut short once its upstream is skipped, so an outage delays queries only once.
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
// last, unless they are due for a probe or a quiet period has just ended.
func (f *Forwarder) nextTurn(fl *flight, now time.Duration) turn {
	var lastResort turn
	listed := f.listedUpstreams(fl)
	for i, u := range listed {
		if fl.triesTo(u) > 0 {
			continue
		}

		s := &u.silence
		if now > s.wantedAt+quietPeriod {
			s.graceUntil = now + minProbeTurn
		}
		s.wantedAt = now

		t := turn{upstream: u, start: now, least: max(u.hedgeDelay(), minProbeTurn)}
		switch {
		case !f.isSkipped(fl, u, now):
			return t
		case now >= s.nextProbe:
			s.nextProbe = now + skippedProbeInterval
			return t
		case now < s.graceUntil: // the probe is still under way
			t.least = minProbeTurn
			if i < len(listed)-1 { // the next upstream is asked too, since a positive answer need not wait
				fl.graceTurns = append(fl.graceTurns, t)
				t.least = 0
			}
			return t
		case lastResort.upstream == nil:
			lastResort = t
		}
	}

	if lastResort.upstream == nil {
		return f.openGraceTurn(fl, nil, now)
	}
	return lastResort
}

// openGraceTurn returns the first of fl's grace turns that has not ended, if there is one. Only the upstreams that are
// listed before denier count, or all if it is nil.
func (f *Forwarder) openGraceTurn(fl *flight, denier *upstream, now time.Duration) turn {
	for _, u := range f.listedUpstreams(fl) {
		if u == denier {
			break
		}
		for _, t := range fl.graceTurns {
			if t.upstream == u && now < min(f.turnEnd(fl, t), fl.start+f.cfg.Timeout) {
				return t
			}
		}
	}

	return turn{}
}

// holdDenial keeps the negative answer r to x while an earlier upstream has a grace turn.
func (f *Forwarder) holdDenial(x *exchange, r *reply, now time.Duration) effects {
	d := &denial{exchange: x, reply: *r}
	d.reply.msg, d.reply.ttls = slices.Clone(r.msg), slices.Clone(r.ttls) // the reader reuses them
	d.reply.question = d.reply.msg[headerLen:][:len(r.question)]

	x.flight.denial = d
	return f.awaitOrDeny(x.flight, now)
}

// awaitOrDeny makes fl wait for an open grace turn, or else finishes it with the denial that it holds.
func (f *Forwarder) awaitOrDeny(fl *flight, now time.Duration) effects {
	fl.turn = f.openGraceTurn(fl, fl.denial.exchange.to, now)
	if fl.turn.upstream == nil {
		return f.acceptAnswer(fl.denial.exchange, &fl.denial.reply, now)
	}

	fl.retryAt = min(fl.retryAt, f.turnEnd(fl, fl.turn))
	f.scheduleOpenFlight(fl, now)
	return effects{}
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
	fl.graceTurns = slices.DeleteFunc(fl.graceTurns, func(t turn) bool { return t.upstream == u })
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
