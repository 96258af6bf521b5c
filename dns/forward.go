package dns

import (
	"crypto/tls"
	"log/slog"
	"net/netip"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/dns/internal/forward"
)

// ForwardConfig configures the upstreams and the cache of a [Forwarder]. Upstreams or ResolvConf is required.
type ForwardConfig struct {
	// Upstreams are up to 16 resolvers. Order says which resolver is queried first.
	Upstreams []netip.AddrPort

	// ResolvConf is the path of a file such as /etc/resolv.conf, whose name servers are appended to Upstreams. An
	// address may have a port; the default is 53, or 853 with TLS. The option use-vc applies, and with [OrderListed] so
	// do timeout and rotate. Search domains and other options are left to clients, and invalid lines are logged and
	// skipped. The file is read every 2 s, and a change of its servers flushes the cache. If the file is unreadable or
	// leaves no upstream, NewForwarder fails, and a running Forwarder keeps its upstreams. A relative path is resolved
	// once, by NewForwarder. Default none.
	ResolvConf string

	// Order says which upstream is queried first. Default [OrderListed] if ResolvConf is set, and otherwise
	// [OrderFastest].
	Order UpstreamOrder

	// TLS makes all queries use DNS over TLS (RFC 7858), never plain text. Without a ServerName, a certificate must be
	// valid for its upstream's address. The configuration must not be modified afterwards. Default none.
	TLS *tls.Config

	// ForceTCP makes all queries use plain TCP, on up to eight connections for each upstream. ForceTCP has no effect
	// with TLS. Default false: UDP, and TCP for long answers.
	ForceTCP bool

	// Timeout limits the time for one query, which clients' retries share. After 1.8 s a query ends early if there is a
	// stale answer, if no upstream can be reached, or if more than 2,048 queries wait. Default 10 s (RFC 8767, section
	// 5); 10 ms to 1 min.
	Timeout time.Duration

	// RandomCase randomizes the case of query names to detect spoofed replies (0x20 encoding). If a reply does not
	// preserve the case, the query is repeated over TCP.
	RandomCase bool

	// CacheBytes is the size of the cache. Default 32 MiB; a negative value disables caching.
	CacheBytes int

	// MinTTL and MaxTTL bound how long an answer is cached. MinTTL: default 0, up to 24 h. MaxTTL: default 1 h, 1 s to
	// 7 days.
	MinTTL, MaxTTL time.Duration

	// MaxNegativeTTL limits how long NXDOMAIN and NODATA answers are cached. Default 5 min; 1 s to MaxTTL.
	MaxNegativeTTL time.Duration

	// MaxStale is how long an expired answer may be served when no upstream answers (RFC 8767). Default 1 h; up to 7
	// days; a negative value disables stale answers.
	MaxStale time.Duration

	// Network is how upstreams are reached. Default: the operating system's network.
	Network clusterparts.Network

	// Logger gets a line for a forwarding loop, a failed TLS handshake, and changes and errors of ResolvConf. Default
	// none.
	Logger *slog.Logger
}

// UpstreamOrder says how a [Forwarder] chooses among its upstreams. In each order, an error reply, a referral or a
// closed port passes the query on to another upstream at once, and NXDOMAIN is final.
type UpstreamOrder string

// The orders.
const (
	// OrderListed queries the upstreams one after the other, as glibc does, so an earlier upstream may know names that
	// the later ones lack. Each upstream has 4.8 s to reply: 96 % of the timeout of resolv.conf, and at most three
	// quarters of ForwardConfig.Timeout. While an upstream replies to nothing, it gets health checks after 250 ms and
	// then every second: a query for the root's NS records, and the last question that it answered. With TCP or TLS
	// they have a connection of their own.
	//
	// Until it replies to anything, an upstream is down for a name that has timed out. It is down for all names once a
	// second one has, which may be the repeated question of a health check. Queries then give it a short wait, of 200
	// to 400 ms. They skip it only if a query of the last 2 s has waited in vain, and no quiet second has passed since.
	// One query a second still tries it, and names that a later upstream denies are sent to it too. So an upstream that
	// replies within the short wait has its place again at most 2 s after its return. A closed port starts no skip.
	//
	// An answer that stands in for that of a failed upstream is cached for at most 5 s, or 1 s if it is negative. It is
	// served stale, with a TTL of 5 s, only while that upstream still fails and has answered nothing since.
	//
	// Any stale answer is repeated without a wait only while a query of the last 2 s has failed. Repeats ask again in
	// the background, once a second. After a pause, each upstream gets its short wait first.
	OrderListed UpstreamOrder = "listed"

	// OrderFastest is for upstreams that all serve the same names. The fastest upstream is queried first, and the next
	// one as soon as the reply is later than usual, after at most 400 ms.
	OrderFastest UpstreamOrder = "fastest"
)

// Forwarder is a [Source] that forwards queries to upstream resolvers and caches the answers. Config.Recursion lists
// the clients that may use it. Several servers may share one Forwarder. The methods are safe for concurrent use.
//
// Names under localhost and onion are answered locally (RFC 6761, RFC 7686), unless a route other than "." covers them.
type Forwarder struct{ f *forward.Forwarder }

// NewForwarder starts a Forwarder. NewForwarder does not wait for the upstreams, and succeeds even if they are
// unreachable. The error joins a [*clusterparts.FieldError] for each invalid field.
func NewForwarder(cfg ForwardConfig) (*Forwarder, error) {
	f, err := forward.New(forward.Config{
		Upstreams:      cfg.Upstreams,
		Network:        cfg.Network,
		Timeout:        cfg.Timeout,
		RandomCase:     cfg.RandomCase,
		CacheBytes:     cfg.CacheBytes,
		MinTTL:         cfg.MinTTL,
		MaxTTL:         cfg.MaxTTL,
		MaxNegativeTTL: cfg.MaxNegativeTTL,
		MaxStale:       cfg.MaxStale,
		ResolvConf:     cfg.ResolvConf,
		Order:          forward.Order(cfg.Order),
		TLS:            cfg.TLS,
		ForceTCP:       cfg.ForceTCP,
		Logger:         cfg.Logger,
	})
	if err != nil {
		return nil, err
	}

	return &Forwarder{f}, nil
}

// Close answers all pending queries with SERVFAIL. No goroutine or socket is left when it returns. Servers that still
// route to the Forwarder answer from its cache, and with SERVFAIL on a miss. Close may be called any number of times.
// To replace a Forwarder without failing a query, call [Server.SetRoutes] first.
func (f *Forwarder) Close() error { return f.f.Close() }

// FlushCache removes all cached answers, including negative and stale ones. A query that arrives after FlushCache has
// returned gets an answer that an upstream was asked for after the call began. Clients' own caches are not affected.
func (f *Forwarder) FlushCache() { f.f.FlushCache() }

// ForwardStats are a forwarder's statistics since it was created.
type ForwardStats struct {
	Hits    uint64 // fresh answers served from the cache
	Stale   uint64 // expired answers served from the cache
	Asked   uint64 // queries forwarded to upstreams
	Joined  uint64 // queries that waited for an identical query in flight
	Refused uint64 // queries not forwarded because too many were in flight, or the upstream was overloaded
	Failed  uint64 // queries that no upstream answered
	Ignored uint64 // messages that matched no query: late, duplicate, malformed or spoofed

	Answers, Bytes int // current number and size of cached answers

	ResolvConfFailed bool // ResolvConf is unreadable or names no server, so the previous upstreams are in use

	Upstreams map[netip.AddrPort]UpstreamStats `prom:"label=upstream"`
}

// UpstreamStats are a forwarder's statistics for one upstream.
type UpstreamStats struct {
	Asked, Answered uint64        // errors such as SERVFAIL and REFUSED do not count as answers
	RTT             time.Duration // moving average; 0: unknown
	Silent          bool          // the upstream has given no answer since a query over 300 ms ago
	NoEDNS          bool          // the upstream answered only without EDNS, and is queried so for a minute
	Loop            bool          // the upstream has sent a query back to this forwarder in the last 10 s
	TLSFailed       bool          // the last TLS handshake with the upstream failed
}

// Stats returns the forwarder's statistics.
func (f *Forwarder) Stats() ForwardStats {
	s := f.f.Stats()
	st := ForwardStats{
		Hits:             s.Hits,
		Stale:            s.Stale,
		Asked:            s.Asked,
		Joined:           s.Joined,
		Refused:          s.Refused,
		Failed:           s.Failed,
		Ignored:          s.Ignored,
		Answers:          s.Answers,
		Bytes:            s.Bytes,
		ResolvConfFailed: s.ResolvConfFailed,
		Upstreams:        map[netip.AddrPort]UpstreamStats{},
	}

	for _, u := range s.Upstreams {
		st.Upstreams[u.Addr] = UpstreamStats{
			Asked:     u.Asked,
			Answered:  u.Answered,
			RTT:       u.RTT,
			Silent:    u.Silent,
			NoEDNS:    u.NoEDNS,
			Loop:      u.Loop,
			TLSFailed: u.TLSFailed,
		}
	}

	return st
}

// isReady is true even if no upstream answers: another server would do no better, and the zones still work.
func (f *Forwarder) isReady() bool { return true }

func (f *Forwarder) lookupCached(dst []byte, q question) ([]byte, bool) {
	var name [maxName + 1]byte
	return f.f.Lookup(dst, q.forward(name[:0]))
}

func (f *Forwarder) resolveAsync(_ *Server, q question, done func([]byte)) {
	asked := q.forward(nil)

	// These answers are never cached, so cache hits need no check.
	if reply := answerSpecialUse(q.router, asked.Name, asked.Type); reply != nil {
		done(reply)
		return
	}
	f.f.Resolve(asked, done)
}

// forward converts q for package forward. It appends the lower-case name to dst.
func (q question) forward(dst []byte) forward.Question {
	for _, c := range q.name {
		if 'A' <= c && c <= 'Z' { // length octets are below 'A'
			c += 'a' - 'A'
		}
		dst = append(dst, c)
	}
	return forward.Question{Name: dst, Type: q.qtype, Class: classIN, DO: q.do, CD: q.cd}
}
