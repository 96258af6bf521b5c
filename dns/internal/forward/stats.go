package forward

import (
	"net/netip"
	"time"
)

// Stats are a Forwarder's statistics since New.
type Stats struct {
	Hits    uint64 // fresh answers served from the cache
	Stale   uint64 // expired answers served from the cache
	Asked   uint64 // flights started
	Joined  uint64 // queries that joined a flight
	Refused uint64 // queries shed because of MaxInFlight
	Failed  uint64 // flights that no upstream answered
	Ignored uint64 // messages that matched no query: late, duplicate, malformed or spoofed

	InFlight int // open and lingering flights
	Answers  int // in the cache
	Bytes    int // size of the cached answers

	ResolvConfFailed bool // ResolvConf is unreadable or names no server, so the previous upstreams are in use

	Upstreams []UpstreamStats // in the order of Config.Upstreams
}

// UpstreamStats are the statistics for one upstream.
type UpstreamStats struct {
	Addr      netip.AddrPort
	Asked     uint64
	Answered  uint64        // error replies do not count
	RTT       time.Duration // moving average; 0: unknown
	Silent    bool          // it has stopped answering, and is probed with backoff
	NoEDNS    bool          // it answered only without EDNS, and is queried so for a minute
	Loop      bool          // it has sent a query back to this forwarder in the last 10 s
	TLSFailed bool          // the last TLS handshake with it failed
}

// Stats returns the current statistics.
func (f *Forwarder) Stats() Stats {
	f.mu.Lock()
	now := f.sinceStart()

	s := f.stats
	s.InFlight = f.running
	for _, u := range f.upstreams {
		s.Upstreams = append(s.Upstreams, UpstreamStats{
			Addr: u.addr, Asked: u.asked, Answered: u.answered, RTT: u.rtt, Silent: u.isSilent(now),
			NoEDNS: now < u.noEDNSUntil, Loop: now < u.loopsUntil, TLSFailed: u.tlsFailed,
		})
	}
	f.mu.Unlock()

	f.cache.addStats(&s)
	return s
}
