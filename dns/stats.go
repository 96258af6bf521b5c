package dns

import (
	"net/netip"
	"sync/atomic"

	mdns "github.com/miekg/dns"
)

// Stats are a server's statistics since it was opened.
type Stats struct {
	UDP, TCP  uint64 // requests received
	Dropped   uint64 // requests that were too short or were responses
	Limited   uint64 // responses dropped or truncated by Config.RateLimit
	Truncated uint64 // truncated UDP responses, including rate-limited ones

	NoError, FormErr, ServFail, NXDomain, NotImp, Refused uint64 // responses by code

	TCPConns int // connections open now
	Waiting  int // requests now waiting for a source, ZoneConfig.Fetch or Config.Answered
}

// counters belong to one busy goroutine, or are shared by several that are less busy.
type counters struct {
	requests, answers, dropped, limited, truncated atomic.Uint64

	rcodes [6]atomic.Uint64 // NOERROR to REFUSED
	_      [64]byte         // padding against false sharing
}

// addCounters adds all of c except the requests to st.
func (st *Stats) addCounters(c *counters) {
	st.Dropped += c.dropped.Load()
	st.Limited += c.limited.Load()
	st.Truncated += c.truncated.Load()
	for i, n := range [...]*uint64{&st.NoError, &st.FormErr, &st.ServFail, &st.NXDomain, &st.NotImp, &st.Refused} {
		*n += c.rcodes[i].Load()
	}
}

// Stats returns the server's statistics.
func (s *Server) Stats() Stats {
	st := Stats{TCPConns: s.conns.Len(), Waiting: int(s.waiting.Load()), TCP: s.tcpCounters.requests.Load()}
	for _, c := range s.udpCounters {
		st.UDP += c.requests.Load()
		st.addCounters(c)
	}
	st.addCounters(&s.tcpCounters)
	st.addCounters(&s.deferredCounters)
	return st
}

// recordResponse counts a response and samples it for the query log.
func (s *Server) recordResponse(c *counters, client netip.AddrPort, tcp bool, reply []byte) {
	if rcode := int(reply[3] & 0xf); rcode < len(c.rcodes) {
		c.rcodes[rcode].Add(1)
	}

	if reply[2]&(flagTruncated>>8) != 0 {
		c.truncated.Add(1)
	}

	if n := c.answers.Add(1); s.queryLog == nil || n%s.queryLogEvery != 0 {
		return
	}

	var m mdns.Msg
	if m.Unpack(reply) != nil || len(m.Question) != 1 {
		return
	}

	network := "udp"
	if tcp {
		network = "tcp"
	}

	s.queryLog.Info("query", "client", client, "network", network, "name", m.Question[0].Name,
		"type", mdns.Type(m.Question[0].Qtype),
		"rcode", mdns.RcodeToString[m.Rcode], "answers", len(m.Answer), "bytes", len(reply))
}
