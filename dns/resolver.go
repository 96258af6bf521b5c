package dns

import (
	"context"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts"
	mdns "github.com/miekg/dns"
)

// Resolver answers messages in wire format (RFC 1035, section 4). [Server] implements it for queries that arrive over
// other transports, such as HTTPS (RFC 8484). [Custom] turns any Resolver into a source for a Server.
type Resolver interface {
	// Resolve answers a client's request, and returns early if ctx ends. The request belongs to the caller and must not
	// be modified. Resolve may be called concurrently.
	Resolve(ctx context.Context, client netip.AddrPort, request []byte) ([]byte, error)
}

// Resolve answers a request as if it had arrived over TCP; access lists, views and limits apply. Resolve fails if the
// message is too short or is a response, and if ctx ends or the server stops first.
func (s *Server) Resolve(ctx context.Context, client netip.AddrPort, request []byte) ([]byte, error) {
	if !s.tryAddWork() {
		return nil, s.stopReason()
	}
	defer s.work.Done()

	client = normalizeClient(client)
	var q query
	w := s.newWorker(&s.tcpCounters)
	w.responder.parseRequest(&q, request)

	out := w.answerAndCount(&q, client, nil, true)
	if w.deferred {
		out = s.awaitReply(ctx, w, out, client)
	}

	switch {
	case out != nil:
		return out, nil
	case ctx.Err() != nil:
		return nil, context.Cause(ctx)
	case s.ctx.Err() != nil:
		return nil, s.stopReason()
	}

	return nil, &clusterparts.FieldError{Object: "dns.Server.Resolve", Path: "request", Reason: "not a DNS request"}
}

// normalizeClient removes the IPv4-in-IPv6 mapping and the zone, which access lists and Config.View do not expect.
func normalizeClient(c netip.AddrPort) netip.AddrPort {
	return netip.AddrPortFrom(c.Addr().Unmap().WithZone(""), c.Port())
}

const (
	maxCustomCalls = 256             // concurrent calls per source; further queries get SERVFAIL
	customTimeout  = 4 * time.Second // clients wait for 5 s and should learn of a failure
)

// Custom returns a source that passes queries to r. The source is open to all of Config.Clients. The query name may be
// in any case, and there is an OPT record only if the client set the DO bit. At most 256 calls run concurrently, each
// with a timeout of 4 s. The client gets SERVFAIL beyond these limits, on an error, and if the reply does not match the
// question.
func Custom(r Resolver) Source {
	if r == nil {
		return (*customSource)(nil) // which Open refuses
	}
	return &customSource{r, make(chan struct{}, maxCustomCalls)}
}

type customSource struct {
	r     Resolver
	calls chan struct{}
}

func (c *customSource) isReady() bool { return true }

func (c *customSource) lookupCached([]byte, question) ([]byte, bool) { return nil, false }

func (c *customSource) resolveAsync(s *Server, q question, done func([]byte)) {
	select {
	case c.calls <- struct{}{}:
	default:
		done(nil)
		return
	}

	if !s.tryAddWork() {
		<-c.calls
		return
	}

	go func() {
		defer s.work.Done()
		ctx, cancel := context.WithTimeout(s.ctx, customTimeout)
		defer cancel()

		reply := c.callResolver(ctx, q)
		<-c.calls // before the reply, which may cause the client's next query
		done(reply)
	}()
}

// callResolver returns the reply in the form that asyncSource specifies, or nil.
func (c *customSource) callResolver(ctx context.Context, q question) []byte {
	name, _, err := mdns.UnpackDomainName(q.name, 0)
	if err != nil {
		return nil
	}

	m := new(mdns.Msg).SetQuestion(name, q.qtype)
	m.AuthenticatedData, m.CheckingDisabled = true, q.cd
	if q.do {
		m.SetEdns0(maxTCPMessage, true)
	}

	request, err := m.Pack()
	if err != nil {
		return nil
	}

	reply, err := c.r.Resolve(ctx, q.client, request)
	var a mdns.Msg
	if err != nil || a.Unpack(reply) != nil || !a.Response || len(a.Question) != 1 ||
		!strings.EqualFold(a.Question[0].Name, name) || a.Question[0].Qtype != q.qtype {
		return nil
	}

	a.Compress = true
	a.Extra = slices.DeleteFunc(a.Extra, func(rr mdns.RR) bool { return rr.Header().Rrtype == mdns.TypeOPT })

	reply, err = a.Pack()
	if err != nil {
		return nil
	}

	return reply
}
