package dns

import (
	"bytes"
	"context"
	"encoding/binary"
	"net/netip"
	"slices"
	"time"

	"github.com/clusterparts/clusterparts/dns/internal/forward"
	mdns "github.com/miekg/dns"
)

// asyncSource is a source whose answers may take time. Its replies are complete messages without an OPT record. Their
// ID and the case of their question do not matter; their flags, except RD and CD, are passed on to the client.
type asyncSource interface {
	Source

	// lookupCached appends the reply to dst if it is available immediately.
	lookupCached(dst []byte, q question) ([]byte, bool)

	// resolveAsync calls done once, from any goroutine, with the reply or with nil on failure. done owns the reply
	// until it returns. The call may be omitted if the server is stopping.
	resolveAsync(s *Server, q question, done func(reply []byte))
}

// question is a query to an asyncSource. Its class is IN.
type question struct {
	name   []byte // in wire format, uncompressed, in the client's case
	qtype  uint16
	do, cd bool // the DNSSEC OK and Checking Disabled bits
	client netip.AddrPort
	router *suffixTable[Source] // the routes that led to the source
}

func (q *query) asyncQuestion() question {
	name := q.request[headerLen : q.end-4]
	if q.alias != nil {
		name = q.target
	}
	return question{name: name, qtype: q.qtype, do: q.do, cd: binary.BigEndian.Uint16(q.request[2:])&flagChecking != 0}
}

// maxPending limits the number of pending queries. Further ones get SERVFAIL immediately, so that clients try another
// server.
const maxPending = 10_000

// pendingQuery is a request that is answered outside its batch.
type pendingQuery struct {
	query
	s      *Server
	router *suffixTable[Source] // the routes that the request took
	from   netip.AddrPort
	tcp    bool
	limit  int                // maximum size of the reply
	send   func(reply []byte) // must not retain reply
}

// deferReply arranges for w's last request to be answered later: after its fetch, when its source has replied or, if
// reply is not nil, when the hook releases it.
func (s *Server) deferReply(w *worker, reply []byte, from netip.AddrPort, tcp bool, send func(reply []byte)) {
	l := &pendingQuery{query: *w.q, s: s, from: from, tcp: tcp, limit: w.replyLimit(w.q.size, tcp), send: send}
	l.request, l.name = bytes.Clone(l.request), bytes.Clone(l.name)
	l.router = w.router

	fetches := w.fetches
	w.fetches = queryFetches{}
	switch {
	case s.waiting.Add(1) > maxPending, w.tooLate:
		l.sendReply(nil)
	case fetches.pending != nil:
		l.deferUntilFetched(fetches)
	case reply != nil:
		s.hook.holdAnswer(l, reply)
	default:
		q := l.asyncQuestion()
		q.client, q.router = from, l.router

		source := w.pendingSource
		source.resolveAsync(s, q, func(reply []byte) {
			if l.needsRerouting(source, reply) {
				l.reroute()
				return
			}

			reply = relayReply(&l.query, reply, l.limit, s.maxUDP)
			if s.hook.appliesTo(&l.query, reply) {
				s.hook.holdAnswer(l, reply)
			} else {
				l.sendReply(reply)
			}
		})
	}
}

// parseAgain returns a new worker whose last request is that of l.
func (l *pendingQuery) parseAgain() *worker {
	w := l.s.newWorker(&l.s.deferredCounters)
	w.q = &query{rerouteUntil: l.rerouteUntil}
	w.parseRequest(w.q, l.request)
	return w
}

// sendOrDeferAgain ends l with the reply that the worker of parseAgain has built.
func (l *pendingQuery) sendOrDeferAgain(w *worker, reply []byte) {
	if !w.mustDefer(reply) {
		l.sendReply(reply)
		return
	}

	l.s.deferReply(w, reply, l.from, l.tcp, l.send)
	l.s.waiting.Add(-1) // deferReply has counted it again
}

// sendReply sends reply, or SERVFAIL if it is nil.
func (l *pendingQuery) sendReply(reply []byte) {
	s := l.s
	defer s.waiting.Add(-1) // only now may Shutdown close the socket
	if !s.tryAddWork() {
		return
	}
	defer s.work.Done()

	if reply == nil {
		reply = relayReply(&l.query, nil, l.limit, s.maxUDP)
	}

	s.recordResponse(&s.deferredCounters, l.from, l.tcp, reply)
	if !l.tcp {
		reply = s.applyRateLimit(&s.deferredCounters, l.from.Addr(), l.edns, reply, time.Now())
	}
	if reply != nil {
		l.send(reply)
	}
}

// relayReply converts an asyncSource's reply into the reply to q, in place.
func relayReply(q *query, reply []byte, limit, maxUDP int) []byte {
	if q.alias != nil {
		return completeCNAME(q, reply, limit, maxUDP)
	}

	var p replyWriter
	if len(reply) < q.end {
		p.beginReply(q, nil, limit, maxUDP)
		p.flags = flagAvailable | mdns.RcodeServerFailure
		return p.finishReply()
	}

	if q.edns {
		limit -= optLen
	}

	reply = forward.Truncate(reply, limit)
	p = replyWriter{
		q:      q,
		out:    reply,
		maxUDP: maxUDP,
		flags: binary.BigEndian.Uint16(reply[2:]) & (flagAuthoritative | flagTruncated | flagAvailable |
			flagAuthentic | 0xf),
	}
	if !q.do && q.request[3]&flagAuthentic == 0 { // the client did not ask for AD (RFC 6840, section 5.8)
		p.flags &^= flagAuthentic
	}

	for i := range p.counts {
		p.counts[i] = binary.BigEndian.Uint16(reply[6+2*i:])
	}

	copy(reply, q.request[:q.end])
	return p.finishReply()
}

// completeCNAME builds the reply to q from its CNAME chain and an asyncSource's reply for the target.
func completeCNAME(q *query, reply []byte, limit, maxUDP int) []byte {
	var rest mdns.Msg
	if len(reply) == 0 || rest.Unpack(reply) != nil {
		rest = mdns.Msg{MsgHdr: mdns.MsgHdr{RecursionAvailable: true, Rcode: mdns.RcodeServerFailure}}
	}

	m := *q.alias
	m.RecursionAvailable = q.mayRecurse || rest.RecursionAvailable
	m.Rcode, m.Truncated = rest.Rcode, rest.Truncated

	m.Answer, m.Ns = slices.Concat(m.Answer, rest.Answer), rest.Ns
	if q.edns {
		m.SetEdns0(uint16(maxUDP), q.do)
	}

	return packTruncated(&m, limit)
}

// awaitReply waits for the reply to a deferred request. It returns nil if ctx ends or the server stops first.
func (s *Server) awaitReply(ctx context.Context, w *worker, reply []byte, from netip.AddrPort) []byte {
	out := make(chan []byte, 1)
	s.deferReply(w, reply, from, true, func(reply []byte) { out <- bytes.Clone(reply) })
	select {
	case reply := <-out:
		return reply
	case <-s.ctx.Done():
	case <-ctx.Done():
	}
	return nil
}
