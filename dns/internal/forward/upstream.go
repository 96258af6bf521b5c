package forward

import (
	"context"
	"math/rand/v2"
	"net/netip"
	"slices"
	"time"

	"github.com/clusterparts/clusterparts/internal/retry"
)

const (
	minHedgeDelay = 10 * time.Millisecond // scheduling on a busy host can take this long
	maxHedgeDelay = 400 * time.Millisecond

	silenceThreshold  = 300 * time.Millisecond // an upstream is silent once a query has gone unanswered for this long
	minProbeBackoff   = 500 * time.Millisecond // delay before a silent upstream is probed; doubles each time
	maxProbeBackoff   = 30 * time.Second
	remeasureInterval = 10 * time.Second // between probes of an upstream that answers but is not the fastest
)

// upstream is a resolver with its latency and health. The Forwarder's lock guards its mutable fields.
type upstream struct {
	addr    netip.AddrPort
	sockets []*udpSlot
	tcp     []*tcpClient // several only with Config.ForceTCP or use-vc
	// For names that UDP left unanswered, which would block tcp at a server that replies in order, and health checks.
	spareTCP *tcpClient
	ctx      context.Context // ends when it is removed, or with Close
	stop     context.CancelFunc

	rtt time.Duration // moving average; 0: unknown
	p95 time.Duration // estimated 95th percentile

	unanswered      bool // it was queried after its last answer
	unansweredSince time.Duration
	nextProbe       time.Duration // when it is queried even though another upstream is better
	backoff         retry.Backoff // between probes while it does not answer

	backlog      backlog
	silence      silence
	answeredAt   time.Duration // of its last answer
	lastAnswered []byte        // key of the last question that it answered; nil: none

	ednsWorksUntil time.Duration // ednsMemory after its last answer to a query with EDNS; 0: it has given none
	noEDNSUntil    time.Duration // until then, queries start without EDNS
	loopsUntil     time.Duration // until then, it counts as part of a loop
	nextLoopProbe  time.Duration
	tlsFailed      bool // its last handshake failed

	asked, answered uint64
}

func (f *Forwarder) newUpstream(addr netip.AddrPort) *upstream {
	u := &upstream{addr: addr}
	u.ctx, u.stop = context.WithCancel(f.ctx)

	clients := 1
	if (f.cfg.ForceTCP || f.options.useTCP) && f.cfg.TLS == nil {
		clients = forcedTCPClients
	}
	for range clients {
		u.tcp = append(u.tcp, f.startTCPClient(u))
	}

	u.spareTCP = f.startTCPClient(u)
	if f.cfg.onlyTCP() {
		return u
	}

	for range f.cfg.Sockets {
		s := &udpSlot{f: f, up: u}
		u.sockets = append(u.sockets, s)
		uc := s.dialUDP() // now, so that the first query has a socket
		f.work.Go(func() { s.rotateSockets(uc) })
	}

	return u
}

// setUpstreams replaces the upstreams, and reports whether they differ. Those that stay keep their sockets and history;
// queries to the others fail over. A change flushes the cache. Calls must not overlap.
func (f *Forwarder) setUpstreams(addrs []netip.AddrPort) (changed bool) {
	old := f.upstreams
	var next []*upstream
	for _, addr := range addrs {
		if i := slices.IndexFunc(old, func(u *upstream) bool { return u.addr == addr }); i >= 0 {
			next = append(next, old[i])
		} else {
			next = append(next, f.newUpstream(addr))
		}
	}

	f.mu.Lock()
	defer f.mu.Unlock()

	f.upstreams = next
	for _, u := range old {
		if !slices.Contains(next, u) {
			u.stop()
		}
	}

	for uc := range f.conns {
		if uc.to.ctx.Err() != nil {
			uc.conn.Close()
		}
	}

	if slices.Equal(old, next) {
		return false
	}

	f.flushCacheLocked()
	return true
}

// noteQuery records that a query is being sent.
func (u *upstream) noteQuery(now time.Duration) {
	u.asked++

	switch {
	case !u.unanswered:
		u.unanswered, u.unansweredSince = true, now
		u.backoff = retry.Backoff{First: minProbeBackoff, Max: maxProbeBackoff}
	case now < u.nextProbe:
		return
	}
	u.nextProbe = now + retry.Jitter(u.backoff.Next())
}

// noteAnswer records an answer. Error replies do not count.
func (u *upstream) noteAnswer(now time.Duration) {
	u.answered++
	u.answeredAt = now
	u.unanswered, u.nextProbe = false, now+remeasureInterval
}

// observeRTT updates the latency estimates. p95 rises by a large step after a slower reply and falls by a small step
// after a faster one; the steps balance when one reply in twenty is slower.
func (u *upstream) observeRTT(took time.Duration) {
	took = max(took, 1)

	switch {
	case u.rtt == 0:
		u.rtt, u.p95 = took, 4*took
		return
	case took > u.p95:
		u.p95 += u.p95/4 + 1
	default:
		u.p95 -= u.p95 / 80
	}

	u.rtt += (took - u.rtt) / 8
}

// hedgeDelay returns how long to wait for u before querying another upstream.
func (u *upstream) hedgeDelay() time.Duration {
	if u.rtt == 0 {
		return maxHedgeDelay / 4
	}
	return min(max(u.p95, minHedgeDelay), maxHedgeDelay)
}

func (u *upstream) isSilent(now time.Duration) bool {
	return u.unanswered && now-u.unansweredSince > silenceThreshold
}

// preferredOver reports whether u should be queried before v.
func (u *upstream) preferredOver(v *upstream, now time.Duration) bool {
	if a, b := u.isSilent(now), v.isSilent(now); a != b {
		return b
	}
	if a, b := u.backlog.isFull(now), v.backlog.isFull(now); a != b {
		return b
	}
	if u.rtt == 0 || v.rtt == 0 {
		return v.rtt == 0 && u.rtt != 0
	}
	return u.rtt < v.rtt
}

// pickSocket chooses a socket at random, so that a spoofer has to guess the port.
func (u *upstream) pickSocket() *upstreamConn {
	var old *upstreamConn
	for i, first := 0, rand.IntN(len(u.sockets)); i < len(u.sockets); i++ {
		switch s := u.sockets[(first+i)%len(u.sockets)]; {
		case s.conn == nil:
		case s.retiring:
			old = s.conn
		default:
			return s.conn
		}
	}

	return old
}
