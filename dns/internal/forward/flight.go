package forward

import (
	"cmp"
	"slices"
	"time"
)

const (
	maxTries   = 10                      // exchanges after which a flight only waits, unless a turn is left
	retryDelay = 250 * time.Millisecond  // delay before a new round once all upstreams were tried; doubles each round
	staleDelay = 1800 * time.Millisecond // when callers get a stale answer, if there is one (RFC 8767, section 5)
	udpTries   = 3                       // unanswered tries at one upstream after which TCP is tried once
)

// flight is the resolution of one question, shared by all callers that ask it. It lingers after its end while replies
// are outstanding, because a late reply is worth caching and shows how slow its upstream is. The Forwarder's lock
// guards it.
type flight struct {
	key            []byte
	start          time.Duration
	waiters        []func([]byte)
	tries          []*exchange
	outstanding    int // number of tries that are not done
	state          flightState
	useTCP         bool   // by configuration, or because a UDP reply was truncated
	truncatedReply []byte // that reply, as a fallback if TCP is blocked
	lameReply      []byte // an empty reply, as a fallback if the other upstreams fail
	isHealthCheck  bool   // it was started by checkHealth
	isRecheck      bool   // its answer was served stale lately, and is again in place of a retry
	loopProbed     bool   // probeForLoops has looked at it
	rcode          byte   // of the last error reply; 0: none
	flushed        bool   // it began before the cache was flushed, so it is neither joined nor cached

	turn     turn
	rotation uint64 // selects the upstream that has the first turn

	retryAt time.Duration // time of its next try
	dueAt   time.Duration // time of its next retry, timeout or release
	index   int           // in the timeline; negative if not in it
}

type flightState uint8

const (
	flightOpen     flightState = iota
	flightFailed               // callers got a failure or a stale answer
	flightAnswered             // by an upstream
)

// effects are the sends and callbacks that a state change causes. They run after the lock is released.
type effects struct {
	send    []*exchange
	waiters []func([]byte)
	reply   []byte
}

// startFlight queries the best upstream. With OrderFastest, an upstream that is due for a probe is queried in parallel,
// so that no caller waits for one that may be dead. It returns nil if there is no capacity for another flight.
func (f *Forwarder) startFlight(key []byte, now time.Duration) *flight {
	if f.running >= f.cfg.MaxInFlight {
		return nil
	}

	fl := &flight{key: slices.Clone(key), start: now, index: -1, useTCP: f.cfg.onlyTCP()}
	if f.options.useTCP {
		fl.useTCP = true
	}
	if f.options.rotate {
		fl.rotation = f.stats.Asked + f.stats.Refused + 1
	}

	fl.isRecheck = f.cfg.Order == OrderListed && f.wasServedStale(key, now)

	best := f.pickUpstream(fl, now)
	if best.backlog.isFull(now) {
		return nil
	}

	f.flights[string(key)] = fl
	f.running++
	f.stats.Asked++

	for _, u := range f.upstreams {
		if f.cfg.Order == OrderFastest && u != best && now >= u.nextProbe {
			f.startExchange(fl, u, now)
			break
		}
	}

	f.startExchange(fl, best, now)
	return fl
}

// pickUpstream returns the upstream whose turn it is, or else the best of those that fl has tried least often.
func (f *Forwarder) pickUpstream(fl *flight, now time.Duration) *upstream {
	if f.cfg.Order == OrderListed {
		if u := f.pickInOrder(fl, now); u != nil {
			return u
		}
	}

	best := f.upstreams[0]
	for _, u := range f.upstreams[1:] {
		if a, b := fl.triesTo(u), fl.triesTo(best); a < b || a == b && u.preferredOver(best, now) {
			best = u
		}
	}
	return best
}

func (fl *flight) triesTo(u *upstream) int {
	n := 0
	for _, x := range fl.tries {
		if x.to == u {
			n++
		}
	}
	return n
}

func (fl *flight) isDeclinedBy(u *upstream) bool {
	return slices.ContainsFunc(fl.tries, func(x *exchange) bool { return x.to == u && x.declined })
}

// unansweredTries returns the number of tries at u that still wait for a reply.
func (fl *flight) unansweredTries(u *upstream) int {
	n := 0
	for _, x := range fl.tries {
		if x.to == u && !x.done {
			n++
		}
	}
	return n
}

// startExchange adds an exchange with u, and schedules the next try.
func (f *Forwarder) startExchange(fl *flight, u *upstream, now time.Duration) effects {
	x := &exchange{flight: fl, to: u, sent: now, noEDNS: fl.omitsEDNS(u, now)}
	switch {
	case fl.useTCP && fl.isHealthCheck: // it must not wait behind the names that are late
		x.assignTCP(u.spareTCP)
	case fl.useTCP:
		x.assignTCP(u.pickTCPClient(fl))
	}

	// A reply that is too long for UDP looks like silence where fragments are dropped.
	isPassed := fl.turn.upstream != nil && fl.turn.upstream != u
	if !fl.useTCP && !isPassed && fl.triesTo(u) == udpTries && fl.unansweredTries(u) == udpTries {
		x.assignTCP(u.spareTCP)
	}

	x.query = buildUpstreamQuery(fl.key, x.noEDNS, f.cfg.RandomCase)
	fl.tries = append(fl.tries, x)
	fl.outstanding++
	u.noteQuery(now)
	u.backlog.noteQuery(x)

	wait := u.hedgeDelay()
	if x.tcp != nil {
		wait *= 2 // connecting takes another round trip
	} else if uc := u.pickSocket(); uc != nil {
		uc.registerExchange(x)
	}

	switch rounds := len(fl.tries) / len(f.upstreams); {
	case fl.isRecheck && fl.triesTo(u) == 1:
		wait = f.shortWait(u)
	case fl.turn.upstream != nil:
		wait = max(wait, retryDelay<<min(fl.triesTo(u)-1, maxTries))
		wait = min(wait, maxEvidenceAge, f.turnEnd(fl, fl.turn)-now) // no turn ends on old evidence
	case len(fl.tries) >= maxTries:
		wait = f.cfg.Timeout
	case rounds > 0:
		wait = max(wait, retryDelay<<(rounds-1))
	}

	fl.retryAt = now + wait
	f.scheduleOpenFlight(fl, now)
	return effects{send: fl.tries[len(fl.tries)-1:]}
}

// scheduleOpenFlight makes fl due for its next try, a stale answer or its timeout, whichever comes first.
func (f *Forwarder) scheduleOpenFlight(fl *flight, now time.Duration) {
	at := min(fl.retryAt, fl.start+f.cfg.Timeout)
	if now < fl.start+staleDelay {
		at = min(at, fl.start+staleDelay)
	}
	f.timeline.scheduleFlight(fl, at)
}

// processReply advances the flight of x after a reply.
func (f *Forwarder) processReply(x *exchange, r *reply, now time.Duration) effects {
	fl := x.flight
	switch {
	case fl.state == flightAnswered: // a second answer
	case r.lame && !r.truncated && f.hasAlternative(x, now): // C libraries ask the next server too
		x.declined = true
		fl.noteLameReply(r)
	case !r.isFailure():
		if x.noEDNS && fl.wantsDNSSEC() { // it lacks the signatures, which a later query may get
			r.ttl = min(r.ttl, uint32(ednsMemory/time.Second))
		}
		return f.acceptAnswer(x, r, now)
	case fl.state == flightFailed:
	case r.truncated && x.tcp == nil:
		fl.useTCP = true
		if r.partial {
			copy(r.question, fl.key)
			fl.truncatedReply = slices.Clone(r.msg)
		}
		return f.startExchange(fl, x.to, now)
	case x.mayHaveRejectedEDNS(r):
		x.avoidEDNS = true
		return f.startExchange(fl, x.to, now)
	default:
		fl.rcode = rcodeServFail
		if r.rcode > 0 && r.rcode < 16 {
			fl.rcode = byte(r.rcode)
		}
		x.declined = r.rcode == rcodeRefused || r.isReferral()
	}

	fl.endTurnOf(x.to)
	return f.failOver(fl, now)
}

// hasAlternative reports whether another upstream than that of x may still answer its flight.
func (f *Forwarder) hasAlternative(x *exchange, now time.Duration) bool {
	fl := x.flight
	return fl.state == flightOpen && slices.ContainsFunc(f.upstreams, func(u *upstream) bool {
		return u != x.to && (fl.triesTo(u) == 0 || fl.unansweredTries(u) > 0 && !u.isSilent(now))
	})
}

// noteLameReply keeps r in case no upstream has a better reply: some simple servers mean it as a negative answer.
func (fl *flight) noteLameReply(r *reply) {
	fl.rcode = rcodeServFail
	if !r.isReferral() && fl.lameReply == nil {
		copy(r.question, fl.key)
		fl.lameReply = slices.Clone(r.msg)
	}
}

// acceptAnswer caches the answer to x and finishes its flight with it.
func (f *Forwarder) acceptAnswer(x *exchange, r *reply, now time.Duration) effects {
	fl := x.flight
	mark := f.newFallback(fl, x.to, now)
	isFallback := mark != nil

	copy(r.question, fl.key)
	seconds, cacheable := r.cacheTTL()
	ttl := time.Duration(seconds) * time.Second
	if cacheable {
		ttl = min(max(ttl, f.cfg.MinTTL), f.maxTTL(r, isFallback))
		setTTLs(r.msg, r.ttls, uint32(ttl/time.Second))
	}

	switch {
	case fl.flushed:
	case isFallback && f.isOvertaken(fl, now): // a late reply must not hide the answer of an upstream that is back
	case isFallback && !r.isPositive(): // which must not come back as a stale answer
		f.cache.storeFailure(fl.key, r.msg, now)
	case isFallback:
		f.cache.storeFallback(fl.key, r.msg, r.ttls, ttl, mark)
	default:
		f.cache.storeAnswer(fl.key, r.msg, r.ttls, ttl, now)
	}

	// An upstream that drops all but its own names would stay skipped while other names use up its probes.
	var probes []*exchange
	if isFallback && r.rcode == rcodeNXDomain && fl.state == flightOpen {
		probes = f.probeSkipped(fl, x.to, now)
	}

	e := f.finishFlight(fl, flightAnswered, r.msg)
	e.send = probes
	return e
}

// maxTTL returns the longest time for which the cache and clients may keep r.
func (f *Forwarder) maxTTL(r *reply, isFallback bool) time.Duration {
	switch {
	case r.isPositive() && isFallback:
		return min(f.cfg.MaxTTL, fallbackTTL)
	case r.isPositive():
		return f.cfg.MaxTTL
	case isFallback:
		return failureTTL
	}
	return f.cfg.MaxNegativeTTL
}

// failOver continues after a failed exchange: it tries a new upstream, waits for outstanding replies, or gives up. If
// no upstream was reached at all, the scheduled retry stays, because an upstream that is restarting will be back soon.
func (f *Forwarder) failOver(fl *flight, now time.Duration) effects {
	if fl.state != flightOpen {
		f.lingerOrRelease(fl)
		return effects{}
	}

	if u := f.pickUpstream(fl, now); fl.triesTo(u) == 0 && !f.closed {
		return f.startExchange(fl, u, now)
	}

	isAwaited := func(x *exchange) bool { return !x.done && !x.to.isSilent(now) }
	if fl.turn.upstream != nil || slices.ContainsFunc(fl.tries, isAwaited) {
		return effects{}
	}

	return f.finishStaleOrFail(fl, now, fl.rcode != 0 || fl.truncatedReply != nil)
}

// finishStaleOrFail finishes fl with a stale answer. If there is none and must is set, it uses the truncated reply, a
// lame one or an error.
func (f *Forwarder) finishStaleOrFail(fl *flight, now time.Duration, must bool) effects {
	reply, ok := f.lookupStale(fl, now)
	if !ok && !must {
		return effects{}
	}

	if !ok {
		reply = fl.truncatedReply
		if reply == nil {
			reply = fl.lameReply
		}
		if reply == nil {
			reply = buildFailure(fl.key, cmp.Or(fl.rcode, rcodeServFail))
			f.stats.Failed++
		}
		if !fl.flushed {
			f.cache.storeFailure(fl.key, reply, now)
		}
	}

	return f.finishFlight(fl, flightFailed, reply)
}

func (f *Forwarder) finishFlight(fl *flight, s flightState, reply []byte) effects {
	if fl.state == flightOpen && !fl.flushed {
		delete(f.flights, string(fl.key))
	}
	f.waiting -= len(fl.waiters)
	e := effects{waiters: fl.waiters, reply: reply}
	fl.state, fl.waiters = s, nil
	f.lingerOrRelease(fl)
	return e
}

// lingerOrRelease keeps a finished flight for late replies, unless none is outstanding or its slot is needed.
func (f *Forwarder) lingerOrRelease(fl *flight) {
	if fl.outstanding > 0 && f.running <= f.cfg.MaxInFlight/2 && !f.closed {
		f.timeline.scheduleFlight(fl, fl.start+f.cfg.Timeout+min(f.cfg.Timeout, staleDelay))
		return
	}
	f.releaseFlight(fl)
}

// releaseFlight removes fl and abandons its outstanding exchanges.
func (f *Forwarder) releaseFlight(fl *flight) {
	for _, x := range fl.tries {
		f.closeExchange(x)
	}
	f.timeline.removeFlight(fl)
	delete(f.loopProbes, string(firstLabel(fl.key)))
	f.running--
}

// advanceDueFlight releases, times out or retries a flight whose time has come.
func (f *Forwarder) advanceDueFlight(fl *flight, now time.Duration) effects {
	if fl.state != flightOpen {
		f.releaseFlight(fl)
		return effects{}
	}

	fl.noteSilence(now)

	switch {
	case now >= fl.start+f.cfg.Timeout:
		return f.finishStaleOrFail(fl, now, true)
	case now >= fl.start+staleDelay:
		// Waiting longer is pointless if every try has failed, and not worth it if a part of the answer is at hand.
		// Nor may names that get no answer take all the room.
		crowded := f.waiting > f.cfg.MaxInFlight/2
		e := f.finishStaleOrFail(fl, now, fl.outstanding == 0 || fl.truncatedReply != nil || crowded)
		if fl.state != flightOpen {
			return e
		}
	}

	var e effects
	if now >= fl.retryAt {
		e = f.retryFlight(fl, now)
		if fl.state != flightOpen {
			return e
		}
	}

	e.send = append(e.send, f.askPassedUpstreams(fl, now)...)
	return e
}

// retryFlight starts the next try of fl. A recheck gets the stale answer instead of asking an upstream twice.
func (f *Forwarder) retryFlight(fl *flight, now time.Duration) effects {
	u := f.pickUpstream(fl, now)
	if fl.isRecheck && fl.triesTo(u) > 0 {
		if e := f.finishStaleOrFail(fl, now, false); fl.state != flightOpen {
			return e
		}
	}

	probes := f.probeForLoops(fl, now)
	isAdmitted, isCharged := fl.admitRetry(u, now)
	if !isAdmitted {
		f.postponeRetry(fl, now)
		return effects{send: probes}
	}

	retry := f.startExchange(fl, u, now).send
	retry[0].isCharged = isCharged
	return effects{send: slices.Concat(probes, retry, f.checkHealth(fl, now))}
}

// postponeRetry doubles the time since the last try of fl, but not beyond the end of its turn.
func (f *Forwarder) postponeRetry(fl *flight, now time.Duration) {
	wait := max(now-fl.tries[len(fl.tries)-1].sent, minHedgeDelay)
	if fl.turn.upstream != nil {
		wait = min(wait, maxEvidenceAge, f.turnEnd(fl, fl.turn)-now)
	}

	fl.retryAt = now + wait
	f.scheduleOpenFlight(fl, now)
}

// closeExchange ends x. Later replies to it are ignored.
func (f *Forwarder) closeExchange(x *exchange) {
	if x.done {
		return
	}
	x.done = true
	x.flight.outstanding--

	if x.tcp != nil {
		x.tcp.outstanding--
	}
	if x.conn != nil {
		delete(x.conn.pending, x.id)
	}
}
