package dns

import (
	"bytes"
	"encoding/binary"
	"net/netip"
	"strings"
	"time"

	mdns "github.com/miekg/dns"
)

// maxTCPMessage is the maximum size of a message over TCP (RFC 1035, section 4.2.2).
const maxTCPMessage = 1<<16 - 1

// client describes the sender of a request.
type client struct {
	addr netip.Addr
	view *View
	tcp  bool

	refused bool // not in Config.Clients
}

func inAnyPrefix(prefixes []netip.Prefix, a netip.Addr) bool {
	for _, p := range prefixes {
		if p.Contains(a) {
			return true
		}
	}
	return false
}

// mayUseSource reports whether a client may use an asyncSource. Forwarders are limited to Config.Recursion.
func (r *responder) mayUseSource(w asyncSource, c client) bool {
	_, own := w.(*customSource)
	return own || inAnyPrefix(r.recursion, c.addr)
}

// mayRecurse reports whether a client is told that recursion is available (RFC 1035, section 4.1.1). Without that,
// nslookup discards a zone's answer and asks the next server.
func (r *responder) mayRecurse(c client) bool { return !c.refused && inAnyPrefix(r.recursion, c.addr) }

// responder answers requests, one at a time.
type responder struct {
	server    *Server // for its addresses; may be nil
	router    *suffixTable[Source]
	hosts     hostTable
	recursion []netip.Prefix
	maxUDP    int

	p             replyWriter
	q             *query       // the last query
	pendingSource asyncSource  // the source that must resolve it, if there is no answer yet
	external      bool         // the answer may contain addresses that belong to no service or pod
	fetches       queryFetches // of the last query; zero again once that is answered or deferred
}

// parseRequest parses and routes a request as far as the fast path can.
func (r *responder) parseRequest(q *query, request []byte) {
	q.request, q.source, q.alias, q.edns = request, nil, nil, false
	q.searched = ""
	q.valid = len(request) >= headerLen && request[2]&(flagResponse>>8) == 0
	q.ordinary = q.valid && q.parseOrdinary()
	if !q.ordinary {
		return
	}

	if len(r.hosts) > 0 && r.hosts[string(q.name)] != nil {
		q.source = r.hosts[string(q.name)]
		return
	}

	q.source = r.router.matchLabels(q.name, q.starts[:q.labels+1])
}

// buildReply answers a request in buf, and allocates only if that is too small or the slow path is needed. It returns
// nil if it has set pendingSource or fetches.pending, or if the request must be dropped because it is too short or is a
// response.
func (r *responder) buildReply(q *query, buf []byte, c client) []byte {
	r.q, r.pendingSource, r.external = q, nil, false
	switch {
	case !q.valid:
		return nil
	case !q.ordinary:
		return r.replySlow(q, c)
	}

	q.view, q.mayRecurse = c.view, r.mayRecurse(c)
	if c.refused {
		q.source = nil
	}

	r.p.beginReply(q, buf[:0], r.replyLimit(q.size, c.tcp), r.maxUDP)
	switch source := q.source.(type) {
	case *Zone:
		if !source.answerFast(&r.p) {
			return r.replySlow(q, c)
		}
		r.external = r.p.static
	case searchSource, *hostSource:
		return r.replySlow(q, c)
	case asyncSource:
		if !r.mayUseSource(source, c) {
			r.p.flags = mdns.RcodeRefused
			break
		}
		if c.view.filtersNames() && !c.view.Forwards(string(q.name)) {
			r.p.flags = flagAvailable | mdns.RcodeNameError
			break
		}

		if cached, ok := source.lookupCached(buf[:0], q.asyncQuestion()); ok {
			r.external = true
			return relayReply(q, cached, r.replyLimit(q.size, c.tcp), r.maxUDP)
		}

		r.pendingSource = source
		return nil
	default:
		r.p.flags = mdns.RcodeRefused
	}

	return r.p.finishReply()
}

// replyLimit returns the maximum size of a reply to a client whose UDP payload size is size.
func (r *responder) replyLimit(size int, tcp bool) int {
	if tcp {
		return maxTCPMessage
	}
	return min(size, r.maxUDP)
}

// replySlow answers any valid request, unless it must wait for a source or a fetch.
func (r *responder) replySlow(q *query, c client) []byte {
	for {
		out := r.replyWithoutFetching(q, c)
		if r.fetches.lacking.zone == nil {
			r.fetches = queryFetches{}
			return out
		}

		r.pendingSource, r.external, q.alias = nil, false, nil
		r.fetches.fetchLacking(c)
		if r.fetches.pending != nil {
			return nil
		}
		// Look again, because a fetch may have ended since the lookup.
	}
}

// replyWithoutFetching answers from what the zones hold now, using miekg/dns.
func (r *responder) replyWithoutFetching(asked *query, c client) []byte {
	var q mdns.Msg
	err := q.Unpack(asked.request)
	end := questionEnd(asked.request)
	if end == 0 {
		return headerOnlyReply(asked.request)
	}

	asked.mayRecurse = r.mayRecurse(c)
	m := new(mdns.Msg).SetReply(&q)
	m.RecursionDesired, m.RecursionAvailable = q.RecursionDesired, asked.mayRecurse
	m.Compress = true

	opt := findOPT(&q, err, asked.request[end:])
	size := minUDPSize
	if opt != nil {
		size = max(int(opt.UDPSize()), minUDPSize)
	}
	asked.edns = opt != nil
	asked.do = opt != nil && opt.Do()
	asked.size = size

	switch {
	case q.Opcode != mdns.OpcodeQuery:
		m.Rcode = mdns.RcodeNotImplemented
	case opt != nil && opt.Version() != 0:
		m.Rcode = mdns.RcodeBadVers
	case !asked.ordinary && (err != nil || !isWellFormedQuery(&q, opt, asked.request)):
		m.Rcode = mdns.RcodeFormatError
	default:
		asked.end = end
		asked.qtype = q.Question[0].Qtype
		asked.name = []byte(strings.ToLower(q.Question[0].Name))

		// A record takes at least 16 bytes. SRV weights need the exact count up to 100.
		reply := slowReply{
			Msg:        m,
			view:       c.view,
			hosts:      r.hosts,
			maxRecords: 100 + r.replyLimit(size, c.tcp)/16,
			self:       nameServer{r.server, c.addr},
			fetches:    &r.fetches,
		}
		r.querySource(&reply, string(asked.name), c)
		asked.searched = reply.searched
		r.followExternalCNAME(asked, &reply, c)
		if r.pendingSource != nil {
			return nil
		}

		r.external = reply.static
	}

	if opt != nil {
		// The reply has our EDNS version and echoes no options (RFC 6891, section 6.1.1).
		m.SetEdns0(uint16(r.maxUDP), opt.Do())
	}

	return packTruncated(m, r.replyLimit(size, c.tcp))
}

// findOPT returns the OPT record of q, or nil. If unpacking q has failed, it looks at rest, the bytes after the
// question: miekg/dns may have rejected an EDNS option, and as options are ignored, the request may still be ordinary.
func findOPT(q *mdns.Msg, unpackErr error, rest []byte) *mdns.OPT {
	if unpackErr != nil && len(rest) >= optLen && bytes.HasPrefix(rest, []byte{0, 0, typeOPT}) {
		return &mdns.OPT{
			Hdr: mdns.RR_Header{Class: binary.BigEndian.Uint16(rest[3:]), Ttl: binary.BigEndian.Uint32(rest[5:])},
		}
	}
	return q.IsEdns0()
}

// isWellFormedQuery reports whether q, which was unpacked from request, has exactly one question, only additional
// records, and at most one OPT record, whose name is the root.
func isWellFormedQuery(q *mdns.Msg, opt *mdns.OPT, request []byte) bool {
	opts := 0
	for _, rr := range q.Extra {
		if rr.Header().Rrtype == mdns.TypeOPT {
			opts++
		}
	}
	if len(q.Question) != 1 || opts > 1 || opt != nil && opt.Hdr.Name != "." {
		return false
	}

	counts := binary.BigEndian.Uint64(request[4:]) // of questions, answers, authority and additional records
	return counts == 1<<48|uint64(len(q.Extra))
}

// querySource fills in m from the source for name, which is in lower case, or sets pendingSource.
func (r *responder) querySource(m *slowReply, name string, c client) {
	q := m.Question[0]
	if c.refused || q.Qclass != mdns.ClassINET || q.Qtype == mdns.TypeAXFR || q.Qtype == mdns.TypeIXFR {
		m.Rcode = mdns.RcodeRefused
		return
	}

	switch source := r.sourceFor(name).(type) {
	case localSource:
		if q.Qtype != mdns.TypeANY {
			source.answerSlow(m, name, q.Qtype)
			r.fallThroughReverse(m, source, name, c)
			break
		}

		source.answerSlow(m, name, mdns.TypeCNAME)
		r.fallThroughReverse(m, source, name, c)
		if m.Rcode == mdns.RcodeSuccess && len(m.Answer) == 0 {
			// A synthesized answer instead of all records (RFC 8482, section 4.2).
			m.Answer, m.Ns = []mdns.RR{&mdns.HINFO{
				Hdr: mdns.RR_Header{Name: q.Name, Rrtype: mdns.TypeHINFO, Class: mdns.ClassINET, Ttl: 3600},
				Cpu: "RFC8482",
			}}, nil
		}
	case searchSource:
		source.answerSearch(m, name, q.Qtype)
	case asyncSource:
		switch {
		case !r.mayUseSource(source, c):
			m.Rcode = mdns.RcodeRefused
		case !c.view.forwardsName(name):
			m.RecursionAvailable, m.Rcode = true, mdns.RcodeNameError
		default:
			r.pendingSource = source
		}
	default:
		m.Rcode = mdns.RcodeRefused
	}
}

// fallThroughReverse sets pendingSource if m denies a reverse name that its zone leaves to the closest asyncSource
// above it.
func (r *responder) fallThroughReverse(m *slowReply, from localSource, name string, c client) {
	z, isZone := from.(*Zone)
	if !isZone || !z.fallThrough || m.Rcode != mdns.RcodeNameError || len(m.Answer) > 0 || z.apexOf(name) == z.origin {
		return
	}

	for _, start := range append(mdns.Split(name), len(name)-1) {
		if source, ok := r.router.values[name[start:]].(asyncSource); ok {
			if r.mayUseSource(source, c) && c.view.forwardsName(name) {
				r.pendingSource = source
			}
			return
		}
	}
}

// followExternalCNAME continues if m ends in a CNAME whose target belongs to another source, because stub resolvers do
// not. It completes m from zones and hosts, and sets pendingSource if a forwarder is needed. A client that may not use
// the forwarder gets only the CNAMEs.
func (r *responder) followExternalCNAME(q *query, m *slowReply, c client) {
	for n := 0; m.target != ""; n++ {
		if n == maxCNAMEChain {
			m.Rcode = mdns.RcodeServerFailure
			return
		}

		name := canonicalName(m.target)
		switch source := r.sourceFor(name).(type) {
		case localSource:
			next := m.subquery(m.target, q.qtype)
			source.answerSlow(&next, name, q.qtype)
			m.Answer, m.Ns, m.Extra, m.Rcode = append(m.Answer, next.Answer...), next.Ns, next.Extra, next.Rcode
			m.target, m.static = next.target, m.static || next.static
		case asyncSource:
			if !c.view.forwardsName(name) {
				return
			}

			wire := make([]byte, 255)
			if n, err := mdns.PackDomainName(m.target, wire, 0, nil, false); err == nil && r.mayUseSource(source, c) {
				r.pendingSource, q.alias, q.target = source, m.Msg, wire[:n]
			}
			return
		default:
			return
		}
	}
}

// packTruncated encodes m in at most size bytes, and sets TC if records had to be omitted. Additional records are
// omitted first, which does not set TC (RFC 2181, section 9).
func packTruncated(m *mdns.Msg, size int) []byte {
	if m.Len() > size && len(m.Extra) > 0 {
		opt := m.IsEdns0()
		m.Extra = nil
		if opt != nil {
			m.Extra = []mdns.RR{opt}
		}
	}

	m.Truncate(size)
	out, err := m.Pack()
	if err != nil {
		f := new(mdns.Msg).SetRcode(m, mdns.RcodeServerFailure)
		out, err = f.Pack()
		if err != nil {
			return nil
		}
	}

	return out
}

// headerOnlyReply is the reply to a request whose question cannot be parsed.
func headerOnlyReply(request []byte) []byte {
	out := make([]byte, headerLen)
	copy(out, request[:4])
	flags, rcode := binary.BigEndian.Uint16(out[2:]), uint16(mdns.RcodeFormatError)
	if flags&flagOpcode != 0 {
		rcode = mdns.RcodeNotImplemented // the body may be valid for that opcode (RFC 8906, section 7)
	}
	binary.BigEndian.PutUint16(out[2:], flags&(flagOpcode|flagRecursion)|flagResponse|rcode)
	return out
}

// questionEnd returns the offset of the end of a message's question. It returns 0 if the question is incomplete or has
// a compression pointer, which could only point into the header.
func questionEnd(msg []byte) int {
	at := headerLen
	if binary.BigEndian.Uint16(msg[4:]) == 0 {
		return at
	}

	for at < len(msg) && msg[at] != 0 {
		if msg[at] > 63 {
			return 0
		}
		at += int(msg[at]) + 1
	}

	at += 5
	if at > len(msg) {
		return 0
	}

	return at
}

// worker answers the requests of one goroutine.
type worker struct {
	responder
	s        *Server
	counters *counters
	now      time.Time
	deferred bool // the last request must be passed to deferReply
	tooLate  bool // it was deferred after Shutdown had begun to wait for the pending queries

	queries      []query
	buckets      []*hashBucket[serviceRecord]
	prefetchSink byte
}

func (s *Server) newWorker(c *counters) *worker {
	w := &worker{
		s:         s,
		responder: responder{server: s, recursion: s.recursion, maxUDP: s.maxUDP},
		counters:  c,
	}
	w.loadRoutes()
	return w
}

// identifyClient applies Config.Clients and Config.View to the sender of a request.
func (s *Server) identifyClient(addr netip.Addr, tcp bool) client {
	c := client{addr: addr, tcp: tcp}
	c.refused = len(s.clients) > 0 && !inAnyPrefix(s.clients, addr)
	if s.view != nil && !c.refused {
		c.view = s.view(addr)
	}
	return c
}

// mustDefer reports whether the last request must wait for a source, a fetch or the hook. out is its reply so far.
func (w *worker) mustDefer(out []byte) bool {
	return w.pendingSource != nil || w.fetches.pending != nil || w.external && w.s.hook.appliesTo(w.q, out)
}

// answerAndCount answers a request and updates the counters. A nil result means no response. If it sets w.deferred,
// nothing may be sent yet.
func (w *worker) answerAndCount(q *query, from netip.AddrPort, buf []byte, tcp bool) []byte {
	w.counters.requests.Add(1)

	out := w.buildReply(q, buf, w.s.identifyClient(from.Addr(), tcp))
	w.deferred = w.mustDefer(out)
	switch {
	case w.deferred:
		w.tooLate = w.s.finishing.Load()
	case out != nil:
		w.s.recordResponse(w.counters, from, tcp, out)
	default:
		w.counters.dropped.Add(1)
	}

	return out
}
