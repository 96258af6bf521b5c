package forward

import (
	"context"
	"slices"
	"sync"
	"time"
)

// Forwarder forwards queries to upstreams and caches the answers. Its methods are safe for concurrent use.
type Forwarder struct {
	cfg   Config
	start time.Time
	cache *cache

	ctx  context.Context // ends with Close
	stop context.CancelFunc
	work sync.WaitGroup

	// mu guards the fields below, and all flights, exchanges, connections and upstreams. Cache hits do not take it.
	mu         sync.Mutex
	closed     bool
	upstreams  []*upstream // never empty
	options    stubOptions
	loopProbes map[string]loopProbe // by the first label of their names
	conns      map[*upstreamConn]struct{}
	flights    map[string]*flight // open flights by key, unless they began before a flush
	running    int                // number of open and lingering flights
	waiting    int                // number of waiting callers
	timeline   timeline           // open and lingering flights
	stats      Stats
}

// New starts a Forwarder. It does not wait for the upstreams, and succeeds even if they are unreachable.
func New(cfg Config) (*Forwarder, error) {
	if err := cfg.defaultAndValidate(); err != nil {
		return nil, err
	}

	file := resolvConf{cfg: &cfg, options: defaultStubOptions}
	addrs, err := file.readUpstreams()
	if err != nil {
		return nil, err
	}

	f := &Forwarder{
		cfg: cfg, start: time.Now(), cache: newAnswerCache(cfg.CacheBytes, cfg.MaxStale, cfg.Prefetch),
		conns: map[*upstreamConn]struct{}{}, flights: map[string]*flight{}, loopProbes: map[string]loopProbe{},
	}
	f.options = file.options
	f.ctx, f.stop = context.WithCancel(context.Background())
	f.timeline = timeline{timer: time.NewTimer(time.Hour), now: f.sinceStart}
	f.work.Go(f.runTimeline)
	f.setUpstreams(addrs)
	if cfg.ResolvConf != "" {
		f.work.Go(func() { f.followResolvConf(&file) })
	}

	return f, nil
}

// sinceStart is the time since New.
func (f *Forwarder) sinceStart() time.Duration { return time.Since(f.start) }

// Lookup appends the answer to q to dst if it is cached. It allocates only to grow dst or to start a prefetch.
func (f *Forwarder) Lookup(dst []byte, q Question) ([]byte, bool) {
	var space [maxKey]byte
	key := q.appendKey(space[:0])
	now := f.sinceStart()

	reply, ok, prefetch := f.cache.lookupAnswer(dst, key, now)
	if !ok && f.cfg.Order == OrderListed {
		reply, ok, prefetch = f.repeatStale(dst, key, now)
	}

	if prefetch {
		f.startOrJoinFlight(key, nil)
	}
	return reply, ok
}

// FlushCache removes all answers from the cache, and keeps those of the flights in progress out of it.
func (f *Forwarder) FlushCache() {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.flushCacheLocked()
}

func (f *Forwarder) flushCacheLocked() {
	for _, fl := range f.timeline.flights {
		fl.flushed = true
	}
	clear(f.flights)
	f.cache.removeAll()
}

// replyBuffers have room for most replies and for what callbacks append.
var replyBuffers = sync.Pool{New: func() any { b := make([]byte, 0, 2048); return &b }}

// Resolve calls done exactly once with the answer to q, and never blocks. done is called before Resolve returns if the
// answer is cached, or if the Forwarder or the upstream is overloaded. Otherwise it is called from a goroutine of the
// Forwarder, which it must not block. done may call Resolve.
//
// The reply is a complete message with RD set, the question in lower case, and no OPT record; the caller must set its
// ID. done may modify it and append to it until it returns. It may be longer than the client accepts: see [Truncate].
func (f *Forwarder) Resolve(q Question, done func(reply []byte)) {
	buf := replyBuffers.Get().(*[]byte)
	reply, ok := f.Lookup((*buf)[:0], q)
	if ok {
		done(reply)
	}

	*buf = reply
	replyBuffers.Put(buf)
	if !ok {
		f.startOrJoinFlight(q.appendKey(nil), done)
	}
}

// startOrJoinFlight adds done to the flight for key, starting one if needed. done is nil for a prefetch.
func (f *Forwarder) startOrJoinFlight(key []byte, done func([]byte)) {
	f.mu.Lock()
	now := f.sinceStart()
	if p, ok := f.loopProbes[string(firstLabel(key))]; ok && done != nil {
		f.mu.Unlock()
		f.breakLoop(p)
		done(buildFailure(key, rcodeServFail))
		return
	}

	var fl *flight
	var isJoined bool
	if !f.closed && f.waiting < f.cfg.MaxInFlight {
		fl, isJoined = f.flights[string(key)]
		if !isJoined {
			fl = f.startFlight(key, now)
		}
	}

	if fl == nil {
		f.stats.Refused++
		mayBeStale := f.mayServeStale(&flight{key: key}, now)
		f.mu.Unlock()
		f.shedQuery(key, now, mayBeStale, done)
		return
	}

	var send []*exchange
	if !isJoined {
		send = append(slices.Clip(fl.tries), f.checkHealth(fl, now)...)
	} else if done != nil {
		f.stats.Joined++
	}

	if done != nil {
		fl.waiters = append(fl.waiters, done)
		f.waiting++
	}
	f.mu.Unlock()

	f.runEffects(effects{send: send})
}

// shedQuery answers with a stale entry or SERVFAIL, without querying an upstream.
func (f *Forwarder) shedQuery(key []byte, now time.Duration, mayBeStale bool, done func([]byte)) {
	if done == nil {
		return
	}

	if mayBeStale {
		if reply, ok := f.cache.lookupStale(nil, key, now, 0); ok {
			done(reply)
			return
		}
	}
	done(buildFailure(key, rcodeServFail))
}

// runEffects must be called without the lock.
func (f *Forwarder) runEffects(e effects) {
	for _, x := range e.send {
		f.sendExchange(x)
	}

	if len(e.waiters) == 0 {
		return
	}

	buf := replyBuffers.Get().(*[]byte)
	for _, done := range e.waiters {
		*buf = append((*buf)[:0], e.reply...)
		done(*buf)
	}

	replyBuffers.Put(buf)
}

func (f *Forwarder) sendExchange(x *exchange) {
	sent := false
	if x.tcp != nil {
		sent = x.tcp.enqueueQuery(x)
	} else if x.conn != nil {
		sent = x.conn.sendPacket(x.query)
	}
	if !sent {
		f.failExchange(x)
	}
}

// receiveReply handles a message that arrived on uc. A message that matches no pending query is ignored, because the
// genuine reply may still arrive (RFC 5452, section 9.1).
func (f *Forwarder) receiveReply(uc *upstreamConn, msg []byte, r *reply) {
	wellFormed := r.parse(msg)
	f.mu.Lock()
	now := f.sinceStart()

	var x *exchange
	if wellFormed {
		x = uc.pending[r.messageID()]
	}
	if wellFormed && x == nil {
		uc.to.backlog.noteAbandonedReply(now)
	}

	if x == nil || !echoesQuestion(r.question, x.query, false) {
		f.stats.Ignored++
		f.mu.Unlock()
		return
	}

	if f.cfg.RandomCase && x.tcp == nil && !echoesQuestion(r.question, x.query, true) {
		r.truncated, r.partial = true, false // possibly spoofed: retry over TCP
	}

	x.to.backlog.noteReply(x, now)
	uc.replied, uc.awaitingReply = true, false
	x.to.silence = silence{repliedAt: now}
	if x.tcp == nil || f.cfg.onlyTCP() {
		x.to.observeRTT(now - x.sent)
	}

	if !r.isFailure() || r.truncated {
		x.to.noteAnswer(now)
		x.noteEDNSSupport(now)
		if x.flight.state != flightAnswered { // not a question of the forwarder's own
			x.to.lastAnswered = x.flight.key
		}
	}

	f.closeExchange(x)
	e := f.processReply(x, r, now)
	f.mu.Unlock()

	f.runEffects(e)
}

// failExchange is called when x cannot be answered, because its connection failed or it has none.
func (f *Forwarder) failExchange(x *exchange) {
	f.mu.Lock()
	if x.done {
		f.mu.Unlock()
		return
	}
	f.closeExchange(x)

	now := f.sinceStart()
	if x.tcp == nil || x.flight.useTCP { // otherwise TCP was only tried beside UDP
		x.flight.endTurnOf(x.to)

		wasSent := x.tcp != nil || x.conn != nil
		if wasSent && now < x.sent+minProbeTurn {
			f.noteClosedPort(x, now)
		}
	}

	e := f.failOver(x.flight, now)
	f.mu.Unlock()
	f.runEffects(e)
}

// sleepUnlessDone returns false if ctx ends before d has passed.
func sleepUnlessDone(ctx context.Context, d time.Duration) bool {
	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-t.C:
		return true
	case <-ctx.Done():
		return false
	}
}

// Close answers all waiting callers with SERVFAIL. No goroutine or socket is left when it returns. Cached answers are
// still served afterwards. Close must not be called from a callback of Resolve.
func (f *Forwarder) Close() error {
	f.mu.Lock()
	f.closed = true
	for uc := range f.conns {
		uc.conn.Close()
	}
	f.mu.Unlock()
	f.stop()
	f.work.Wait()

	f.mu.Lock()
	var left []effects
	for f.timeline.Len() > 0 {
		fl := f.timeline.flights[0]
		if fl.state == flightOpen {
			left = append(left, f.finishFlight(fl, flightFailed, buildFailure(fl.key, rcodeServFail)))
		} else {
			f.releaseFlight(fl)
		}
	}

	f.timeline.timer.Stop()
	f.mu.Unlock()
	for _, e := range left {
		f.runEffects(e)
	}

	return nil
}
